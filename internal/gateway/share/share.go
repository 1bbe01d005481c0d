// Package share defines what a node hands to the servers of NFS, S3 and WebDAV: the shares at one
// of its addresses, and the means to identify their users.
package share

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// Share is one version of the settings of an exported directory.
type Share struct {
	ID   uint64 // random, and never reused
	Name string // valid as a bucket name
	Path string // where Root was when the share was added, below the file system's root
	Root sharefs.ID

	NFS, S3, WebDAV bool

	ReadOnly     bool
	NoRootSquash bool           // NFS: root on a client acts as root
	AnyPort      bool           // NFS: a client need not use a reserved source port
	Allow        []netip.Prefix // empty: all addresses; an NFS share always has some
	Address      netip.Addr     // the floating address; zero: the addresses of every storage node
	Public       bool           // S3 and WebDAV: clients without a key may read
	CORS         []string       // S3 and WebDAV: the origins whose pages may use it, or "*"
}

// Allows reports whether a client at addr may use the share.
func (s *Share) Allows(addr netip.Addr) bool {
	addr = addr.Unmap().WithZone("")
	return len(s.Allow) == 0 || slices.ContainsFunc(s.Allow, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// Export is a share with its files.
type Export struct {
	Share
	FS *sharefs.FS
	// Removed is closed when the share is removed or moves to another address. A server then stops the share's
	// transfers and drops its state.
	Removed <-chan struct{}
	// Replaced is closed when Endpoint.Exports has another Export with the share's new settings.
	Replaced <-chan struct{}
}

// Endpoint is what one listener serves.
type Endpoint struct {
	// Domain names the listener's address in file locks. It is the same for every holder of a floating
	// address, and for every daemon that serves a node's own addresses.
	Domain uint64
	Files  *sharefs.Service
	// Exports returns the current shares of all protocols, sorted by name. It does no I/O. A share keeps its
	// *Export until its settings change, and the caller must not modify the slice.
	Exports func() []*Export
	// Key looks up an access key. Class NotFound means that it is unknown, expired or revoked, or that its
	// user is disabled. Any other error means that the node cannot tell.
	Key func(ctx context.Context, id string) (Identity, error)
	// Confirm brings Exports up to date with the cluster, as Key does, or fails if the node cannot tell.
	Confirm func(ctx context.Context) error
	// Hosts returns the names that the node has or was given, and those in an administrator's certificate, in lower case.
	Hosts func() (own, certified []string)
	// User completes the IDs that an NFS client sends, after root squashing. It does no I/O.
	User func(uid, gid uint32, groups []uint32) inproc.Who
	// Patience returns the cluster's patience. It does no I/O.
	Patience func() time.Duration
	// Version returns the cluster's version. It does no I/O.
	Version func() clusterversion.Version
	Log     *slog.Logger
}
