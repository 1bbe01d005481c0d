package state

import (
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// Rules is the highest rule version that this release implements. Every change to what Apply does
// needs the next version, and applies only once the cluster has reached that version.
//
// Version 1 adds the batch queue, usage accounts, per-user limits, shares, access keys, and Peak and Cause in job records.
// Version 2 adds Patience and Saved in job records, changes to shares, public shares, CORS origins and limited access keys.
// It also adds the steps in job records, settings and indexes for volumes, and what queuestate.ExtendedRules lists.
// Version 3 adds what moveRules and restartRules say.
// Version 4 has the features that package clusterversion lists.
const Rules = uint8(clusterversion.Newest)

const (
	// moveRules is the rule version that records a submission's Movable, and every move of a job.
	moveRules = 3
	// restartRules is the rule version that reserves the announcements of restarts for the nodes.
	restartRules = 3
)

// checkRules stops the replica if the cluster uses rules that it does not implement.
func (m *Machine) checkRules(cluster uint8) {
	if known := Rules + m.extraRules; cluster > known {
		panic(errs.E(errs.NotSupported, "update the cluster state", "",
			"the cluster uses rule version %d, but this release supports only versions up to %d; upgrade Unum on this node", cluster, known))
	}
}

// raiseRules raises the cluster's rule version to the highest that every full replica supports.
// It never lowers the version.
func (t *txn) raiseRules() {
	var declared []uint8
	for _, m := range t.members() {
		if m.Role == RoleStore && m.State.Belongs() {
			declared = append(declared, m.Rules)
		}
	}
	if len(declared) > 0 && slices.Min(declared) > t.count.Rules {
		t.count.Rules = slices.Min(declared)
		t.event(KindInfo, "", false)
	}
	t.indexVolumes()
}

// Version returns the cluster's version. A replica that lags may return an earlier one, but never a later one.
func (v View) Version() (_ clusterversion.Version, err error) {
	defer kv.Catch(&err)
	return clusterversion.Version(v.s.counters().Rules), nil
}
