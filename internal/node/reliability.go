package node

import (
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/volume/reliabilityapi"
)

// openReliability builds the service behind `unum reliability`, after openFiles.
func (n *Node) openReliability(*cleanup) error {
	f := &n.fs
	f.reliability = reliabilityapi.New(reliabilityapi.Config{
		Dir: n.cfg.dir(), Log: n.part("reliability"), RPC: n.ep, Catalog: n.catalog, Replicas: n.replicas, Tracker: n.tracker,
		Layout: f.layout, Volumes: f.volumes, Blocks: f.blocks, Disks: f.segments,
	})
	api.RegisterReliabilityServer(n.calls, f.reliability)
	return nil
}
