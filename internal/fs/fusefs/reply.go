package fusefs

import (
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// reply collects what must be done after a worker has written its current reply.
type reply struct {
	notes    []note
	promised clock.Instant // when the first cache timeout in notes was computed
}

// note is what a reply says about one inode.
type note struct {
	ino    ids.Inode
	op     vfs.Op        // Replied is due, if not 0
	lookup bool          // Forget is due if the kernel refuses the reply
	until  clock.Instant // attributes were promised until then, if not 0
	opened bool          // Release of handle is due if the kernel refuses the reply
	listed bool          // handle is a directory's
	handle uint64
	dir    ids.Inode // name in dir was promised, if not 0
	name   string
	entry  *fuse.EntryOut // in a listing
}

func (r *reply) note(n note) { r.notes = append(r.notes, n) }

// promise returns the cache timeout for e's attributes and records it in n.
func (r *reply) promise(n *note, e *vfs.Entry) (uint64, uint32) {
	s, ns, ok := r.lasts(e.Until)
	if ok {
		n.until = e.Until
	}
	return s, ns
}

// lasts converts the end of a promise to a cache timeout. ok is false if too little time remains.
func (r *reply) lasts(until clock.Instant) (s uint64, ns uint32, ok bool) {
	if until == 0 {
		return 0, 0, false
	}
	now := clock.Now()
	d := until.Sub(now) - Slack
	if d <= 0 {
		return 0, 0, false
	}
	if r.promised == 0 {
		r.promised = now
	}
	return uint64(d / time.Second), uint32(d % time.Second), true
}

// finish acts on the notes and resets r. taken says whether the kernel accepted the reply, and turn is the worker's.
func (r *reply) finish(m *Mount, turn uint64, taken bool) {
	late := false
	if r.promised != 0 {
		late = clock.Now().Sub(r.promised) > pauseLimit
		r.promised = 0
	}
	if late || !taken { // notifications and the Tree's Release may block
		m.relieve(turn)
	}
	var dir ids.Inode // a reply has names of only one
	var names []string
	for i := range r.notes {
		n := &r.notes[i]
		if n.until != 0 && taken && late {
			m.withdraw(n.ino, n.until)
		}
		if n.dir != 0 && taken && late {
			dir, names = n.dir, append(names, n.name)
		}
		if n.lookup && !taken {
			m.cfg.Tree.Forget(n.ino, 1)
		}
		if n.opened && !taken {
			if n.listed {
				m.cfg.Tree.ReleaseDir(n.ino, n.handle)
			} else {
				m.padding.release(n.ino, n.handle)
				m.cfg.Tree.Release(n.ino, n.handle, 0, false)
			}
		}
		if n.op != 0 {
			m.cfg.Tree.Replied(n.op, n.ino)
		}
	}
	if len(names) > 0 && m.ExpiresNames() {
		m.withdrawNames(dir, names...)
	}
	clear(r.notes)
	r.notes = r.notes[:0]
}
