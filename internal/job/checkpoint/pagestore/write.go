package pagestore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"

	"lukechampine.com/blake3"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// maxPacks is how many packs a checkpoint takes over from the one before, those with most in use: a job whose memory
// only grows would collect one each time.
const maxPacks = 32

// The kinds of files beside the manifest, with which their names begin.
const (
	kindPack  = "pages"
	kindLog   = "undo"
	kindDraft = "draft" // of a manifest
)

// Writer makes the next checkpoint of a directory.
type Writer struct {
	Log ids.Inode // empty, and the new checkpoint's

	tree Tree
	dir  ids.Inode
	job  ids.Job
	tag  string      // with which the names of its files end
	old  *Checkpoint // nil: there is none

	known  map[sum]place // by the packs below; nil until the first image
	packs  []pack        // the first is the new one
	used   []map[uint32]bool
	ino    ids.Inode // of the new pack; 0 until something is written
	buf    []byte    // pages that are not written yet
	sums   []byte
	images []Image
	runs   [][]run
}

// Begin makes the log of a job's next checkpoint in a directory, which is empty or has the one before. Commit or Abort follows.
func Begin(ctx context.Context, tree Tree, dir ids.Inode, job ids.Job) (*Writer, error) {
	old, err := Open(ctx, tree, dir)
	if err == nil && old.Job != job {
		return nil, errs.E(errs.Exists, "", "", "the directory has a checkpoint of job %d", old.Job)
	}
	if errs.Has(err, errs.NotFound) || errs.Has(err, errs.Corrupt) { // what the job has left there itself is in nobody's way
		var names []string
		damage := errs.Has(err, errs.Corrupt)
		if names, err = tree.List(ctx, dir); damage && len(names) > 1 {
			names = slices.DeleteFunc(names, func(name string) bool { return name == manifestName })
		}
		if i := slices.IndexFunc(names, func(name string) bool { return !owns(job, name) }); i >= 0 {
			err = errs.E(errs.NotEmpty, "", "", "the directory is not empty: it contains %q", names[i])
		}
	}
	if err != nil {
		return nil, err
	}
	return begin(ctx, tree, dir, job, old)
}

func begin(ctx context.Context, tree Tree, dir ids.Inode, job ids.Job, old *Checkpoint) (w *Writer, err error) {
	w = &Writer{tree: tree, dir: dir, job: job, tag: fmt.Sprintf("-%d-%08x", job, rand.Uint32()), old: old}
	w.Log, err = w.create(ctx, kindLog)
	return w, err
}

// Last returns the number of the checkpoint whose place the new one takes; 0 if there is none.
func (w *Writer) Last() uint64 {
	if w.old == nil {
		return 0
	}
	return w.old.Number
}

// Replaces reports whether a log is that of the checkpoint whose place the new one takes.
func (w *Writer) Replaces(log ids.Inode) bool { return w.old != nil && w.old.Log == log }

// owns reports whether a name is of a file that a Writer has made for the job.
func owns(job ids.Job, name string) bool {
	kind, rest, _ := strings.Cut(name, "-")
	return (kind == kindPack || kind == kindLog || kind == kindDraft) && strings.HasPrefix(rest, fmt.Sprintf("%d-", job))
}

func (w *Writer) create(ctx context.Context, kind string) (ids.Inode, error) {
	a, err := w.tree.Create(ctx, w.dir, kind+w.tag, 0o600, 0, 0)
	return a.Ino, err
}

// learn finds out which pages need not be written again. A pack that anybody has touched is not relied on.
func (w *Writer) learn(ctx context.Context) error {
	w.known, w.packs, w.used = map[sum]place{}, []pack{{Name: kindPack + w.tag}}, []map[uint32]bool{{}}
	if w.old == nil {
		return nil
	}
	var worth []uint32
	for i, p := range w.old.Packs {
		if p.Used >= p.Pages-p.Used {
			worth = append(worth, uint32(i))
		}
	}
	slices.SortFunc(worth, func(a, b uint32) int { return cmp.Compare(w.old.Packs[b].Used, w.old.Packs[a].Used) })
	for _, i := range worth[:min(len(worth), maxPacks)] {
		p := w.old.Packs[i]
		o, err := w.old.pack(ctx, i)
		if errs.Has(err, errs.Corrupt) || err == nil && o.Mtime != p.Mtime {
			continue
		}
		if err != nil {
			return err
		}
		for page := range p.Pages {
			w.known[o.sum(page)] = place{uint32(len(w.packs)), page}
		}
		w.packs, w.used = append(w.packs, p), append(w.used, map[uint32]bool{})
	}
	return nil
}

// Add adds an image with the first size bytes of r.
func (w *Writer) Add(ctx context.Context, name string, r io.ReaderAt, size int64) error {
	if w.known == nil {
		if err := w.learn(ctx); err != nil {
			return err
		}
	}
	var rs []run
	buf := make([]byte, min(batch*pageSize, size+pageSize))
	for at := int64(0); at < size; at += batch * pageSize {
		n := min(size-at, batch*pageSize)
		if got, err := r.ReadAt(buf[:n], at); int64(got) < n {
			return errs.Wrap(err, "read", name)
		}
		clear(buf[n:])
		for page := range slices.Chunk(buf[:(n+pageSize-1)/pageSize*pageSize], pageSize) {
			p := w.put(page)
			if i := len(rs) - 1; i >= 0 && p == (place{rs[i].pack, rs[i].page + rs[i].count}) {
				rs[i].count++
			} else {
				rs = append(rs, run{p, 1})
			}
		}
		if err := context.Cause(ctx); err != nil {
			return err
		}
		if len(w.buf) >= batch*pageSize {
			if err := w.flush(ctx, nil); err != nil {
				return err
			}
		}
	}
	w.images, w.runs = append(w.images, Image{Name: name, Size: size}), append(w.runs, rs)
	return nil
}

// put returns where a page is, which is added to the new pack if it is in none.
func (w *Writer) put(page []byte) place {
	s := blake3.Sum256(page)
	p, known := w.known[s]
	if !known {
		p = place{0, w.packs[0].Pages}
		w.known[s], w.buf, w.sums = p, append(w.buf, page...), append(w.sums, s[:]...)
		w.packs[0].Pages++
	}
	w.used[p.pack][p.page] = true
	return p
}

// flush writes the pages that wait, and more behind them.
func (w *Writer) flush(ctx context.Context, more []byte) (err error) {
	if w.ino == 0 {
		if w.ino, err = w.create(ctx, kindPack); err != nil {
			return err
		}
	}
	err = w.tree.WriteAt(ctx, w.ino, append(w.buf, more...), int64(w.packs[0].Pages)*pageSize-int64(len(w.buf)))
	w.buf = w.buf[:0]
	return err
}

// Commit makes the images that were added the directory's checkpoint, and fills in the rest of m. secure makes durable what was
// written, or fails.
func (w *Writer) Commit(ctx context.Context, m *Manifest, secure func(context.Context) error) error {
	m.Added, m.Images, m.Packs = 0, w.images, nil
	if len(w.sums) > 0 {
		if err := w.flush(ctx, w.sums); err != nil {
			return err
		}
		p := &w.packs[0]
		a, err := w.tree.Lookup(ctx, w.dir, p.Name)
		if err != nil {
			return err
		}
		p.Sum, p.Mtime, m.Added = blake3.Sum256(w.sums), a.Mtime, p.size()
	}
	index := make([]uint32, len(w.packs)) // among those that are in use
	for i, p := range w.packs {
		if index[i], p.Used = uint32(len(m.Packs)), uint32(len(w.used[i])); p.Used > 0 {
			m.Packs = append(m.Packs, p)
		}
	}
	for i, rs := range w.runs {
		for _, r := range rs {
			r.pack = index[r.pack]
			m.Images[i].Runs = r.append(m.Images[i].Runs)
		}
	}
	return w.commit(ctx, m, secure)
}

// Renew gives the checkpoint a new log, and makes it that of a job, with what its manifest says now. fill is called
// with the log before that counts.
func (c *Checkpoint) Renew(ctx context.Context, job ids.Job, fill func(log ids.Inode) error, secure func(context.Context) error) error {
	old := *c
	w, err := begin(ctx, c.tree, c.dir, job, &old)
	if err != nil {
		return err
	}
	defer w.Abort(ctx)
	if err := fill(w.Log); err != nil {
		return err
	}
	return w.commit(ctx, &c.Manifest, secure)
}

func (w *Writer) commit(ctx context.Context, m *Manifest, secure func(context.Context) error) error {
	m.Job, m.Log, m.LogName = w.job, w.Log, kindLog+w.tag
	b := m.encode()
	if _, err := decode(b); err != nil || len(b) > maxManifest {
		return errs.E(errs.TooLarge, "", "", "the job's state is too large for a checkpoint manifest")
	}
	seal := blake3.Sum256(b)
	draft, err := w.create(ctx, kindDraft)
	if err == nil {
		err = errors.Join(w.tree.WriteAt(ctx, draft, b, 0), w.tree.SetXattr(ctx, draft, sealName, seal[:], true))
	}
	if err == nil {
		err = secure(ctx)
	}
	if err == nil {
		err = context.Cause(ctx)
	}
	if err != nil {
		return err
	}
	var stale []string
	if w.old != nil {
		if a, err := w.tree.Lookup(ctx, w.dir, manifestName); err != nil || a.Ino != w.old.ino {
			return errs.E(errs.Busy, "", "", "the previous checkpoint has just been replaced or removed")
		}
		stale = w.old.names()
	}
	w.tag = "" // whatever is answered, its files may be needed from here on
	if err := w.tree.Rename(ctx, w.dir, kindDraft+m.LogName[len(kindLog):], w.dir, manifestName); err != nil {
		return err
	}
	return errors.Join(sweep(ctx, w.tree, w.dir, w.job, stale, m.names()), secure(ctx))
}

// Abort removes what was written, unless it may be the checkpoint by now.
func (w *Writer) Abort(ctx context.Context) {
	for _, kind := range []string{kindLog, kindPack, kindDraft} {
		if w.tag != "" {
			w.tree.Remove(ctx, w.dir, kind+w.tag) // else the job's next checkpoint does it
		}
	}
}

// names returns those of the files beside the manifest.
func (m *Manifest) names() []string {
	names := []string{m.LogName}
	for _, p := range m.Packs {
		names = append(names, p.Name)
	}
	return names
}

// sweep removes the stale files of a directory and those that were made for the job, but for those that are to be kept.
func sweep(ctx context.Context, tree Tree, dir ids.Inode, job ids.Job, stale, keep []string) error {
	names, err := tree.List(ctx, dir)
	for _, name := range names {
		if err == nil && (owns(job, name) || slices.Contains(stale, name)) && !slices.Contains(keep, name) {
			err = tree.Remove(ctx, dir, name)
		}
	}
	return err
}
