package meta

import (
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// fenceRules added Take and FenceJob.
const fenceRules = 3

const (
	// MaxTakes bounds the inodes that other nodes can use while a session is away.
	MaxTakes = 1 << 16
	// maxFences bounds the jobs that a Fences record names.
	maxFences = 4096
)

// Loss says what other nodes have done to an inode while a session was away. Each value implies the smaller ones.
type Loss uint8

// The numbers are on disk.
const (
	Seen     Loss = 1 // they may have read its committed state
	Taken    Loss = 2 // they may have changed or locked it
	Unlocked Loss = 3 // the session's locks on it were released
)

// Take records a loss of a session that is away.
type Take struct {
	Session ids.Session `cbor:"1,keyasint"`
	Inos    []ids.Inode `cbor:"2,keyasint"`
	Loss    Loss        `cbor:"3,keyasint"`
}

// FenceJob declares a job's incarnations on a node replaced. It is refused with class Busy while the node has a
// session that is not away. The node gets none until it has acknowledged the fence.
type FenceJob struct {
	Node ids.Node        `cbor:"1,keyasint"`
	Job  ids.Job         `cbor:"2,keyasint"`
	UpTo ids.Incarnation `cbor:"3,keyasint"`
}

// Fences are those that a node has not acknowledged.
type Fences struct {
	Index uint64     `cbor:"1,keyasint,omitempty"` // of the latest, or 0 if there is none; see Command.Heard
	Jobs  []FenceJob `cbor:"2,keyasint,omitempty"`
	All   bool       `cbor:"3,keyasint,omitempty"` // there were too many, so every job counts as fenced
}

// Has reports whether an incarnation is fenced.
func (f Fences) Has(job ids.Job, n ids.Incarnation) bool {
	return f.All || slices.ContainsFunc(f.Jobs, func(j FenceJob) bool { return j.Job == job && n <= j.UpTo })
}

// NoJob is the Lock.Job of a program outside jobs.
const NoJob = ^ids.Job(0)

// MayHold reports whether a fenced job may be the holder of a lock.
func (f Fences) MayHold(l *Lock) bool {
	return f.Index != 0 && l.Job == 0 || l.Job != NoJob && f.Has(l.Job, 0)
}

// Fences returns those of a node.
func (v View) Fences(n ids.Node) (f Fences, err error) {
	defer kv.Catch(&err)
	return v.s.fences(n), nil
}

// Losses returns those of a session that is away. The map is never nil.
func (v View) Losses(id ids.Session) (losses map[ids.Inode]Loss, err error) {
	defer kv.Catch(&err)
	losses = map[ids.Inode]Loss{}
	var away Away
	v.s.Load(v.s.Key(tagAway, uint64(id)), &away)
	for _, ino := range away.Taken {
		losses[ino] = Taken
	}
	lo := v.s.Key(tagLoss, uint64(id))
	v.s.Scan(lo, kv.After(lo), func(k, value []byte) bool {
		var loss Loss
		v.s.Decode(k, value, &loss)
		ino := ids.Inode(number(k, 1))
		losses[ino] = max(losses[ino], loss)
		return true
	})
	return losses, nil
}

func (s *store) fences(n ids.Node) (f Fences) {
	s.Load(s.Key(tagFences, uint64(n)), &f)
	return f
}

func (c *Command) checkAway() error {
	switch k, f := c.Take, c.FenceJob; {
	case (k != nil || f != nil) && c.Rules < fenceRules:
		return errs.E(errs.Invalid, "command", "", "rules %d have no takes and fences", c.Rules)
	case k != nil && (k.Loss < Seen || k.Loss > Unlocked || len(k.Inos) > MaxTakes):
		return errs.E(errs.Invalid, "command", "", "loss %d of %d inodes", k.Loss, len(k.Inos))
	}
	return nil
}

func (t *txn) take(k *Take) *Results {
	if _, open := t.store.session(k.Session); !open {
		return &Results{}
	}
	if _, away := t.Get(t.Key(tagAway, uint64(k.Session))); !away {
		return refused(errs.Busy, "session %d is not away", k.Session)
	}
	t.abandoned = k.Loss != Unlocked
	for _, ino := range k.Inos {
		var old Loss
		key := t.Key(tagLoss, uint64(k.Session), uint64(ino))
		t.Load(key, &old)
		t.save(key, max(old, k.Loss))
		if k.Loss == Unlocked {
			t.dropLocks(ino, k.Session)
		}
	}
	return &Results{}
}

func (t *txn) fenceJob(j *FenceJob) *Results {
	if slices.ContainsFunc(t.sessions(), func(s SessionInfo) bool { return s.Node == j.Node && s.Away == nil }) {
		return refused(errs.Busy, "node %d has a session", j.Node)
	}
	if f := t.fences(j.Node); !f.Has(j.Job, j.UpTo) {
		if f.Index, f.Jobs = t.index, append(f.Jobs, *j); len(f.Jobs) > maxFences {
			f.Jobs, f.All = nil, true
		}
		t.save(t.Key(tagFences, uint64(j.Node)), f)
	}
	return &Results{}
}

// acknowledge forgets a node's fences if it has heard of the latest. Otherwise it returns them.
func (t *txn) acknowledge(n ids.Node, heard uint64) *Results {
	switch f := t.fences(n); f.Index {
	case 0:
	case heard:
		t.delete(t.Key(tagFences, uint64(n)))
	default:
		return &Results{Fences: &f}
	}
	return nil
}

// back resumes a session.
func (t *txn) back(c *Command) *Results {
	if s, open := t.store.session(c.Back); open {
		if res := t.acknowledge(s.Node, c.Heard); res != nil {
			return res
		}
		if c.At > s.Refused {
			s.Refused = c.At
			t.save(t.Key(tagSession, uint64(c.Back)), s)
		}
	}
	t.forgetAway(c.Back)
	return &Results{}
}

func (t *txn) forgetAway(id ids.Session) {
	t.delete(t.Key(tagAway, uint64(id)))
	lo := t.Key(tagLoss, uint64(id))
	t.clear(lo, kv.After(lo))
}
