package node

import (
	"context"
	"os"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// headlessParts are the parts of a server node that use only Config.FS and Config.Network.
var headlessParts = []string{"rpc", "clones", partGroups, "gossip", "loads", "clocks", "finalize", "addresses", "unknown peers", "leave",
	"diskcache", "conversion", "events", "disks", "blocks", "block hints", "fences", "restarts", "fileserver", "lostfound", "shutdown",
	"fileclient", "final flush", "compaction", "transactions", "discovery", "reconciler"}

// Headless is a server node without a mount, jobs, features or a control socket. Package lab/memcluster runs several in one process.
type Headless struct{ n *Node }

// OpenHeadless is Open for such a node.
func OpenHeadless(cfg Config) (Headless, error) {
	n, err := Open(cfg)
	if err == nil {
		n.fs.tree.Authors().Jobs = func() ([]authors.Job, bool) { return nil, true }
	}
	return Headless{n}, err
}

// Run is Node.Run.
func (h Headless) Run(ctx context.Context) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	h.n.end = stop
	return h.n.run(ctx, stop, slices.DeleteFunc(h.n.parts(), func(p part) bool { return !slices.Contains(headlessParts, p.name) }))
}

// Files returns the volumes, as the layers below the mount serve them.
func (h Headless) Files() vfs.Tree { return h.n.fs.rollback }

// HasSession reports whether the node's session with the root volume is valid.
func (h Headless) HasSession() bool { return h.n.fs.tree.Ready() }

// RootGroup returns the root volume's leader and voters, as far as the node knows them.
func (h Headless) RootGroup() (leader ids.Node, voters []ids.Node) {
	if g := h.n.replicas.Root(); g != nil {
		st := g.Status()
		return st.Leader, st.Voters
	}
	return 0, nil
}

// NewToken returns a token with which one server node can join.
func (h Headless) NewToken(ctx context.Context) (string, error) {
	return h.n.callers.NewToken(asOwner(ctx), 0, 0, 0)
}

// Fence ends an unresponsive node's sessions, and reports whether it has none left. The caller repeats it.
func (h Headless) Fence(ctx context.Context, other ids.Node) bool {
	return h.n.replicas.Sessionless(ctx, other)
}

// asOwner returns the context of a request by the daemon's own user, who is an administrator.
func asOwner(ctx context.Context) context.Context {
	return api.WithPeer(ctx, socket.Cred{UID: uint32(os.Geteuid()), GID: uint32(os.Getegid())})
}
