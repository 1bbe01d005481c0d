package catalog

import (
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
)

// RollKey is the key of the cluster state that holds the lease of a running unum upgrade roll.
const RollKey = "settings/upgrade-roll"

// IntentName is the name of the only state.UpgradeObject.
const IntentName = "finalize"

// Intent is the value of that object. It records that an administrator has run unum upgrade finalize.
type Intent struct {
	Version clusterversion.Version `cbor:"1,keyasint"`
}

// ReadIntent returns the version that an administrator has asked for, or 0, and the object that says so.
func ReadIntent(v state.View) (clusterversion.Version, state.Object, error) {
	o, err := v.Object(state.UpgradeObject, IntentName)
	if err != nil && !errs.Has(err, errs.NotFound) {
		return 0, o, err
	}
	// The state machine cannot reserve this kind without a new version, so a client's user could create such an object.
	var intent Intent
	if err != nil || o.Owner != 0 || wire.Unmarshal(o.Value, &intent) != nil {
		return 0, o, nil
	}
	return intent.Version, o, nil
}

func readVersions(v state.View) (current, intended clusterversion.Version, err error) {
	if current, err = v.Version(); err == nil {
		intended, _, err = ReadIntent(v)
	}
	return current, intended, err
}

// Version returns the cluster's version, or an earlier one while this node lags. A node without the cluster state
// returns 0 until a storage node has answered.
func (cat *Catalog) Version() clusterversion.Version { return cat.now.Load().version }

// TargetVersion returns the version that every server node and witness must support. It exceeds Version while an
// upgrade is being finalized. This node's own data directory counts too, because the state of a new cluster starts
// at version 0.
func (cat *Catalog) TargetVersion() clusterversion.Version {
	c := cat.now.Load()
	return max(c.version, c.intended, cat.cfg.File.Info().ClusterVersion())
}
