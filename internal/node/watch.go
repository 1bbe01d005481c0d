package node

import (
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/watch"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/volume/usermount"
)

// newWatchService returns what raises inotify events on a storage node's mount.
func (n *Node) newWatchService() *watch.Service {
	f := &n.fs
	return watch.New(watch.Config{Files: f.tree, Mount: f.mount, Inode: f.sessions.Inode, Node: func(ino ids.Inode) ids.Inode { return ino },
		Store: n.cfg.dir(), Record: datadir.FileWatched, Inherited: f.kept.Inherited(), Log: n.part("watch")})
}

// newUserWatchService is the same for a client node.
func (n *Node) newUserWatchService(s *usermount.Stack) *watch.Service {
	return watch.New(watch.Config{Files: s.Files, Mount: s.Mount, Node: s.Offline.Node, Log: n.part("watch"),
		Inode: func(node ids.Inode) ids.Inode { return s.Offline.Inode(s.Sessions.Inode(node)) }})
}

// Stays implements migrate.Tree.
func (j jobFiles) Stays(job ids.Job, self ids.Node) []change.Stay {
	return j.parts.watch.Stays(job, self)
}

// Arriving implements migrate.Tree.
func (j jobFiles) Arriving(job ids.Job, left clock.Instant, stays []change.Stay, has func(pid int) bool) (restored func()) {
	return j.parts.watch.Arriving(job, left, stays, has)
}
