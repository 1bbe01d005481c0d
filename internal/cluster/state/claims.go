package state

import (
	"math"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/kv"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// claimGrace is how long a claim lasts without a job record, in case its home has died before the start. It is also how
// long a step may take to end after its gang, and still be part of the gang's bill.
const claimGrace = int64(time.Minute)

// Claim admits a job that does not go through the queue, before it starts. It is refused with class NoSpace if the job
// would exceed its user's limit.
type Claim struct {
	Job    ids.Job         `cbor:"1,keyasint"`
	UID    uint32          `cbor:"2,keyasint"`
	CPUs   queuestate.CPUs `cbor:"3,keyasint"`
	Memory int64           `cbor:"4,keyasint,omitempty"`

	// Parent is a gang, or a step of one, in whose allocation on Node the job may lie. The state machine checks that.
	Parent ids.Job  `cbor:"5,keyasint,omitempty"`
	Node   ids.Node `cbor:"6,keyasint,omitempty"`
}

func (c *Claim) amount() queuestate.Amount { return queuestate.Amount{CPUs: c.CPUs, Memory: c.Memory} }

// Release frees a claim without waiting for the report of the job's end.
type Release struct {
	Job     ids.Job `cbor:"1,keyasint"`
	UID     uint32  `cbor:"2,keyasint"`
	Started bool    `cbor:"3,keyasint,omitempty"` // so a report will come
}

// claim is what an unfinished job outside the queue holds. Parent is the gang of which it is a step, or 0.
type claim struct {
	Claim    `cbor:"1,keyasint"`
	Expires  int64  `cbor:"2,keyasint,omitempty"` // 0: the job has a record, and the claim ends with it
	Released bool   `cbor:"3,keyasint,omitempty"`
	Round    uint64 `cbor:"4,keyasint,omitempty"` // the queue's epoch plus 1, if it was admitted under a limit
}

func (c *claim) expired(now int64) bool { return c.Expires != 0 && c.Expires < now }

func (c *claim) holds(now int64) bool { return !c.Released && !c.expired(now) }

func (s *store) claimKey(uid uint32, job ids.Job) []byte {
	return s.Key(tagClaim, uint64(uid), uint64(job))
}

func (s *store) claims(uid uint32) (out []claim) {
	lo := s.Key(tagClaim, uint64(uid))
	scanValues(s, lo, kv.After(lo), func(c claim) bool {
		out = append(out, c)
		return true
	})
	return out
}

// gang returns the task in whose allocation the job of c would lie. The first node's share belongs to the task's own program,
// unless the task is interactive.
func (s *store) gang(c *Claim) (a queuestate.Active, ok bool) {
	if c.Parent == 0 {
		return a, false
	}
	id := c.Parent
	var step claim
	if s.Load(s.claimKey(c.UID, id), &step) {
		id = step.Parent
	}
	a, ok = s.task(id)
	place := slices.Index(a.Nodes, c.Node)
	if !ok || a.Record.Spec.UID != c.UID || place < 0 {
		return a, false
	}
	if place == 0 {
		sub := s.submission(id)
		return a, sub != nil && sub.Request.Interactive
	}
	return a, true
}

// MayBeStep reports whether the job of c would run on a node of its parent's gang.
func (v View) MayBeStep(c *Claim) (ok bool, err error) {
	defer kv.Catch(&err)
	_, ok = v.s.gang(c)
	return ok, nil
}

// unqueued sums one user's claims. A step counts only once its gang has lost the node.
func (s *store) unqueued(claims []claim, now int64) (held queuestate.Holding) {
	for _, c := range claims {
		if _, step := s.gang(&c.Claim); c.holds(now) && !step {
			held.Add(c.amount(), 1)
		}
	}
	return held
}

// stepOf returns the gang that has room for c besides its other steps, or 0. Steps take whole CPUs, and share the memory.
func (t *txn) stepOf(c *Claim, others []claim) ids.Job {
	a, ok := t.gang(c)
	has := a.On(c.Node)
	if !ok || has.Memory > 0 && c.Memory > has.Memory {
		return 0
	}
	whole := func(n queuestate.CPUs) queuestate.CPUs { return (n + queuestate.CPU - 1) / queuestate.CPU }
	free := whole(has.CPUs) - whole(c.CPUs)
	for _, o := range others {
		if o.Parent == a.Job && o.Node == c.Node && o.holds(t.count.Time) {
			free -= whole(o.CPUs)
		}
	}
	if free < 0 {
		return 0
	}
	return a.Job
}

func (t *txn) claim(c Claim) Refusal {
	need, now := c.amount(), t.count.Time
	if c.Job == 0 || c.Job >= t.count.NextJob || c.CPUs <= 0 {
		return no(errs.Invalid, "a claim needs the ID of a job and some CPUs")
	}
	if err := need.Check(); err != nil {
		return refusalOf(err)
	}
	limit, r := t.limit(c.UID)
	if r.refused() {
		return r
	}
	others, added := t.claims(c.UID), claim{Claim: c, Expires: now + claimGrace}
	if added.Parent = t.stepOf(&c, others); added.Parent == 0 && limit.Limits() {
		if r := t.checkLimit(c.UID, limit, t.unqueued(others, now), need); r.refused() {
			return r
		}
		added.Round = t.count.Queue.Epoch + 1
		t.count.ClaimRound = added.Round
	}
	for _, o := range others {
		if o.expired(now) {
			t.delete(t.claimKey(o.UID, o.Job))
		}
	}
	t.save(t.claimKey(c.UID, c.Job), added)
	return done
}

// checkLimit refuses a job that does not fit within a limit beside the user's placed tasks and unqueued jobs.
func (t *txn) checkLimit(uid uint32, limit, held queuestate.Holding, need queuestate.Amount) Refusal {
	asked := queuestate.Holding{Amount: need}
	if room, part := limit.Room(queuestate.Holding{}, need); room == 0 {
		return no(errs.NoSpace, "the job needs %v, which exceeds your limit of %s", asked, part)
	}
	if t.Has(t.Key(tagUserOpen, uint64(uid))) {
		for _, a := range t.tasks(0, math.MaxUint64) {
			if a.Record.Spec.UID == uid && a.Placed() {
				held.Add(a.Each, len(a.Nodes))
			}
		}
	}
	if room, part := limit.Room(held, need); room == 0 {
		return no(errs.NoSpace, "your limit of %s leaves no room for a job with %v: you hold %v", part, asked, held)
	}
	return done
}

func (t *txn) releaseClaim(r *Release) {
	var c claim
	switch key := t.claimKey(r.UID, r.Job); {
	case !t.Load(key, &c):
	case r.Started: // the report still has to learn that the job was a step, and must not claim again
		c.Released = true
		t.save(key, c)
	case c.Expires != 0:
		t.delete(key)
	}
}

// followClaim updates the claim of a job outside the queue whose record has changed, and charges for the job's end. A
// job that started without a claim gets one for one CPU, so that a limit which is set later counts it.
func (t *txn) followClaim(j *jobstate.Job) {
	key := t.claimKey(j.Spec.UID, j.ID)
	c := claim{Claim: Claim{Job: j.ID, UID: j.Spec.UID, CPUs: queuestate.CPU}}
	known := t.Load(key, &c)
	moved := c.Parent != 0 && c.Node != j.Node
	if moved {
		c.Parent = 0
	}
	switch {
	case !j.State.Finished() && (!known || moved || c.Expires != 0):
		c.Expires = 0
		t.save(key, c)
	case j.State.Finished() && known:
		t.delete(key)
	}
	if (j.State == jobstate.Exited || j.State == jobstate.Killed) && !t.paidFor(c.Parent) { // these are final
		t.chargeEnd(j.Spec.UID, j.CPU)
	}
}

// paidFor reports whether a gang has been charged until about now.
func (t *txn) paidFor(gang ids.Job) bool {
	if gang == 0 {
		return false
	}
	if a, ok := t.task(gang); ok {
		return a.Placed() || a.Changed+claimGrace > t.count.Time
	}
	var r queuestate.Record
	return t.Load(t.Key(tagRecord, uint64(gang)), &r) && r.End+claimGrace > t.count.Time
}

// skipOutdatedStarts removes the starts of users whose limit has admitted a job since the decision's epoch began, because
// the scheduler may not have counted that job. The next round does. Raising the epoch instead would let one user's
// commands delay everybody's queue.
func (t *txn) skipOutdatedStarts(d *queuestate.Decision) {
	if d == nil || t.count.ClaimRound != d.Epoch+1 {
		return
	}
	outdated := map[uint32]bool{}
	d.Starts = slices.DeleteFunc(d.Starts, func(start queuestate.Start) bool {
		s := t.submission(start.Job)
		if s == nil {
			return false
		}
		if _, seen := outdated[s.UID]; !seen {
			outdated[s.UID] = slices.ContainsFunc(t.claims(s.UID), func(c claim) bool { return c.Round == d.Epoch+1 && c.holds(t.count.Time) })
		}
		return outdated[s.UID]
	})
}
