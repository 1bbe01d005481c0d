package node

import (
	"github.com/unum-os/unum/internal/backup/backupapi"
	"github.com/unum-os/unum/internal/control/api"
)

// openBackups builds the cluster's part of backups and restores, after openServices.
func (n *Node) openBackups(*cleanup) error {
	f := &n.fs
	n.svc.backups = backupapi.New(backupapi.Config{
		Self: n.id, Cluster: n.file.Cluster, Mount: n.cfg.Mount, Log: n.part("backups"), Clock: n.cfg.Clock, Key: f.key, State: n.state,
		Catalog: n.catalog, Callers: n.callers, Users: n.shares, People: f.people, Volumes: f.volumes, Tx: f.tx, Tree: f.tree, Files: f.direct,
		Proxy: n.svc.proxy, Addresses: n.job.addresses, Schedules: n.svc.schedules, Recorder: n.events.recorder, Recovering: n.recovery.Unfinished,
	})
	api.RegisterBackupsServer(n.calls, n.svc.backups)
	return nil
}
