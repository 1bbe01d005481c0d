package rollback

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The extended attributes.
const (
	markName  = meta.PrivatePrefix + "undo"  // the numbers of logs, in eight bytes each, and perhaps outputFlag
	doubtName = meta.PrivatePrefix + "doubt" // a sentence
)

const (
	// maxTold is of how many logs a node remembers that they are told, or gone.
	maxTold = 1 << 16
	// maxSentence bounds a doubt, in bytes.
	maxSentence = 1 << 10
)

// Doubt says in a sentence why a log is not to be put back.
type Doubt string

func (d Doubt) Error() string { return string(d) }

// told is the logs that need not be told again.
type told struct {
	mu   sync.Mutex
	logs map[subject]bool
}

// subject is a whole log, or with output one output file in it.
type subject struct{ log, output ids.Inode }

func (s *told) has(log, output ids.Inode) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.logs[subject{log, 0}] || s.logs[subject{log, output}]
}

func (s *told) add(log, output ids.Inode) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.logs == nil || len(s.logs) >= maxTold {
		s.logs = map[subject]bool{}
	}
	s.logs[subject{log, output}] = true
}

// tell gives logs a doubt, durably, unless they have one or are gone.
func (t *Tree) tell(ctx context.Context, logs []ids.Inode, why string) error {
	return t.annotate(ctx, logs, 0, why)
}

// report tells the logs of an inode's mark, except those of j, that another process has used the inode.
func (t *Tree) report(ctx context.Context, ino ids.Inode, mark []byte, j *job, how string) error {
	logs, output := t.untold(mark, ino, j), ids.Inode(0)
	if len(logs) == 0 {
		return nil
	} else if marksOutput(mark) {
		output = ino
	}
	return t.annotate(ctx, logs, output, t.shown(t.lastPath(ino), ino)+" was "+how)
}

// annotate is tell, but with output it only says that this file is shared.
func (t *Tree) annotate(ctx context.Context, logs []ids.Inode, output ids.Inode, why string) error {
	name := doubtName
	if output != 0 {
		name = sharedName(output)
	}
	if len(why) > maxSentence { // of a long path the end says most
		why = "..." + string([]rune(why[len(why)-maxSentence:]))
	}
	since, volumes := clock.Now(), map[ids.Volume]bool{}
	for _, log := range logs {
		if t.told.has(log, output) {
			continue
		}
		a, err := t.alive(ctx, log)
		if err == nil && a.Ino != 0 {
			volumes[log.Volume()] = true // also if it has one: that may be on its way
			err = t.direct.SetXattr(ctx, log, name, []byte(why), true)
		}
		if err != nil && !errs.Has(err, errs.Exists) && !errs.Has(err, errs.NotFound) {
			return errs.Wrap(err, "write to the log of a checkpoint", "")
		}
	}
	if err := t.secure(ctx, volumes, since); err != nil {
		return errs.Wrap(err, "write to the log of a checkpoint", "")
	}
	for _, log := range logs {
		t.told.add(log, output)
	}
	return nil
}

// doubtOf returns a log's doubt; empty: it has none.
func (t *Tree) doubtOf(ctx context.Context, log ids.Inode) (string, error) {
	return t.attribute(ctx, log, doubtName)
}

// attribute returns an extended attribute of a log, or "".
func (t *Tree) attribute(ctx context.Context, log ids.Inode, name string) (string, error) {
	why, err := t.direct.GetXattr(ctx, log, name)
	if errs.Has(err, errs.NoData) {
		return "", nil
	}
	return string(why), err
}

// markOf returns the mark that names logs.
func markOf(logs []*jobLog) (mark []byte) {
	for _, l := range logs {
		mark = binary.BigEndian.AppendUint64(mark, uint64(l.ino))
	}
	return mark
}

// untold returns the logs of an inode's mark that are still to be told of what j does, which may be nil.
func (t *Tree) untold(mark []byte, ino ids.Inode, j *job) (logs []ids.Inode) {
	for ; len(mark) >= 8; mark = mark[8:] {
		if log := ids.Inode(binary.BigEndian.Uint64(mark)); !j.has(log) && !t.told.has(log, ino) {
			logs = append(logs, log)
		}
	}
	return logs
}

// use is what somebody has done to an inode, as a sentence has it.
type use string

const (
	wasOpened  use = "opened"
	wasRead    use = "read"
	wasChanged use = "changed"
	wasPutBack use = "put back"
)

// used comes between a request and its answer, and tells the logs that mark the inode, but those of the caller's own job.
// It comes after the request, so that it goes by the same lease: to ask before could cost another, and miss a mark.
func (t *Tree) used(ctx context.Context, req vfs.Request, j *job, ino ids.Inode, how use) error {
	if t.unmarked(ino, j, how) || daemons(req.Pid) {
		return nil
	}
	mark, err := t.awaitMark(req, ino)
	if errs.Has(err, errs.NotFound) {
		return nil
	} else if err != nil || !t.concerns(mark, ino, j, how) {
		return err
	}
	return t.awaitLog(req, ino, false, func(ctx context.Context) error {
		return t.report(ctx, ino, mark, j, fmt.Sprintf("%s on node %v by user %d", how, t.cfg.Self, req.Uid))
	})
}

// Used records a conflict on the logs that mark an inode in a transaction's view. xattr reads that view.
func (t *Tree) Used(ctx context.Context, ino ids.Inode, changed bool, xattr func(ids.Inode, string) ([]byte, error)) error {
	mark, err := xattr(ino, markName)
	if errs.Has(err, errs.NoData) {
		return nil
	} else if err != nil || !changed && harmless(mark, wasOpened) {
		return err
	}
	return t.report(ctx, ino, mark, nil, fmt.Sprintf("used by a transaction on node %v", t.cfg.Self))
}

// Irreversible precedes a change that no log can undo. It records a conflict on the logs of the caller's job.
func (t *Tree) Irreversible(by vfs.Origin, where fmt.Stringer) error {
	j := t.jobs.of(by.Thread())
	if j == nil || len(t.untold(markOf(j.logs), 0, nil)) == 0 {
		return nil
	}
	by.Waits()
	return t.tell(by.Connection(), j.Logs, fmt.Sprintf("the job changed %v, which cannot be rolled back", where))
}

// unmarked reports whether it is known that no log is to be told of what j, which may be nil, does to an inode.
func (t *Tree) unmarked(ino ids.Inode, j *job, how use) bool {
	mark, known := t.client.KnownTag(ino, markName)
	return known && !t.concerns(mark, ino, j, how)
}

// concerns reports whether a log of the mark is still to be told of that use.
func (t *Tree) concerns(mark []byte, ino ids.Inode, j *job, how use) bool {
	return !harmless(mark, how) && len(t.untold(mark, ino, j)) > 0
}

// tellMarked tells those logs that the inode was used so.
func (t *Tree) tellMarked(ctx context.Context, ino ids.Inode, j *job, how use, where string) error {
	mark, err := t.client.Tag(ctx, ino, markName)
	if errs.Has(err, errs.NotFound) {
		return nil
	} else if err != nil || harmless(mark, how) {
		return err
	}
	return t.report(ctx, ino, mark, j, string(how)+" "+where)
}
