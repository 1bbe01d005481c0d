package node

import (
	"github.com/unum-os/unum/internal/volume/offlineapi"
	"github.com/unum-os/unum/internal/volume/usermount"
)

// offlineAPI returns the service Offline. Other nodes than clients offer it too, to explain why they refuse.
func (n *Node) offlineAPI() *offlineapi.Service {
	if n.fs.user == nil {
		return offlineapi.New(offlineapi.Config{})
	}
	return offlineapi.New(offlineapi.Config{Mount: n.cfg.Mount, Tree: n.offlineTree, Owns: func(uid uint32) bool {
		u := n.fs.user.Owner()
		return u != nil && u.Account.UID == uid
	}})
}

// checkSent returns an error if leaving the cluster would strand changes that were made offline.
func (n *Node) checkSent() error {
	if err := n.checkPublished(); err != nil || n.fs.user == nil {
		return err
	}
	return n.fs.user.Hold(func(u *usermount.User) error {
		if u == nil {
			return offlineapi.CheckSent(n.cfg.dir(), nil, 0)
		}
		return offlineapi.CheckSent(n.cfg.dir(), n.offlineTree(), u.UID)
	})
}
