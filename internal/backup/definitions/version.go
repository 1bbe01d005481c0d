package definitions

import (
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/member/signon"
	"github.com/unum-os/unum/internal/service/schedulestate"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// features returns the features that the document's content uses. Every feature that leaves a trace in a document
// belongs here, or an older cluster would restore the document without it.
func (d *Document) features() (used []clusterversion.Feature) {
	if slices.ContainsFunc(d.Launches, isMovableLaunch) || slices.ContainsFunc(d.Objects, allowsMoves) {
		used = append(used, clusterversion.MovableJobs)
	}
	if slices.ContainsFunc(d.Objects, func(o state.Object) bool { return o.Kind == state.SignOnObject && signon.UsesCodeFlow(o.Value) }) {
		used = append(used, clusterversion.CodeFlow)
	}
	if slices.ContainsFunc(d.Objects, sharesNetwork) {
		used = append(used, clusterversion.SharedNetworks)
	}
	if sharesWebPorts(d.Objects) {
		used = append(used, clusterversion.SharedWebPorts)
	}
	return used
}

// sharesNetwork reports whether an object is a service with a version that runs in the network of another.
func sharesNetwork(o state.Object) bool {
	if o.Kind != state.ServiceObject {
		return false
	}
	s, err := servicestate.Decode(o) // the restore reports a damaged one
	return err == nil && slices.ContainsFunc(s.Versions(), func(v *servicestate.Version) bool { return v.App.NetworkOf != "" })
}

// sharesWebPorts reports whether a service publishes port 80 or 443 while host names exist.
func sharesWebPorts(objects []state.Object) bool {
	var hosts, published bool
	for _, o := range objects {
		if o.Kind != state.ServiceObject {
			continue
		}
		if s, err := servicestate.Decode(o); err == nil { // the restore reports a damaged one
			hosts = hosts || len(s.Current.Hosts) > 0
			published = published || slices.ContainsFunc(s.Current.Ports, func(p servicestate.Port) bool {
				return !p.UDP && (p.Public == servicestate.HTTPPort || p.Public == servicestate.HTTPSPort)
			})
		}
	}
	return hosts && published
}

// isMovableLaunch reports whether an encoded launch specification uses --movable, with any value. The restore reports a damaged one.
func isMovableLaunch(encoded []byte) bool {
	var l proto.Launch
	return wire.Unmarshal(encoded, &l) == nil && l.Movable != 0
}

// allowsMoves reports whether an object has a partition or a scheduled job that is marked movable.
func allowsMoves(o state.Object) bool {
	switch o.Kind {
	case state.QueueSettingsObject:
		var s queuestate.Settings
		return wire.Unmarshal(o.Value, &s) == nil && slices.ContainsFunc(s.Partitions, func(p queuestate.Partition) bool { return p.Movable })
	case state.ScheduleObject:
		var s schedulestate.Schedule
		return wire.Unmarshal(o.Value, &s) == nil && s.Job != nil && isMovableLaunch(s.Job.Launch)
	}
	return false
}

// version records the cluster version that the finished document needs. Finalizing an upgrade does not raise that
// version by itself, so a backup remains a way back to the previous release.
func (e *exporter) version() error {
	cluster, err := e.View.Version()
	needed := min(cluster, clusterversion.Automatic)
	for _, f := range e.doc.features() {
		needed = max(needed, f.Since)
	}
	e.doc.Rules = uint8(needed)
	return err
}

// checkVersion refuses a cluster whose version lacks a feature that the document uses.
func (r *Restore) checkVersion() error {
	cluster, err := r.View.Version()
	if err != nil || cluster < clusterversion.Automatic { // a new cluster has yet to reach its version, and the first command waits for that
		return err
	}
	for _, f := range r.Doc.features() {
		if err := cluster.Require(f); err != nil {
			return errs.Wrap(err, "restore the backup's definitions", "")
		}
	}
	return nil
}
