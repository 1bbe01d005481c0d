package repo

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"hash"
	"io"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/archive"
)

// transfers is how many parts are written, or read ahead, at a time.
const transfers = 3

// sourceError is a failure to read from the cluster, as opposed to one of the destination.
type sourceError struct{ error }

func (e sourceError) Unwrap() error { return e.error }

// archiveWriter stores the objects of one archive. It keeps those parts of an interrupted run whose tags match: the
// stream of a snapshot can change when its blocks are compacted.
type archiveWriter struct {
	*creator
	index     index
	leftovers map[string]int64 // the sizes of an interrupted run's objects
	reusable  map[part]part    // by part.content
}

func (c *creator) newArchiveWriter(ctx context.Context, a *Archive) (*archiveWriter, error) {
	leftovers, err := c.store.List(ctx, a.Dir)
	w := &archiveWriter{creator: c, index: index{Dir: a.Dir}, leftovers: leftovers, reusable: map[part]part{}}
	for name, size := range leftovers {
		var p part
		if p.UnmarshalText([]byte(name)) == nil && p.size == size && (!p.kind.describesArchive() || leftovers[name+copySuffix] == size) {
			w.reusable[p.content()] = p
		}
	}
	return w, err
}

// writeBytes stores a small archive. Its tags are random, so that they confirm no guess of a secret.
func (c *creator) writeBytes(ctx context.Context, a *Archive, data []byte, limit int) error {
	if len(data) > limit {
		return errs.E(errs.TooLarge, "write", a.Dir, "it exceeds the limits of the format")
	}
	w, err := c.newArchiveWriter(ctx, a)
	if err != nil {
		return err
	}
	tags := sha256.New()
	tags.Write([]byte(rand.Text()))
	w.index.Copied = true
	if w.index.Parts, err = w.writeParts(ctx, bytes.NewReader(data), tags, kindCompressed); err != nil {
		return err
	}
	return w.commit(ctx, a)
}

// write stores a volume's stream as the archive a of the unfinished backup, and completes a. By the stream's end,
// omitted has the paths that the stream lacks.
func (c *creator) write(ctx context.Context, a *Archive, stream io.Reader, omitted *omissions) error {
	w, err := c.newArchiveWriter(ctx, a)
	if err == nil {
		err = w.writeIndexed(ctx, stream)
	}
	if err == nil {
		err = w.writeSeal(ctx, len(*omitted) > 0)
	}
	if err != nil {
		return err
	}
	return w.commit(ctx, a)
}

// writeIndexed stores a volume's stream, and at the same time its file index.
func (w *archiveWriter) writeIndexed(ctx context.Context, stream io.Reader) error {
	toIndex, fromStream := io.Pipe()
	toStore, fromIndex := io.Pipe()
	var indexing sync.WaitGroup
	var indexErr error
	indexing.Go(func() {
		err := archive.WriteIndex(fromIndex, toIndex)
		toIndex.CloseWithError(err)
		fromIndex.CloseWithError(err)
	})
	indexing.Go(func() {
		w.index.FileIndex, indexErr = w.writeParts(ctx, toStore, sha256.New(), kindFileIndex)
		toStore.CloseWithError(indexErr)
	})
	parts, err := w.writeParts(ctx, io.TeeReader(stream, fromStream), sha256.New(), kindCompressed)
	fromStream.CloseWithError(err)
	indexing.Wait()
	if w.index.Parts = parts; indexErr != nil && !errors.As(indexErr, new(sourceError)) { // the destination's fault, which err may pass off as the source's
		return indexErr
	}
	return cmp.Or(err, indexErr)
}

// commit removes the leftovers that were not reused, writes the index, and completes a.
func (w *archiveWriter) commit(ctx context.Context, a *Archive) error {
	if err := w.lock.Check(ctx); err != nil { // a successor may have finished this archive with other parts
		return err
	}
	for _, o := range w.index.objects() {
		delete(w.leftovers, o.name)
	}
	for name := range w.leftovers {
		if err := w.removeAll(ctx, a.Dir+name); err != nil {
			return err
		}
	}
	a.describe(&w.index)
	return w.save(ctx, a.Dir+indexName, &w.index, maxIndex)
}

func (w *archiveWriter) writeParts(ctx context.Context, stream io.Reader, tags hash.Hash, kind partKind) (all []part, stop error) {
	uploads, ctx := errgroup.WithContext(ctx)
	uploads.SetLimit(transfers)
	var parts []*part
	for {
		if stop = context.Cause(ctx); stop != nil {
			break
		}
		var plain bytes.Buffer
		if len(parts) > 0 { // most increments are far smaller than one part
			plain.Grow(int(w.partSize) + bytes.MinRead)
		}
		n, err := plain.ReadFrom(io.LimitReader(stream, w.partSize))
		if err != nil {
			stop = sourceError{err}
			break
		}
		if n == 0 {
			break
		}
		tags.Write(plain.Bytes())
		p := &part{number: len(parts), tag: hex.EncodeToString(tags.Sum(nil)[:tagSize]), kind: kind}
		previous := ""
		if len(parts) > 0 {
			previous = parts[len(parts)-1].tag
		}
		parts = append(parts, p)
		if old, ok := w.reusable[*p]; ok {
			*p = old
		} else {
			uploads.Go(func() error { return w.writePart(ctx, p, previous, plain.Bytes()) })
		}
		if !kind.describesArchive() {
			w.progress.Advance(int(n))
		}
		if n < w.partSize {
			break
		}
	}
	if err := uploads.Wait(); err != nil {
		return nil, err
	}
	for _, p := range parts {
		all = append(all, *p)
	}
	return all, stop
}

// writePart stores a part, and its copy if it has one. previous is the tag of the part before it.
func (w *archiveWriter) writePart(ctx context.Context, p *part, previous string, data []byte) (err error) {
	data = w.framing(w.index.Dir, *p, previous).compress(data)
	if data, err = w.Recipients.encrypt(data); err != nil {
		return err
	}
	p.size, p.sum = int64(len(data)), checksum(data)
	var puts errgroup.Group
	for _, o := range (&index{Parts: []part{*p}, Copied: w.index.Copied}).objects() {
		if w.leftovers[o.name] != p.size { // without encryption, an interrupted run has used the same name
			puts.Go(func() error { return w.store.Put(ctx, w.index.Dir+o.name, data) })
		}
	}
	return puts.Wait()
}

// describe fills in what follows from an archive's index.
func (a *Archive) describe(x *index) {
	a.Index, a.Size = checksum(encode(x)), 0
	for _, p := range x.objects() {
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
