// Package textfile reads text files that may start with a byte-order mark or be encoded in UTF-16,
// as Windows editors and shells write them.
//
// Input without a mark is passed through unchanged, as soon as it is available. A NUL is an error
// of class Invalid.
package textfile

import (
	"bufio"
	"bytes"
	"io"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/unum-os/unum/internal/base/errs"
)

// Reader gives a text as UTF-8, without a byte-order mark.
type Reader struct {
	in  *bufio.Reader
	out io.Reader // nil: nothing has been read
	err error
}

// NewReader returns a Reader of what r has.
func NewReader(r io.Reader) *Reader { return &Reader{in: bufio.NewReader(r)} }

// Read reads as io.Reader says.
func (r *Reader) Read(p []byte) (int, error) {
	if r.err != nil {
		return 0, r.err
	}
	if r.out == nil {
		r.out = r.in
		// One byte, for no more may come before somebody has answered it.
		if b, _ := r.in.Peek(1); len(b) > 0 && bytes.IndexByte([]byte{0xef, 0xfe, 0xff}, b[0]) >= 0 {
			r.out = transform.NewReader(r.in, unicode.BOMOverride(transform.Nop))
		}
	}
	n, err := r.out.Read(p)
	if i := bytes.IndexByte(p[:n], 0); i >= 0 {
		r.err = errs.E(errs.Invalid, "", "", "not a text file: it contains a NUL byte").WithRemedy("save it as UTF-8")
		return i, r.err
	}
	return n, err
}
