package vfs

import (
	"context"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// Request identifies the caller of an operation and the protocol message that asked for it. It is
// passed by value, so a layer may translate the IDs for the layers below.
//
// The zero Request is the daemon itself, acting as root. Background work and work that is only a
// side effect of a request use it, so that nothing they do is recorded as that request's progress.
type Request struct {
	Uid, Gid uint32
	// Pid is the calling thread on this machine, or 0 if there is none.
	Pid uint32
	// Umask is set for Create, Mknod, Mkdir and Tmpfile. The Tree applies it unless the new inode
	// inherits an access list.
	Umask uint32
	// InProcess marks a front end other than the mount. It caches nothing, so Lookup, GetAttr and
	// ReadDir need not promise anything and must not use the mount. Its handles end with the process.
	InProcess bool
	// FillsPages marks a Read whose reply becomes pages that the kernel did not have.
	FillsPages bool
	// LocalGroups maps the tree's group IDs to this machine's, where they differ. It is read-only.
	LocalGroups map[uint32]uint32
	// Groups are an InProcess caller's supplementary groups; those of other callers follow from Pid.
	Groups []uint32
	// Checked lists what names led to when an InProcess front end checked permissions. See Resolved.
	Checked []Binding
	// Origin is nil unless the front end needs what Origin offers.
	Origin Origin
}

// Binding is a name and the inode that it leads to, or 0 if the name is absent.
type Binding struct {
	Dir  ids.Inode
	Name string
	Ino  ids.Inode
}

// Origin is a front end's state for one message that it has not answered yet. Trees use it through
// the methods of Request, which document each method and give the result for a nil Origin.
type Origin interface {
	ID() (id uint64, resent bool)
	Record(Progress)
	Recorded() Progress
	Waits()
	Killable()
	Abandoned() bool
	Paused() bool
	Connection() context.Context
	AfterReply(f func())
	Lend(buf, data []byte) bool
	Reentrant() bool
	Thread() uint32 // Request.Pid
	Resolved(dir ids.Inode, name string) (ino ids.Inode, known bool)
}

// OriginKey is the context key of the Origin that the context's time limit depends on, if there is one.
type OriginKey struct{}

type abortableKey struct{}

// Abortable returns a context whose end also stops the changes of an in-process request, which otherwise go on
// waiting for their volume. Their outcome is then unknown. A gateway needs this when another server takes
// over: a write that it completed later could overwrite what its client has written since.
func Abortable(ctx context.Context) context.Context {
	return context.WithValue(ctx, abortableKey{}, true)
}

// Aborts reports whether the end of ctx stops the request's changes.
func (r Request) Aborts(ctx context.Context) bool {
	return r.InProcess && ctx.Value(abortableKey{}) != nil
}

type takingOverKey struct{}

// TakingOver returns the context of a server that replaces one on an unresponsive node. Until the given instant, its
// requests take that node's files and locks without waiting for their reservation to end. That loses nothing of the old
// server, which has acknowledged only what is durable, or what its clients send again.
func TakingOver(ctx context.Context, until clock.Instant) context.Context {
	return context.WithValue(ctx, takingOverKey{}, until)
}

// IsTakingOver reports whether that holds for ctx now.
func IsTakingOver(ctx context.Context) bool {
	until, marked := ctx.Value(takingOverKey{}).(clock.Instant)
	return marked && clock.Now().Before(until)
}

type allPagesKey struct{}

// WithAllPages returns a context for a caller that goes on to read a file's content itself, as a checkpoint or a gateway
// does. A wait for the file's mapped pages then fails unless it is certain that no page is still to come.
func WithAllPages(ctx context.Context) context.Context {
	return context.WithValue(ctx, allPagesKey{}, true)
}

// NeedsAllPages reports whether ctx comes from WithAllPages.
func NeedsAllPages(ctx context.Context) bool { return ctx.Value(allPagesKey{}) != nil }

// Progress records how far a request has come. The Tree chooses the meaning of the words; Step is
// never 0.
type Progress struct {
	Step, Detail uint64
	Inode        ids.Inode // 0 keeps the inode that was recorded before
}

// ID returns the number of the message, or 0, and whether a previous daemon process may have started
// to execute it.
func (r Request) ID() (id uint64, resent bool) {
	if r.Origin == nil {
		return 0, false
	}
	return r.Origin.ID()
}

// Record keeps p until the request is answered, even if the daemon is killed. A Tree calls it before
// a step that must not be repeated.
func (r Request) Record(p Progress) {
	if r.Origin != nil {
		r.Origin.Record(p)
	}
}

// Recorded returns what a previous daemon process recorded for the request. It returns zero if there
// is nothing, and after a call of Record.
func (r Request) Recorded() Progress {
	if r.Origin == nil {
		return Progress{}
	}
	return r.Origin.Recorded()
}

// Waits announces that the request is about to block, so that the front end can serve others.
// Calling Done on the request's context has the same effect.
func (r Request) Waits() {
	if r.Origin != nil {
		r.Origin.Waits()
	}
}

// Killable lets only a fatal signal end the request's context. It is for long work whose steps are bounded.
func (r Request) Killable() {
	if r.Origin != nil {
		r.Origin.Killable()
	}
}

// Abandoned reports whether a signal has ended the caller's wait, so that even a change should not outwait an
// outage. It is too slow for calls that have not waited yet.
func (r Request) Abandoned() bool { return r.Origin != nil && r.Origin.Abandoned() }

// Paused reports whether the caller is frozen or stopped, or was a moment ago. Its call must not time out,
// because it continues as if no time had passed. Paused is as slow as Abandoned.
func (r Request) Paused() bool { return r.Origin != nil && r.Origin.Paused() }

// Connection returns a context that ends when the reply can no longer be delivered. Unlike the
// request's context, it does not end when the caller is interrupted.
func (r Request) Connection() context.Context {
	if r.Origin == nil {
		return context.Background()
	}
	return r.Origin.Connection()
}

// AfterReply calls f when the reply has been sent, or at once if there is no Origin.
func (r Request) AfterReply(f func()) {
	if r.Origin == nil {
		f()
		return
	}
	r.Origin.AfterReply(f)
}

// Lend makes data the reply to a Read without copying it. It does nothing and returns false unless
// buf is the buffer that the front end passed. It must be the last step of the Read, and data must
// not change before the reply is sent (see AfterReply).
func (r Request) Lend(buf, data []byte) bool { return r.Origin != nil && r.Origin.Lend(buf, data) }

// Reentrant reports whether the daemon itself caused the request, to refresh the front end's cache.
// Another request may be waiting for it, so it must not wait for other requests.
func (r Request) Reentrant() bool { return r.Origin != nil && r.Origin.Reentrant() }

// Resolved returns the inode that a name led to, or 0 if it was absent, when the front end checked
// the caller's permissions.
func (r Request) Resolved(dir ids.Inode, name string) (ino ids.Inode, known bool) {
	for _, b := range r.Checked {
		if b.Dir == dir && b.Name == name {
			return b.Ino, true
		}
	}
	if r.Origin == nil {
		return 0, false
	}
	return r.Origin.Resolved(dir, name)
}

// KeepsSetgid reports whether a change by the caller preserves the set-group-ID bit of a file that
// belongs to group gid and is not group-executable: the caller is in the group or has CAP_FSETID.
func (r Request) KeepsSetgid(gid uint32) bool {
	if r.Gid == gid {
		return true
	}
	if r.InProcess {
		return r.Uid == 0 || slices.Contains(r.Groups, gid)
	}
	if local, ok := r.LocalGroups[gid]; ok {
		gid = local
	}
	s := procinfo.StatusOf(int(r.Pid))
	return slices.Contains(s.Groups(), gid) || s.Bits("CapEff")&(1<<unix.CAP_FSETID) != 0
}
