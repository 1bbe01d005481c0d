package node

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/remote"
	"github.com/unum-os/unum/internal/fs/sessionfs"
	"github.com/unum-os/unum/internal/fs/sockets"
	"github.com/unum-os/unum/internal/fs/userfs"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/volume/usermount"
)

// openClientFiles builds those parts of a client node's file system that outlast a login.
func (n *Node) openClientFiles() (err error) {
	dir := n.cfg.dir()
	if err := n.logins.Load(); err != nil {
		return err
	}
	n.catalog.Restore(dir)
	n.fs.user = usermount.New(usermount.Config{Mount: n.cfg.Mount, Log: n.part("usermount"), Dir: dir, Logins: n.logins,
		Tracker: n.tracker, Open: n.openUserFiles})
	n.fs.lost, err = lostfound.Open(n.cfg.FS, dir.Join(datadir.DirLost), n.part("lostfound"))
	return err
}

// clientFileParts lists them in the order of starting.
func (n *Node) clientFileParts() []part {
	persist := func(ctx context.Context) error { return n.catalog.Persist(ctx, n.cfg.dir()) }
	return []part{{"logins", n.logins.Run}, {"catalog", persist}, {"volume watch", n.tracker.Watch}, {"lostfound", n.fs.lost.Run}, {"mount", n.fs.user.Run},
		{"sleep", n.delayClientSleep}}
}

// openUserFiles stacks the trees that the kernel of a client node sees while a user is logged in.
func (n *Node) openUserFiles(u *usermount.User) (*usermount.Stack, error) {
	storage := remote.New(remote.Config{RPC: n.fs.user.Link(n.ep, u), Proof: u.Proof})
	configure := func(v ids.Volume, c *client.Config) {
		storage.Configure(v, c)
		c.Blocks = n.fs.cache.Wrap(c.Blocks)
		c.Members = func() []ids.Node { return n.replicas.Holders(v) }
	}
	s := &usermount.Stack{}
	quarantine := func(rest lostfound.Rest, lost []lostfound.File) {
		if lost = s.Offline.Uncovered(lost); len(lost) > 0 {
			n.fs.lost.Keep(rest, lost)
		}
	}
	files := client.NewTree(client.Config{Self: n.id, Peers: storage, Members: n.catalog.StorageNodes, Own: configure, IsMirror: n.catalog.IsMirror,
		Log: n.part("fileclient"), SetAside: quarantine, Patience: n.filePatience}, n.catalog.AwaitVolume)
	mirrored, err := n.openOffline(u, files)
	if err != nil {
		return nil, err
	}
	s.Files, s.Offline = files, mirrored
	s.Parts = append(s.Parts, files.Run, func(ctx context.Context) error { return n.tendUserFiles(ctx, files) }, mirrored.Run)

	sessions, err := n.openSessionVolumes(sessionfs.Config{Below: mirrored, Client: files,
		Session: func(v ids.Volume) bool { return n.catalog.Settings(v).Session && !mirrored.Manages(v) }})
	if err != nil {
		return nil, err
	}
	s.Sessions, s.Parts = sessions, append(s.Parts, sessions.Run)

	local := userfs.New(sockets.Guard(sessions, n.askSocketLive(u, s)), userfs.Config{Account: u.Account, User: u.IDs, Map: u.Map})
	s.Mount = fusefs.New(fusefs.Config{Dir: n.cfg.Mount, Tree: local, Log: n.part("fusefs"), Guard: true, Unprivileged: true, Passthrough: true,
		Patience: n.catalog.Patience})
	mirrored.SetKernel(treeKernel{sessions.Attach(s.Mount), func() idmap.Map { return u.Map }})
	s.Parts = append(s.Parts, n.newUserWatchService(s).Run)
	s.Collectors = slices.Concat(s.Collectors, files.Collectors(), s.Mount.Collectors())
	return s, nil
}

// lastFlushLimit bounds the flush after a client node has unmounted.
const lastFlushLimit = 3 * time.Second

// tendUserFiles drops deleted volumes until ctx ends. It then flushes the pending changes, or saves them for
// unum lost.
func (n *Node) tendUserFiles(ctx context.Context, files *client.Tree) error {
	for ctx.Err() == nil {
		changed := n.catalog.Changed()
		for _, v := range files.Volumes() {
			if n.catalog.Deleted(v) {
				files.Drop(v)
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	files.FlushOrSave(lastFlushLimit)
	return nil
}
