package archive

import (
	"crypto/sha256"
	"io"

	"github.com/unum-os/unum/internal/base/wire"
)

// outlineEntry is one thing that a receiver was told to do. actMake stands for any whole file, and actData has
// a length and the SHA-256 of the content in place of the content.
type outlineEntry struct {
	Step step   `cbor:"1,keyasint"`
	Link string `cbor:"2,keyasint,omitempty"` // as in File
	// Ignore, if set, is a path that the check leaves out, with everything below it.
	Ignore string `cbor:"3,keyasint,omitempty"`
}

// outline records a backup for Unexplained. A nil outline records nothing.
type outline struct {
	w       io.Writer
	content bool
	err     error // the first
}

func (o *outline) add(e outlineEntry) {
	if o != nil && o.err == nil {
		o.err = wire.WriteFrame(o.w, 0, wire.MustMarshal(e), nil)
	}
}

func (o *outline) file(f *File) { o.add(outlineEntry{Step: step{Act: actMake, File: f}, Link: f.link}) }

func (o *outline) step(s step) {
	if s.Act == actData {
		if o == nil || !o.content {
			return
		}
		sum := sha256.Sum256(s.Data)
		s.Len, s.Data = uint64(len(s.Data)), sum[:]
	}
	o.add(outlineEntry{Step: s})
}
