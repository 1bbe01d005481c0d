package node

import (
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/sockets"
)

// openSockets builds what connects Unix sockets across nodes, after openFiles. openMount adds its layer.
func (n *Node) openSockets(*cleanup) error {
	n.fs.sockets = sockets.New(sockets.Config{RPC: n.ep, Files: n.fs.direct, Accounts: n.fs.people, Patience: n.catalog.Patience, Log: n.part("sockets"),
		Gone: func(p ids.Node, limit time.Duration) bool {
			if m, known := n.catalog.Known()[p]; known && !m.State.Belongs() {
				return true
			}
			if n.tracker.Alive(p) {
				return false
			}
			silence, _ := n.tracker.Silence(p)
			return silence >= limit
		}})
	return nil
}
