package share

import (
	"context"
	"net/netip"
	"slices"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// Identity is the owner of an access key, with the key's limits.
type Identity struct {
	Name   string
	Who    inproc.Who
	Secret string

	ReadOnly  bool
	Shares    []string // the names of the only shares that accept it; empty: all
	Anonymous bool     // there is no key, so only public shares accept it
}

// Anybody returns the identity of a request without a key. No file or ACL can have its IDs, unlike those of
// nobody, so it has exactly the permissions of "others".
func Anybody() Identity {
	return Identity{Name: "anonymous", Who: inproc.Who{UID: principal.NoUID, GID: principal.NoUID}, ReadOnly: true, Anonymous: true}
}

// Accepts reports whether the identity may use the share at all.
func (s *Share) Accepts(id Identity) bool {
	if id.Anonymous {
		return s.Public
	}
	return len(id.Shares) == 0 || slices.Contains(id.Shares, s.Name)
}

// View returns the files as an identity sees them through S3 or WebDAV. An anonymous one sees no snapshots, which keep
// files that have since been removed or made private.
func (e *Export) View(id Identity) *sharefs.View {
	fs := *e.FS
	fs.ReadOnly = fs.ReadOnly || id.ReadOnly
	fs.Snapshots = fs.Snapshots && !id.Anonymous
	return fs.As(id.Who).WithUmask(sharefs.UsualUmask)
}

// Use is what an S3 or WebDAV request needs of a share for as long as it runs.
type Use struct {
	Protocol func(*Share) bool // reports whether the share has the request's protocol
	Peer     netip.Addr
	Identity Identity
	Writes   bool
}

// Permits reports whether the share's settings allow a use.
func (s *Share) Permits(u Use) bool {
	return u.Protocol(s) && s.Allows(u.Peer) && s.Accepts(u.Identity) && !(u.Writes && (s.ReadOnly || u.Identity.ReadOnly))
}

// Find returns the share with a name, or nil.
func (ep Endpoint) Find(name string) *Export {
	exports := ep.Exports()
	if i := slices.IndexFunc(exports, func(e *Export) bool { return e.Name == name }); i >= 0 {
		return exports[i]
	}
	return nil
}

// Current returns e's share with its present settings, or nil if it was removed.
func (ep Endpoint) Current(e *Export) *Export {
	if now := ep.Find(e.Name); now != nil && now.ID == e.ID {
		return now
	}
	return nil
}

// Withdrawn returns a channel that is closed if, before ctx ends, the share is removed or stops permitting a use.
func (ep Endpoint) Withdrawn(ctx context.Context, e *Export, u Use) <-chan struct{} {
	withdrawn := make(chan struct{})
	go func() {
		for e != nil && e.Permits(u) {
			select {
			case <-ctx.Done():
				return
			case <-e.Removed:
				e = nil
			case <-e.Replaced:
				e = ep.Current(e)
			}
		}
		close(withdrawn)
	}()
	return withdrawn
}
