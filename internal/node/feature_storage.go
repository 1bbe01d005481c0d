package node

import (
	"github.com/unum-os/unum/internal/backup/backupapi"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/volume/reliabilityapi"
)

// openReliability builds the service behind `unum reliability`.
func openReliability(s *serverParts) (feature, error) {
	service := reliabilityapi.New(reliabilityapi.Config{
		Dir: s.cfg.dir(), Log: s.log("reliability"), RPC: s.ep, Catalog: s.catalog, Replicas: s.replicas, Tracker: s.tracker,
		Layout: s.layout, Volumes: s.fs.volumes, Repair: s.store.blocks.Repair, Scrubber: s.store.blocks.Scrubber, Disks: s.store.segments,
	})
	api.RegisterReliabilityServer(s.calls, service)
	return feature{stage: beforeJobs, parts: []part{{"repair speed", service.Run}}}, nil
}

// openBackups builds the cluster's part of backups and restores.
func openBackups(s *serverParts) (feature, error) {
	backups := backupapi.New(backupapi.Config{
		Self: s.id, Cluster: s.file.Cluster, Mount: s.cfg.Mount, Log: s.log("backups"), Clock: s.cfg.Clock, Key: s.key, State: s.state,
		Catalog: s.catalog, Callers: s.callers, Users: s.provided.shares, People: s.fs.people, Volumes: s.fs.volumes, Tx: s.store.tx, Tree: s.fs.tree, Files: s.fs.direct,
		Proxy: s.provided.proxy, Addresses: s.job.addresses, Schedules: s.provided.schedules, Recorder: s.events.recorder, Recovering: s.recovery.Unfinished,
	})
	api.RegisterBackupsServer(s.calls, backups)
	return feature{checks: []health.Check{backups.ReportHealth}, collectors: backups.Collectors()}, nil
}
