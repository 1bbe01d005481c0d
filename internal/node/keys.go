package node

import (
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/rekey"
)

func (n *Node) keys() rekey.Keys {
	if n.file.Role != state.RoleStore {
		return rekey.Keys{}
	}
	return rekey.Keys{Master: n.fs.key, View: n.state.View}
}

// openRekeying lets administrators replace the keys.
func (n *Node) openRekeying(*cleanup) error {
	n.holder.VouchWith(n.keys().Current)
	api.RegisterRekeyingServer(n.calls, &rekey.Server{State: n.state, Alive: n.tracker.Alive, Callers: n.callers})
	return nil
}
