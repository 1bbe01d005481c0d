package state

import (
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/kv"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

const (
	// ObjectRules is the rule version that adds objects.
	ObjectRules = 1
	// MaxObject bounds the bytes of an object's value.
	MaxObject = 256 << 10
	// MaxObjects bounds the objects of one kind, all of which a new one makes the machine read.
	MaxObjects = 2000
	// MaxUserObjects bounds those of a user other than root, so that nobody can use up the rest.
	MaxUserObjects = 200
	// maxHolds bounds Object.Holds.
	maxHolds = 256
)

// ObjectKind says which controller an object belongs to. The numbers are on disk.
type ObjectKind uint8

// The kinds.
const (
	ServiceObject       ObjectKind = 1 // also a virtual machine
	ScheduleObject      ObjectKind = 2
	SecretObject        ObjectKind = 3 // its value is encrypted
	PowerObject         ObjectKind = 4
	AddressObject       ObjectKind = 8 // a job's claim to the address that is its name; only daemons change it
	EventObject         ObjectKind = 9 // a page of the history of events
	AlertObject         ObjectKind = 10
	BackupObject        ObjectKind = 11 // the results of backups, or the progress of a restore
	QueueSettingsObject ObjectKind = 12 // the queue's partitions, licences and reservations; its name is QueueSettingsName
	FenceObject         ObjectKind = 13 // the volumes that have missed a job's fence; only daemons change it
	RestartObject       ObjectKind = 14 // the announcement that a node's daemon restarts; only daemons change it

	HostGrantObject   ObjectKind = 20 // who may use the host names that match its name
	CertificateObject ObjectKind = 21 // for HTTPS, or the ACME account; its private key is encrypted
	LinkObject        ObjectKind = 22 // a link to another cluster, with its grants
	SignOnObject      ObjectKind = 23 // the identity providers and the identities of users; its value is encrypted
	EndorsementObject ObjectKind = 24 // the labels that an administrator vouches for
	KeySaltObject     ObjectKind = 25 // the random value with which unum rekey has replaced the derived keys
	UpgradeObject     ObjectKind = 26 // the cluster version that unum upgrade finalize has asked for
)

// String returns the kind's name. The machine stores it, so naming a later kind needs a rule version.
func (k ObjectKind) String() string {
	if k == AddressObject {
		return "address claim"
	}
	return word(int(k), "", "service", "schedule", "secret", "power record")
}

// Object is a controller's record. The machine does not interpret its value, so a controller can change its rules
// without a new rule version.
type Object struct {
	Kind  ObjectKind `cbor:"1,keyasint"`
	Name  string     `cbor:"2,keyasint"`
	Owner uint32     `cbor:"3,keyasint"` // cluster UID; it never changes
	Value []byte     `cbor:"4,keyasint,omitempty"`
	Mod   uint64     `cbor:"5,keyasint,omitempty"` // revision of the last change; 0: it does not exist
	// Holds names what no other object of the kind may hold, as in "port 80".
	Holds []string `cbor:"6,keyasint,omitempty"`
}

// ObjectChange replaces or deletes an object if its revision is still Object.Mod. Result.Mod is the new revision.
// A controller starts a job in the change that records it, so that a retry or a former leader cannot start a second one.
type ObjectChange struct {
	Object Object `cbor:"1,keyasint"`
	Delete bool   `cbor:"2,keyasint,omitempty"`
	// Act names the change in the audit log, as in "create service". A controller's bookkeeping has none.
	Act string `cbor:"3,keyasint,omitempty"`

	// Only daemons may set these, and at most one.

	// Start is a new job of which only ID, Home and Spec count. It waits for a node like one that restarts.
	Start *jobstate.Stored `cbor:"4,keyasint,omitempty"`
	// Submit is queued, and Result.FirstJob is its ID.
	Submit *queuestate.Submit `cbor:"5,keyasint,omitempty"`
}

// ObjectCommand returns the command that makes a change.
func ObjectCommand(c ObjectChange) Command { return Command{Rules: ObjectRules, Object: &c} }

// MayManage reports whether the principal may change the objects of a user, and see their private parts.
func (r Rights) MayManage(owner uint32) bool { return r.admits() || r.is(owner) }

func (t *txn) mayChangeObject(c *ObjectChange) bool {
	if (c.Object.Kind == AddressObject || c.Object.Kind == FenceObject) && !t.rights.who.System {
		return false
	}
	if c.Object.Kind == RestartObject && !t.rights.who.System && t.count.Rules >= restartRules {
		return false
	}
	if slices.Contains([]ObjectKind{LinkObject, SignOnObject, EndorsementObject, KeySaltObject}, c.Object.Kind) && (c.Object.Owner != 0 || !t.rights.stores) {
		return false
	}
	if t.rights.who.System {
		return t.rights.stores
	}
	return c.Start == nil && c.Submit == nil && t.rights.MayManage(c.Object.Owner)
}

func (s *store) objectKey(kind ObjectKind, name string) []byte {
	return append(s.Key(tagObject, uint64(kind)), name...)
}

func (s *store) scanObjects(kind ObjectKind, f func(Object)) {
	lo := s.objectKey(kind, "")
	scanValues(s, lo, kv.After(lo), func(o Object) bool { f(o); return true })
}

func (t *txn) changeObject(c *ObjectChange, res *Result) Refusal {
	o := c.Object
	r := t.checkObject(c)
	switch {
	case r.refused():
	case c.Start != nil:
		r = t.startWaiting(c.Start)
	case c.Submit != nil:
		res.FirstJob, r = t.queue(&queuestate.Command{Submit: c.Submit})
	}
	if r.refused() {
		return r
	}
	t.count.Revision++
	t.count.Objects = t.count.Revision
	if key := t.objectKey(o.Kind, o.Name); c.Delete {
		t.delete(key)
	} else {
		o.Mod, res.Mod = t.count.Revision, t.count.Revision
		t.save(key, o)
	}
	t.event(KindObject, o.Kind.String()+"/"+o.Name, c.Delete)
	return done
}

func (t *txn) checkObject(c *ObjectChange) Refusal {
	o := &c.Object
	if o.Kind == 0 || o.Name == "" || max(len(o.Name), len(c.Act)) > MaxText || c.Start != nil && c.Submit != nil {
		return no(errs.Invalid, "the change of the %v is malformed", o.Kind)
	}
	var was Object
	switch exists := t.Load(t.objectKey(o.Kind, o.Name), &was); {
	case len(o.Value) > MaxObject:
		return no(errs.TooLarge, "the %v takes %d bytes; the limit is %d", o.Kind, len(o.Value), MaxObject)
	case !exists && (o.Mod != 0 || c.Delete):
		return no(errs.NotFound, "there is no %v %q", o.Kind, o.Name)
	case !exists && o.Kind == AddressObject && t.floats(o.Name):
		return no(errs.Exists, "%s is a floating address", o.Name)
	case !exists:
		if r := t.roomForObject(o); r.refused() {
			return r
		}
	case o.Mod == 0:
		return no(errs.Exists, "%v %q exists", o.Kind, o.Name)
	case o.Mod != was.Mod:
		return no(errs.Stale, "%v %q has changed meanwhile", o.Kind, o.Name)
	case o.Owner != was.Owner:
		return no(errs.Permission, "%v %q belongs to another user", o.Kind, o.Name)
	}
	return t.checkHolds(o, &was)
}

func (t *txn) checkHolds(o, was *Object) (r Refusal) {
	if len(o.Holds) > maxHolds || slices.ContainsFunc(o.Holds, func(h string) bool { return len(h) > MaxPath }) {
		return no(errs.TooLarge, "the %v holds too many ports and other resources", o.Kind)
	}
	if len(o.Holds) == 0 || slices.Equal(o.Holds, was.Holds) {
		return done
	}
	t.scanObjects(o.Kind, func(x Object) {
		for _, h := range x.Holds {
			if x.Name != o.Name && slices.Contains(o.Holds, h) {
				r = no(errs.Exists, "%s is in use by %v %q", h, x.Kind, x.Name)
			}
		}
	})
	return r
}

func (t *txn) roomForObject(o *Object) Refusal {
	all, own := 0, 0
	t.scanObjects(o.Kind, func(x Object) {
		if all++; x.Owner == o.Owner {
			own++
		}
	})
	switch {
	case o.Owner != 0 && own >= MaxUserObjects:
		return no(errs.NoSpace, "the user has %d %vs, which is the limit", own, o.Kind)
	case all >= MaxObjects:
		return no(errs.NoSpace, "the cluster has %d %vs, which is the limit", all, o.Kind)
	}
	return done
}

// ownsNoObjects guards the removal of a user, which would restart the services of a disabled one, and leave them to
// the next user with that UID.
func (t *txn) ownsNoObjects(u *User) (r Refusal) {
	for _, kind := range []ObjectKind{ServiceObject, ScheduleObject, SecretObject} {
		t.scanObjects(kind, func(o Object) {
			if o.Owner == u.UID && !r.refused() {
				r = no(errs.NotEmpty, "user %s still has the %v %q; remove that first, or disable the user instead", u.Name, kind, o.Name)
			}
		})
	}
	return r
}

// startWaiting records the first incarnation of a restartable job, without a node.
func (t *txn) startWaiting(start *jobstate.Stored) Refusal {
	j := jobstate.Job{ID: start.ID, Incarnation: 1, Home: start.Home, State: jobstate.Waiting, Spec: start.Spec}
	switch r := t.checkJob(&j); {
	case r.refused():
		return r
	case len(j.Spec.Again) == 0:
		return no(errs.Invalid, "job %d has no launch specification", j.ID)
	case t.Has(t.Key(tagJob, uint64(j.ID))) || t.submission(j.ID) != nil:
		return no(errs.Exists, "job %d exists", j.ID)
	case t.count.Unfinished >= MaxUnfinished:
		return no(errs.NoSpace, "%d jobs are unfinished", t.count.Unfinished)
	}
	j.Spec.Again, j.Spec.Detached, j.Spec.Restart = nil, true, true
	t.storeJob(&j, &jobstate.Job{})
	t.keepAgain(&j, &jobstate.Job{}, start.Spec.Again)
	t.followClaim(&j)
	return done
}

// Objects returns the objects of a kind, in order of name. They are unchanged for as long as Counters.Objects is.
func (v View) Objects(kind ObjectKind) (out []Object, err error) {
	defer kv.Catch(&err)
	v.s.scanObjects(kind, func(o Object) { out = append(out, o) })
	return out, nil
}

// Object returns one object; class NotFound if there is none.
func (v View) Object(kind ObjectKind, name string) (o Object, err error) {
	defer kv.Catch(&err)
	if !v.s.Load(v.s.objectKey(kind, name), &o) {
		return o, errs.E(errs.NotFound, "", "", "there is no %v %q", kind, name)
	}
	return o, nil
}
