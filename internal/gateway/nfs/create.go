package nfs

import (
	"crypto/sha256"
	"encoding/binary"
	"time"

	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// createTarget creates a file durably, or finds one that the OPEN accepts in its place.
func (c *compound) createTarget(cl *client, a openArgs) (t target, st status) {
	if t.change, st = c.beginChange(c.current, a.name); st != ok {
		return t, st
	}
	dir := c.current
	f, created, err := a.attrs.creator(dir).Create(c.ctx, dir.id, a.name, a.attrs.modeOr(0o600), a.how != createUnchecked)
	t.object, t.attr, t.created, t.changed = dir.at(f.ID), f, created, created
	if st = c.status(err); st != ok && st != errDelay && a.how != createGuarded {
		var found status
		t.object, t.attr, found = c.child(a.name)
		switch {
		case found == errDelay, st == errExist && found == errNoEnt:
			return t, errDelay
		case found != ok:
			return t, st
		case a.how == createUnchecked:
			return t, ok
		case !markOf(cl, a.verifier).isOn(t.attr):
			return t, errExist
		}
		// The client sends its exclusive create again, perhaps after a takeover.
		t.created, t.set = true, a.attrs.asked
		return t, c.sync(t.change.verifier, t.object)
	}
	if st != ok || !created {
		return t, st
	}
	if a.how >= createExclusive {
		markOf(cl, a.verifier).addTo(&a.attrs, f)
	}
	t.set, st = c.initialize(t.object, f, a.attrs)
	return t, first(c.sync(t.change.verifier, t.object), st)
}

// A mark tells which exclusive create made a file. It is a hash of the client and its verifier, stored in the
// lowest digits of the new file's times. The times stay almost right, so the client need not set them afterwards,
// which would cost a second flush.
type mark struct{ atime, mtime int64 }

const (
	markAtime = int64(time.Second) // nanoseconds by which a mark may set the access time back
	markMtime = 1 << 16            // the same for the modification time: less than Linux's own granularity
)

func markOf(cl *client, verifier uint64) mark {
	h := sha256.Sum256(binary.BigEndian.AppendUint64(cl.name.name[:], verifier))
	n := int64(binary.BigEndian.Uint64(h[:]) >> 1)
	return mark{n % markAtime, n / markAtime % markMtime}
}

func (m mark) addTo(n *newAttrs, f sharefs.File) {
	n.Mask |= meta.SetAtime | meta.SetMtime
	n.Atime = f.Atime - (f.Atime-m.atime)%markAtime
	n.Mtime = f.Mtime - (f.Mtime-m.mtime)%markMtime
}

func (m mark) isOn(f sharefs.File) bool {
	return f.IsRegular() && f.Atime%markAtime == m.atime && f.Mtime%markMtime == m.mtime
}

func (c *compound) truncateOnOpen(o *owner, t target, f *sharefs.OpenFile, a openArgs) status {
	if a.access&accessWrite == 0 {
		return errInval
	} else if !c.mayShare(t.id, o, a.access, a.deny) {
		return errShareDenied
	} else if err := f.Truncate(c.ctx, 0); err != nil {
		return c.status(err)
	}
	return c.sync(t.change.verifier, t.object)
}
