package node

import (
	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/gateway/messages"
)

// openMessages builds the service of groups and ports, after openMount.
func (n *Node) openMessages(*cleanup) error {
	f := &n.fs
	n.messages = messages.New(messages.Config{
		Self: n.id, Mount: n.cfg.Mount, Secret: n.keys().Secret, Shared: f.shared, Files: f.direct.Over(f.rollback), Direct: f.direct, Client: f.tree,
		Allows:  n.dataPolicy().CheckCaller,
		Leaders: n.replicas, Dial: n.ep.Dial, LocalUID: func(uid uint32) uint32 { return f.accounts.LocalID(idmap.User, uid) },
	})
	n.ep.HandleStream(messages.Stream, n.messages.Serve)
	api.RegisterMessagesServer(n.calls, n.messages)
	return nil
}
