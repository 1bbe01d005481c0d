package remotekv

import (
	"bytes"
	"io"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
)

const (
	// minPage is the bytes that a random read fetches: about a directory's inodes.
	minPage = 4 << 10
	// maxPage is the bytes to which sequential reads grow a page. One more value may follow them.
	maxPage = 256 << 10
	// maxRequest bounds a request's bytes. It holds two keys.
	maxRequest = 16 << 10
	// pairBytes is what a key and its value cost in memory besides their contents.
	pairBytes = 48
)

// request asks for the page that begins at From.
type request struct {
	From  []byte `cbor:"1,keyasint"`
	Bytes int    `cbor:"2,keyasint"`
	// Before, if set, moves the beginning to the last key in [From, Before), if there is one.
	Before []byte `cbor:"3,keyasint,omitempty"`
}

// page has all keys in [From, End). An empty End means no limit.
type page struct {
	From   []byte   `cbor:"1,keyasint"`
	End    []byte   `cbor:"2,keyasint,omitempty"`
	Keys   [][]byte `cbor:"3,keyasint,omitempty"`
	Values [][]byte `cbor:"4,keyasint,omitempty"`

	Failure errs.Class `cbor:"5,keyasint,omitempty"` // of the server's read; the page then has only Why
	Why     string     `cbor:"6,keyasint,omitempty"`

	size int // bytes in memory
}

// reaches reports whether the page has every key from its beginning up to key, exclusive.
func (p *page) reaches(key []byte) bool { return len(p.End) == 0 || bytes.Compare(key, p.End) <= 0 }

// covers reports whether the page would have key.
func (p *page) covers(key []byte) bool {
	return bytes.Compare(p.From, key) <= 0 && (len(p.End) == 0 || bytes.Compare(key, p.End) < 0)
}

// find returns the position of the first key that is not less than key.
func (p *page) find(key []byte) (at int, found bool) {
	return slices.BinarySearchFunc(p.Keys, key, bytes.Compare)
}

// answers reports whether a reader that sent q can use the page.
func (p *page) answers(q request) bool {
	if len(q.Before) == 0 {
		return p.covers(q.From)
	}
	at, _ := p.find(q.Before)
	return p.reaches(q.Before) && (at > 0 || bytes.Compare(p.From, q.From) <= 0)
}

// decodePage decodes and checks the answer to q.
func decodePage(b []byte, q request) (*page, error) {
	p := &page{}
	if err := wire.Unmarshal(b, p); err != nil {
		return nil, err
	}
	switch p.Failure {
	case 0:
	case errs.Corrupt:
		return nil, errs.E(errs.Corrupt, "", "", "%s", p.Why)
	default:
		return nil, errs.E(errs.Unavailable, "", "", "%s", p.Why)
	}
	valid := len(p.Keys) == len(p.Values)
	for i := 0; valid && i < len(p.Keys); i++ {
		valid = p.covers(p.Keys[i]) && (i == 0 || bytes.Compare(p.Keys[i-1], p.Keys[i]) < 0)
		p.size += pairBytes + len(p.Keys[i]) + len(p.Values[i])
	}
	if !valid || !p.answers(q) {
		return nil, errs.E(errs.Corrupt, "", "", "the page does not answer the request")
	}
	return p, nil
}

func send(w io.Writer, message any) error {
	return wire.WriteFrame(w, 0, wire.MustMarshal(message), nil)
}
