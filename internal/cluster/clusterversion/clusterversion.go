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
	"errors"
	"fmt"

	"github.com/unum-os/unum/internal/base/errs"
)

// Version is a cluster version.
type Version uint8

// The versions, named by the release that introduced them.
const (
	Release05 Version = 3
	Release06 Version = 4

	// Oldest is the lowest version at which this binary serves files and jobs. No peer may be older than its release.
	Oldest = Release05
	// Newest is the highest version that this binary supports, and that of a new cluster.
	Newest = Release06
)

// String returns the release that introduced the version.
func (v Version) String() string { return fmt.Sprintf("0.%d", int(v)+2) }

// ErrTooOld is wrapped by the refusals of a daemon to run on old data, which no restart changes.
var ErrTooOld = errors.New("older than a finalized " + Oldest.String())

// RemedyTooOld names both ways on for a cluster whose version is below Oldest.
const RemedyTooOld = "run release 0.5 on all nodes, and sudo unum upgrade finalize; " +
	"or stop all server nodes and witnesses, and run this release's sudo unum upgrade convert on each"

// A Feature is one change that the releases before Since cannot live with.
type Feature struct {
	Name        string // stable, for JSON
	Since       Version
	Description string // a noun phrase, for messages
}

// Features lists the features that wait for Newest. Each is a variable of this package, whose comment says what the
// previous release would do wrong.
var Features = []Feature{
	NestedSchedules,
	NFSUmask,
	VolumeRules,
}

// NestedSchedules lets a schedule take snapshots of the volumes inside its own, and store that it must not. A leader of
// release 0.5 would never delete those snapshots, and would erase that setting.
var NestedSchedules = Feature{"nested-schedules", Release06, "including or leaving out nested volumes in scheduled snapshots"}

// NFSUmask lets the NFS server announce the attribute mode_umask. After a takeover, release 0.5 would refuse every
// new file of a client that sends it.
var NFSUmask = Feature{"nfs-umask", Release06, "a default ACL in place of an NFS client's umask"}

// VolumeRules lets the leaders of volumes propose meta.Rules 4. A replica of release 0.5 would refuse each such entry.
var VolumeRules = Feature{"volume-rules-4", Release06, "counting extended attributes and links against quotas"}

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
