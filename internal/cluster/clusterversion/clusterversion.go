// Package clusterversion lists the features that the previous release cannot live with, and the cluster version from
// which each may be used.
//
// A cluster has one version, which is the rule version of its cluster state. A new binary speaks, logs and stores as the
// release of that version does, so that this release can run beside it and be put back. Only `unum upgrade finalize`
// raises the version, and nothing lowers it.
//
// A change needs a feature if the previous release would refuse, misread or erase its effect. An optional field or
// method needs none if both sides are correct when the other ignores it.
package clusterversion

import (
	"fmt"

	"github.com/unum-os/unum/internal/base/errs"
)

// Version is a cluster version.
type Version uint8

// The versions, named by the release that introduced them.
const (
	Release03 Version = 1
	Release04 Version = 2
	Release05 Version = 3

	// Automatic is the last version that a cluster reaches without `unum upgrade finalize`.
	Automatic = Release04
	// Newest is the highest version that this binary supports, and that of a new cluster.
	Newest = Release05
)

// String returns the release that introduced the version. Releases 0.1 and 0.2 share version 0.
func (v Version) String() string { return fmt.Sprintf("0.%d", int(v)+2) }

// A Feature is one change that the releases before Since cannot live with.
type Feature struct {
	Name        string // stable, for JSON
	Since       Version
	Description string // a noun phrase, for messages
}

// Features lists every feature, in the order of declaration.
var Features []Feature

func declare(name string, since Version, description string) Feature {
	f := Feature{name, since, description}
	Features = append(Features, f)
	return f
}

// The features. Each comment says what an earlier release would do wrong.
var (
	// MovableJobs: 0.4 balances such jobs regardless, and clears the setting when it changes a partition.
	MovableJobs = declare("movable-jobs", Release05, "choosing which jobs Unum may move automatically")
	// MoveHistory: a replica of 0.4 would store a job's record without its moves, and so differ from the others.
	MoveHistory = declare("move-history", Release05, "keeping every move of a job in its record")
	// AppendOnlySchedules: the job may run on any node, and 0.4 refuses the flag and the destination.
	AppendOnlySchedules = declare("append-only-schedules", Release05, "scheduling backups to an append-only bucket")
	// AnnouncedRestarts: 0.4 would start a job's successor while the job's extended lease still lets it run.
	AnnouncedRestarts = declare("announced-restarts", Release05, "keeping services and virtual machines running through a slow restart of their daemon")
	// CodeFlow: 0.4 would erase the choice of the flow at a user's first login, and offer only the device flow.
	CodeFlow = declare("code-flow", Release05, "single sign-on with the authorization code flow")
	// IndexedBackups: 0.4 refuses to restore such a backup, and to continue or prune its repository.
	IndexedBackups = declare("indexed-backups", Release05, "compressing and indexing backups")
	// SpreadChildren: 0.4 would run such a child with its own /tmp, and without its input file and its pipes.
	SpreadChildren = declare("spread-children", Release05, "running the programs of --spread on other nodes")
	// KeptFiles: 0.4 would give such a job its own /tmp, and let the job outlive a reboot of its first node.
	KeptFiles = declare("kept-files", Release05, "keeping a job's local files through an automatic move")
	// SharedWebPorts: 0.4 would pass the clients of all host names to the service that publishes the port.
	SharedWebPorts = declare("shared-web-ports", Release05, "publishing port 80 or 443 beside host names")
	// SharedNetworks: 0.4 would erase the setting from a service, and cannot start its replicas.
	SharedNetworks = declare("shared-networks", Release05, "running a container in the network of another service")
	// OneOffContainers: 0.4 would start the command without its caller, and again after a failover.
	OneOffContainers = declare("one-off-containers", Release05, "running a one-off container of a service")
	// PageChecksums: 0.4 refuses the segments whose records have them.
	PageChecksums = declare("page-checksums", Release05, "storing a checksum for each page of a block")
	// ShardCompressor: 0.4 compresses a block to other bytes, and would leave a stripe of both kinds undecodable.
	ShardCompressor = declare("shard-compressor", Release05, "compressing erasure-coded data")
	// EngineAPI: 0.4 would start such a container without the socket, and erase the labels when it changes a service.
	EngineAPI = declare("engine-api", Release05, "giving containers Docker's socket and labels")
)

// Has reports whether a cluster of this version may use the feature.
func (v Version) Has(f Feature) bool { return v >= f.Since }

// RemedyFinalize says how to raise the cluster's version.
const RemedyFinalize = "upgrade every server node and witness, then run sudo unum upgrade finalize"

// Require returns an error of class NotSupported, which says how to get the feature, unless the version has it.
func (v Version) Require(f Feature) error {
	if v.Has(f) {
		return nil
	}
	return errs.E(errs.NotSupported, "", "", "%s needs cluster version %v, and this cluster has version %v", f.Description, f.Since, v).
		WithRemedy(RemedyFinalize)
}
