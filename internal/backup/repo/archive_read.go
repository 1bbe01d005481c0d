package repo

import (
	"context"
	"fmt"
	"io"

	"github.com/unum-os/unum/internal/base/errs"
)

// get reads an object that must exist.
func (r *Repository) get(ctx context.Context, name string, limit int64) ([]byte, error) {
	data, err := r.store.Get(ctx, name, limit)
	if errs.Has(err, errs.NotFound) {
		err = errMissing(name)
	}
	return data, err
}

// getChecked reads an object whose checksum is known.
func (r *Repository) getChecked(ctx context.Context, name string, limit int64, sum string) ([]byte, error) {
	data, err := r.get(ctx, name, limit)
	if err == nil && checksum(data) != sum {
		return nil, errDamaged(name, "its checksum does not match")
	}
	return data, err
}

func (r *Repository) parts(ctx context.Context, a Archive) ([]part, error) {
	var x index
	data, err := r.getChecked(ctx, a.Dir+indexName, maxIndex, a.Index)
	if err == nil {
		err = decode(a.Dir+indexName, data, &x)
	}
	if err == nil && x.Dir != a.Dir {
		err = errDamaged(a.Dir+indexName, "it describes another archive")
	}
	return x.Parts, err
}

// complete checks that every part of an archive exists with its size, and reports whether Verify has marked it.
func (r *Repository) complete(ctx context.Context, a Archive) (marked bool, err error) {
	parts, err := r.parts(ctx, a)
	if err != nil {
		return false, err
	}
	sizes, err := r.store.List(ctx, a.Dir)
	if err != nil {
		return false, err
	}
	for _, p := range parts {
		if size, ok := sizes[p.String()]; !ok {
			return false, errMissing(a.Dir + p.String())
		} else if size != p.size {
			return false, errDamaged(a.Dir+p.String(), fmt.Sprintf("it has %d bytes instead of %d", size, p.size))
		}
	}
	_, marked = sizes[damagedName]
	return marked, nil
}

// archiveReader returns an archive's stream. It yields no byte of a part before checking all of that part.
type archiveReader struct {
	fetch   func(part) fetched
	cancel  func()
	parts   []part // not yet requested
	pending []chan fetched
	current fetched
}

type fetched struct {
	data []byte
	err  error
}

// read opens an archive. Without keys it returns the stored bytes.
func (r *Repository) read(ctx context.Context, a Archive, keys Identities) (io.ReadCloser, error) {
	parts, err := r.parts(ctx, a)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	return &archiveReader{parts: parts, cancel: cancel, fetch: func(p part) fetched {
		data, err := r.getChecked(ctx, a.Dir+p.String(), p.size, p.sum)
		if err == nil {
			r.progress.Advance(len(data))
			data, err = keys.decrypt(a.Dir+p.String(), data)
		}
		return fetched{data, err}
	}}, nil
}

func (r *archiveReader) Read(b []byte) (int, error) {
	for len(r.current.data) == 0 && r.current.err == nil {
		for len(r.pending) < transfers && len(r.parts) > 0 {
			p, result := r.parts[0], make(chan fetched, 1)
			r.parts, r.pending = r.parts[1:], append(r.pending, result)
			go func() { result <- r.fetch(p) }()
		}
		if len(r.pending) == 0 {
			return 0, io.EOF
		}
		r.current, r.pending = <-r.pending[0], r.pending[1:]
	}
	if r.current.err != nil {
		return 0, r.current.err
	}
	n := copy(b, r.current.data)
	r.current.data = r.current.data[n:]
	return n, nil
}

// Close ends the transfers. It may be called during a Read.
func (r *archiveReader) Close() error {
	r.cancel()
	return nil
}

// readBytes returns a small archive.
func (r *Repository) readBytes(ctx context.Context, a Archive, keys Identities, limit int64) ([]byte, error) {
	in, err := r.read(ctx, a, keys)
	if err != nil {
		return nil, err
	}
	defer in.Close()
	return io.ReadAll(io.LimitReader(in, limit)) // callers check a checksum, which a longer one fails
}
