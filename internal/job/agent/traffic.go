package agent

import (
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/jobnet"
)

// JobFlows is jobnet.Network.Flows for a job on this node. A job in the node's network has none.
func (m *Manager) JobFlows(id ids.Job) (map[[2]uint32]jobnet.Flow, error) {
	n, err := m.networkOf(id)
	if n == nil {
		return nil, err
	}
	return n.Flows()
}
