package rollback

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// maxSaved is how much old content is saved for one operation.
	maxSaved = 256 << 20
	// maxNoted is of how many inodes it is remembered for each log what that has.
	maxNoted = 1 << 16
)

// noted is what a log is known to have of an inode, which has its mark too.
type noted struct {
	size  uint64 // nothing from here on is of before
	saved chunks
}

// span is a range of a file. The zero value is none.
type span struct{ from, to uint64 }

// from returns the span of all from an offset on.
func from(off uint64) span { return span{off, meta.MaxFile} }

// lacks reports whether the log knows an inode, and returns the first chunks in s that it lacks of one that it knows.
func (l *jobLog) lacks(ino ids.Inode, s span) (run span, known bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.noted[ino]
	if n == nil || s.from >= min(s.to, n.size) {
		return span{}, n != nil
	}
	off, end := s.from/chunk*chunk, min(s.to, n.size)
	for off < end && n.saved.has(off) {
		off += chunk
	}
	if off >= end {
		return span{}, true
	}
	for run = (span{off, off}); run.to < end && run.to-off < maxPiece && !n.saved.has(run.to); {
		run.to += chunk
	}
	return run, true
}

// learn remembers that the log has an inode of this size.
func (l *jobLog) learn(ino ids.Inode, size uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.noted == nil || len(l.noted) >= maxNoted {
		l.noted = map[ids.Inode]*noted{}
	}
	if l.noted[ino] == nil {
		l.noted[ino] = &noted{size: size}
	}
}

// learnSaved remembers that it has some of its chunks.
func (l *jobLog) learnSaved(ino ids.Inode, s span) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n := l.noted[ino]; n != nil {
		if n.saved == nil {
			n.saved = chunks{}
		}
		n.saved.add(s.from, s.to)
	}
}

// ready reports whether all is noted for a change of an inode and of its content in s.
func (j *job) ready(ino ids.Inode, s span) bool {
	for _, l := range j.live() {
		if run, known := l.lacks(ino, s); !known || run != (span{}) {
			return false
		}
	}
	return true
}

// noting is the work on a job's logs for one operation.
type noting struct {
	*Tree
	ctx    context.Context
	job    *job
	about  ids.Inode // in the volume of the operation
	name   string    // in about, if that is a directory whose names change
	back   bool      // that is a page that comes back from a mapping
	since  clock.Instant
	unsure map[ids.Volume]bool // other volumes, in which logs were written
	learnt []func()            // what is remembered when these are synced
}

// Logging reports whether a change of any job is being logged.
func (t *Tree) Logging() bool { return t.notes.Load() > 0 }

// note has f write to a job's logs. What it cannot note is a doubt.
func (t *Tree) note(n *noting, f func(*noting) error) error {
	t.notes.Add(1)
	defer t.notes.Add(-1)
	n.Tree, n.since = t, clock.Now()
	epoch := t.client.Standing(n.about).Epoch
	err := f(n)
	if err == nil {
		err = n.sync()
	}
	switch {
	case err == nil:
		return nil
	case n.ctx.Err() != nil || t.client.Standing(n.about).Epoch != epoch: // nobody waits for it, or the operation is lost with the rest
		return err
	}
	if len(t.untold(markOf(n.job.logs), 0, nil)) > 0 {
		t.cfg.Log.Warn("cannot log a job's change", "job", uint64(n.job.Job), "inode", uint64(n.about), "err", err)
	}
	return t.tell(n.ctx, n.job.Logs, t.unnoted(n.about, n.name, err))
}

func (t *Tree) unnoted(ino ids.Inode, name string, err error) string {
	return fmt.Sprintf("what the job has changed at %s could not be noted: %v", t.shown(path.Join(t.lastPath(ino), name), ino), err)
}

// write appends entries to a log.
func (n *noting) write(l *jobLog, entries []byte) error {
	err := n.append(n.ctx, l.ino, entries)
	if errs.Has(err, errs.NotFound) {
		l.gone.Store(true)
		return nil
	}
	if v := l.ino.Volume(); err == nil && v != n.about.Volume() {
		if n.unsure == nil {
			n.unsure = map[ids.Volume]bool{}
		}
		n.unsure[v] = true
	}
	return err
}

// append writes entries at a log's end. Class NotFound: it is gone.
func (t *Tree) append(ctx context.Context, log ids.Inode, entries []byte) error {
	if a, err := t.alive(ctx, log); err != nil {
		return err
	} else if a.Ino == 0 {
		return errs.NotFound.Err()
	}
	return t.direct.Append(ctx, log, entries)
}

// writeAll appends entries to all logs.
func (n *noting) writeAll(es ...entry) error {
	b := encode(es...)
	for _, l := range n.job.live() {
		if err := n.write(l, b); err != nil {
			return err
		}
	}
	return nil
}

// sync makes sure that what was written comes before all that the job does from now on. Only then may other threads go by it.
func (n *noting) sync() error {
	if err := n.secure(n.ctx, n.unsure, n.since); err != nil {
		return err
	}
	for _, f := range n.learnt {
		f()
	}
	n.unsure, n.learnt = nil, nil
	return nil
}

// change notes what a change of an inode needs, and of its content in s.
func (n *noting) change(ino ids.Inode, s span) error {
	for !n.job.ready(ino, s) { // more than once only if it was forgotten meanwhile
		a, err := n.alive(n.ctx, ino)
		if err != nil {
			return err
		}
		if a.Ino == 0 { // what goes with the last name was saved then
			for _, l := range n.job.live() {
				l.learn(ino, 0)
			}
			return nil
		}
		if err := n.touch(&a, s); err != nil {
			return err
		}
		if err := n.save(ino, s); err != nil {
			return err
		}
	}
	return nil
}

// touch has all logs know an inode as it is, but for its content, which is about to change in s.
func (n *noting) touch(a *meta.Attr, s span) error {
	logs := slices.DeleteFunc(slices.Clone(n.job.live()), func(l *jobLog) bool { _, known := l.lacks(a.Ino, span{}); return known })
	if len(logs) == 0 {
		return nil
	}
	appends, err := n.isOutput(n.ctx, a)
	if appends = appends && s == (span{}); appends {
		err = n.markOutput(a)
	}
	if err != nil {
		return err
	}
	e, err := n.describe(a)
	if err != nil {
		return err
	}
	b, size := encode(e), a.Size
	if !isFile(a) {
		size = 0
	}
	for _, l := range logs {
		if err := n.write(l, b); err != nil {
			return err
		}
		n.learnt = append(n.learnt, func() { l.learn(a.Ino, size) })
	}
	if !appends {
		if err := n.mark(a, false); err != nil {
			return err
		}
	}
	return n.sync()
}

func (n *noting) describe(a *meta.Attr) (e entry, err error) {
	e = entry{Kind: kindInode, Ino: a.Ino, Attr: a, Path: n.lastPath(a.Ino)}
	if dir, name := n.client.Place(a.Ino); dir != 0 {
		e.At = &place{dir, name}
	}
	if a.Mode&syscall.S_IFMT == syscall.S_IFLNK {
		if e.Target, err = n.direct.Readlink(n.ctx, a.Ino); err != nil {
			return e, err
		}
	}
	e.Xattrs, err = n.xattrs(n.ctx, a.Ino)
	return e, err
}

// xattrs returns the extended attributes that programs see of an inode.
func (t *Tree) xattrs(ctx context.Context, ino ids.Inode) (map[string][]byte, error) {
	names, err := t.direct.ListXattr(ctx, ino)
	all := map[string][]byte{}
	for _, name := range names {
		if err == nil && !meta.Private(name) {
			all[name], err = t.direct.GetXattr(ctx, ino, name)
		}
	}
	return all, err
}

// mark has an inode name the job's logs. Those of other jobs that it has named are told.
func (n *noting) mark(a *meta.Attr, output bool) (err error) {
	mark := markOf(n.job.live())
	if mark == nil {
		return nil
	} else if output {
		mark = append(mark, outputFlag)
	}
	if err := n.secure(n.ctx, n.unsure, n.since); err != nil { // a log that is not shipped yet is gone to other nodes
		return err
	}
	n.unsure = nil
	var was []byte
	if isFile(a) {
		was, err = n.client.SwapTag(n.ctx, a.Ino, markName, mark, n.back)
	} else if was, err = n.client.Tag(n.ctx, a.Ino, markName); err == nil && !slices.Equal(was, mark) {
		err = n.direct.SetXattr(n.ctx, a.Ino, markName, mark, false)
	}
	if errs.Has(err, errs.NotFound) { // a stranger has just removed it
		return nil
	} else if err != nil {
		return err
	}
	if err := n.report(n.ctx, a.Ino, was, n.job, fmt.Sprintf("changed on node %v by job %d", n.cfg.Self, n.job.Job)); err != nil || output {
		return err
	}
	if thread, is := n.reader(n.job, a.Ino); is {
		return n.tell(n.ctx, n.job.Logs, fmt.Sprintf("%s was open for reading on node %v, by process %d, when the job changed it", n.shown(n.lastPath(a.Ino), a.Ino), n.cfg.Self, thread))
	}
	return nil
}

// save has all logs keep the content of before in s. They mostly lack the same, which is read once.
func (n *noting) save(ino ids.Inode, s span) error {
	runs := map[span][]*jobLog{}
	for _, l := range n.job.live() {
		var all uint64
		for run, _ := l.lacks(ino, s); run != (span{}); run, _ = l.lacks(ino, span{run.to, s.to}) {
			if all += run.to - run.from; all > maxSaved {
				return errs.E(errs.TooLarge, "", "", "more than %d MiB were overwritten or removed at once", maxSaved>>20)
			}
			runs[run] = append(runs[run], l)
		}
	}
	for _, run := range slices.SortedFunc(maps.Keys(runs), func(a, b span) int { return int(a.from/chunk) - int(b.from/chunk) }) {
		old := make([]byte, run.to-run.from)
		got, err := n.client.Peek(n.ctx, ino, run.from, old, n.back)
		if err != nil {
			return err
		}
		e := entry{Kind: kindPiece, Ino: ino, Off: run.from, Len: uint32(got)}
		if slices.ContainsFunc(old[:got], func(b byte) bool { return b != 0 }) {
			e.Data = old[:got]
		}
		b := encode(e)
		for _, l := range runs[run] {
			if err := n.write(l, b); err != nil {
				return err
			}
			n.learnt = append(n.learnt, func() { l.learnSaved(ino, run) })
		}
	}
	return n.sync()
}
