package catalog

import (
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

const (
	// MaintenancePrefix begins the keys that mark nodes as in maintenance. The value is the mark's expiry, in RFC 3339.
	MaintenancePrefix = "settings/maintenance/"
	// MaxMaintenance bounds a mark, so that a forgotten one does not suspend repair for good.
	MaxMaintenance = 7 * 24 * time.Hour
	// defaultRepairDelay is how long repair waits for a node while its data is safe. A server reboots in less.
	defaultRepairDelay = 10 * time.Minute
	// maintenancePage is how many marks are read at a time.
	maintenancePage = 1000
)

// MaintenanceKey returns the key that marks a node as in maintenance.
func MaintenanceKey(p ids.Node) string { return MaintenancePrefix + p.String() }

// Maintenance returns when a node's maintenance ends, or the zero time if it has none at now.
func (cat *Catalog) Maintenance(p ids.Node, now time.Time) time.Time {
	if end := time.Unix(cat.now.Load().maintenance[p], 0); end.After(now) {
		return end
	}
	return time.Time{}
}

// RepairDelay returns how long an unresponsive node keeps its data while that would survive another loss. It is the
// patience, if that has been set.
func (cat *Catalog) RepairDelay() time.Duration {
	return cat.now.Load().patience.Or(defaultRepairDelay)
}

// readMaintenance returns the expiry of each mark, in Unix seconds. It ignores invalid keys and values.
func readMaintenance(v state.View) (ends map[ids.Node]int64, err error) {
	ends = map[ids.Node]int64{}
	for from, more := "", true; more; {
		var keys []state.Key
		if keys, more, err = v.List(MaintenancePrefix, from, maintenancePage); err != nil {
			return nil, err
		}
		for _, k := range keys {
			from = k.Key
			p, err := ids.ParseNode(strings.TrimPrefix(k.Key, MaintenancePrefix))
			if err != nil || k.Key != MaintenanceKey(p) {
				continue
			}
			if end, err := time.Parse(time.RFC3339, strings.TrimSpace(string(k.Value))); err == nil {
				ends[p] = end.Unix()
			}
		}
	}
	return ends, nil
}
