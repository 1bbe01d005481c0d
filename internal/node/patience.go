package node

import "time"

// filePatience is how long file operations wait for an outage to pass. A stopping daemon waits for them, so it has none.
func (n *Node) filePatience() time.Duration {
	if n.shutdown.Begun() {
		return 0
	}
	return n.catalog.Patience()
}
