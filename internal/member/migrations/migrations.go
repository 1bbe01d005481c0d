// Package migrations brings a data directory of any release to the oldest format that the daemon runs on.
//
// The table has one entry for each released format. A conversion applies the entries that a directory lacks, in order and
// in memory, and then replaces node.json. That one atomic write is its only change, so an interrupted conversion has
// either happened or not, and can be repeated.
//
// Other packages read the remaining old forms of stored data, because a conversion cannot rewrite them: a replica must
// replay old log entries as its peers did, segments are huge, and backups lie outside the node.
package migrations

import (
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/members"
)

// Node is a node's stored data, which the caller has locked.
type Node struct {
	Dir   datadir.Dir
	Disks []string // the extra disks that the settings name
}

// A migration raises a directory from the previous format.
type migration struct {
	format int
	check  func(Node) error    // refuses before anything has changed; may be nil
	apply  func(*datadir.Info) // may be nil
}

// table lists the migrations in order. The first release, 0.1, has format 4.
var table = []migration{
	// Release 0.2 records whether the node's address was given or detected.
	{format: 5, apply: func(d *datadir.Info) { d.AddrFound = members.WouldDetect(*d) }},
	// Release 0.3 only adds kinds of log entries.
	{format: 6},
	// Release 0.4 indexes the blocks and the volumes, which the daemon does when it first opens them.
	{format: 7, check: checkSpaceForIndexes},
	// Release 0.5, once finalized. The daemon raises the cluster's version when all server nodes have this format.
	{format: 8},
}

// neededFormat returns the oldest format on which the daemon of a node runs.
func neededFormat(d datadir.Info) int {
	if d.Role == state.RoleClient {
		return datadir.ClientFormat
	}
	return datadir.FormatFor(clusterversion.Oldest)
}

// Open returns the node.json of a directory on which the daemon can run. It converts a client node's directory, because
// no other node depends on that. It refuses an old directory of a server node or witness, whose peers may still run an
// old release, with class NotSupported and without a write.
func (n Node) Open() (datadir.Info, error) {
	d, err := n.Dir.LoadInfo()
	switch {
	case err != nil || d.Version >= neededFormat(d):
		return d, err
	case d.Role == state.RoleClient:
		return n.convert(d)
	}
	return d, errs.E(errs.NotSupported, "start", n.Dir.Path, "the data is %w (format %d); nothing was changed",
		clusterversion.ErrTooOld, d.Version).WithRemedy("%s", clusterversion.RemedyTooOld)
}

// Convert raises the directory to the oldest format on which the daemon runs, and reports whether it was older.
// Releases before 0.5 refuse a server node's or witness's directory afterwards.
func (n Node) Convert() (converted bool, err error) {
	d, err := n.Dir.LoadInfo()
	if err != nil || d.Version >= neededFormat(d) {
		return false, err
	}
	_, err = n.convert(d)
	return err == nil, err
}

func (n Node) convert(d datadir.Info) (datadir.Info, error) {
	for _, m := range table {
		if m.format <= d.Version || m.format > neededFormat(d) {
			continue
		}
		if m.check != nil {
			if err := m.check(n); err != nil {
				return d, err
			}
		}
		if m.apply != nil {
			m.apply(&d)
		}
		d.Version = m.format
	}
	return d, errs.Wrap(n.Dir.SaveInfo(d), "convert", n.Dir.Path)
}
