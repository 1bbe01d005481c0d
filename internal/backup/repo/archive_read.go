package repo

import (
	"context"
	"fmt"
	"io"
	"slices"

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

func (r *Repository) index(ctx context.Context, a Archive) (*index, error) {
	x := new(index)
	data, err := r.getChecked(ctx, a.Dir+indexName, maxIndex, a.Index)
	if err == nil {
		err = decode(a.Dir+indexName, data, x)
	}
	if err == nil && x.Dir != a.Dir {
		err = errDamaged(a.Dir+indexName, "it describes another archive")
	}
	return x, err
}

// complete checks that every part of an archive exists with its size, and reports whether Verify has marked it.
func (r *Repository) complete(ctx context.Context, a Archive) (marked bool, err error) {
	x, err := r.index(ctx, a)
	if err != nil {
		return false, err
	}
	sizes, err := r.store.List(ctx, a.Dir)
	if err != nil {
		return false, err
	}
	for _, p := range x.objects() {
		if size, ok := sizes[p.name]; !ok {
			return false, errMissing(a.Dir + p.name)
		} else if size != p.size {
			return false, errDamaged(a.Dir+p.name, fmt.Sprintf("it has %d bytes instead of %d", size, p.size))
		}
	}
	_, marked = sizes[damagedName]
	return marked, nil
}

// archiveReader returns an archive's stream. It yields no byte of a part before checking all of that part.
type archiveReader struct {
	fetch   func(object) fetched
	cancel  func()
	parts   []object // not yet requested
	pending []chan fetched
	current fetched
}

type fetched struct {
	data []byte
	err  error
}

// readObjects returns the concatenation of what get returns for each object.
func readObjects(ctx context.Context, objects []object, get func(context.Context, object) ([]byte, error)) io.ReadCloser {
	ctx, cancel := context.WithCancel(ctx)
	return &archiveReader{parts: objects, cancel: cancel, fetch: func(o object) fetched {
		data, err := get(ctx, o)
		return fetched{data, err}
	}}
}

// read opens an archive, and stops at any damage.
func (r *Repository) read(ctx context.Context, a Archive, keys Identities) (io.ReadCloser, error) {
	x, err := r.index(ctx, a)
	if err != nil {
		return nil, err
	}
	return readObjects(ctx, (&index{Parts: x.Parts}).objects(), func(ctx context.Context, o object) ([]byte, error) {
		return r.getPlain(ctx, a.Dir, o, keys)
	}), nil
}

// getStored returns the stored bytes of a part or its copy.
func (r *Repository) getStored(ctx context.Context, dir string, o object) ([]byte, error) {
	data, err := r.getChecked(ctx, dir+o.name, o.size, o.sum)
	r.progress.Advance(len(data))
	return data, err
}

// getPlain returns a part or its copy, decrypted and decompressed.
func (r *Repository) getPlain(ctx context.Context, dir string, o object, keys Identities) ([]byte, error) {
	data, err := r.getStored(ctx, dir, o)
	if err == nil {
		data, err = keys.decrypt(dir+o.name, data)
	}
	if err != nil || o.kind == kindRaw {
		return data, err
	}
	if data, ok := r.framing(dir, o.part, "").decompress(data); ok {
		return data, nil
	}
	return nil, errDamaged(dir+o.name, "it cannot be decompressed, or belongs elsewhere")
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

// readBytes returns a small archive. It needs neither the index nor both copies of a part.
func (r *Repository) readBytes(ctx context.Context, a Archive, keys Identities, limit int64) ([]byte, error) {
	x, err := r.indexOrListing(ctx, a)
	if err != nil {
		return nil, err
	}
	return r.readCopied(ctx, a.Dir, x.Parts, keys, limit)
}

// readCopied returns the plain bytes of parts that have copies, unless they are of format 1.
func (r *Repository) readCopied(ctx context.Context, dir string, parts []part, keys Identities, limit int64) (all []byte, _ error) {
	if len(parts) == 0 || slices.Contains(parts, part{}) {
		return nil, errMissing("a part of " + dir)
	}
	for _, p := range parts {
		data, err := r.getPlain(ctx, dir, object{p.String(), p}, keys)
		if isDamage(err) && p.kind != kindRaw {
			if other, failed := r.getPlain(ctx, dir, object{p.String() + copySuffix, p}, keys); failed == nil {
				r.noteDamage(err, "its copy is used")
				data, err = other, nil
			}
		}
		if err != nil {
			return nil, err
		}
		if all = append(all, data...); int64(len(all)) > limit {
			return nil, errDamaged(dir, "it exceeds the limits of the format")
		}
	}
	return all, nil
}
