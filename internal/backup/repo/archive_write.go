package repo

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"hash"
	"io"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/errs"
)

// transfers is how many parts are written, or read ahead, at a time.
const transfers = 3

// sourceError is a failure to read from the cluster, as opposed to one of the destination.
type sourceError struct{ error }

func (e sourceError) Unwrap() error { return e.error }

// writeBytes stores a small archive. Its tags are random, so that they confirm no guess of a secret.
func (c *creator) writeBytes(ctx context.Context, a *Archive, data []byte, limit int) error {
	if len(data) > limit {
		return errs.E(errs.TooLarge, "write", a.Dir, "it exceeds the limits of the format")
	}
	tags := sha256.New()
	tags.Write([]byte(rand.Text()))
	return c.write(ctx, a, bytes.NewReader(data), tags)
}

// write stores a stream as the archive a, and completes a. It keeps those parts of an interrupted run
// whose tags match: the stream of a snapshot can change when its blocks are compacted.
func (c *creator) write(ctx context.Context, a *Archive, stream io.Reader, tags hash.Hash) error {
	leftovers, err := c.store.List(ctx, a.Dir)
	if err != nil {
		return err
	}
	stored := map[string]part{}
	for name, size := range leftovers {
		var p part
		if p.UnmarshalText([]byte(name)) == nil && p.size == size {
			stored[p.tag] = p
		}
	}
	parts, err := c.writeParts(ctx, a.Dir, stream, tags, c.Recipients, stored)
	if err != nil {
		return err
	}
	if err := c.lock.Check(ctx); err != nil { // a successor may have finished this archive with other parts
		return err
	}
	x := &index{Dir: a.Dir}
	for _, p := range parts {
		x.Parts = append(x.Parts, *p)
		delete(leftovers, p.String())
	}
	for name := range leftovers {
		if err := c.removeAll(ctx, a.Dir+name); err != nil {
			return err
		}
	}
	a.describe(x)
	return c.save(ctx, a.Dir+indexName, x, maxIndex)
}

func (r *Repository) writeParts(ctx context.Context, dir string, stream io.Reader, tags hash.Hash, to Recipients, stored map[string]part) ([]*part, error) {
	uploads, ctx := errgroup.WithContext(ctx)
	uploads.SetLimit(transfers)
	var parts []*part
	var stop error
	for {
		if stop = context.Cause(ctx); stop != nil {
			break
		}
		var plain bytes.Buffer
		if len(parts) > 0 { // most increments are far smaller than one part
			plain.Grow(int(r.partSize) + bytes.MinRead)
		}
		n, err := plain.ReadFrom(io.LimitReader(stream, r.partSize))
		if err != nil {
			stop = sourceError{err}
			break
		}
		if n == 0 {
			break
		}
		tags.Write(plain.Bytes())
		p := &part{number: len(parts), tag: hex.EncodeToString(tags.Sum(nil)[:sha256.Size/2])}
		parts = append(parts, p)
		if old, ok := stored[p.tag]; ok && old.number == p.number {
			*p = old
		} else {
			uploads.Go(func() error { return r.writePart(ctx, dir, p, plain.Bytes(), to) })
		}
		r.progress.Advance(int(n))
		if n < r.partSize {
			break
		}
	}
	if err := uploads.Wait(); err != nil {
		return nil, err
	}
	return parts, stop
}

func (r *Repository) writePart(ctx context.Context, dir string, p *part, plain []byte, to Recipients) error {
	data, err := to.encrypt(plain)
	if err != nil {
		return err
	}
	p.size, p.sum = int64(len(data)), checksum(data)
	return r.store.Put(ctx, dir+p.String(), data)
}

// describe fills in what follows from an archive's index.
func (a *Archive) describe(x *index) {
	a.Index, a.Size = checksum(encode(x)), 0
	for _, p := range x.Parts {
		a.Size += p.size
	}
}

// finished reports whether an interrupted run has stored all of an archive, and if so completes a.
func (r *Repository) finished(ctx context.Context, a *Archive) (bool, error) {
	var x index
	data, err := r.get(ctx, a.Dir+indexName, maxIndex)
	if err == nil {
		err = decode(a.Dir+indexName, data, &x)
	}
	if err == nil {
		a.describe(&x)
		_, err = r.complete(ctx, *a)
	}
	if isDamage(err) {
		return false, nil
	}
	return err == nil, err
}
