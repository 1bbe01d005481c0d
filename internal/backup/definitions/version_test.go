package definitions

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/signon"
	"github.com/unum-os/unum/internal/service/schedulestate"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func unfinalized(t *testing.T) *rig {
	return newRigAt(t, clusterversion.Release04, "new", "bob:x:1000:\nana:x:1001:")
}

func TestFinalizedClusterRestoresOnUnfinalized(t *testing.T) {
	old, r := original(t), unfinalized(t)
	doc := old.export(&old.key)
	same(t, "versions of the cluster and the document", []any{must(old.view().Version()), doc.Rules}, []any{clusterversion.Newest, 2})
	must(r.restore(doc))
	checkRestored(t, r, doc)
}

func TestNewFeatureNeedsItsVersion(t *testing.T) {
	job := submission("job")
	job.Launch = wire.MustMarshal(proto.Launch{Movable: jobstate.MovableNo})
	for name, use := range map[string]func(*rig){
		"job": func(r *rig) { r.queue(queuestate.Command{Submit: job}) },
		"schedule": func(r *rig) {
			r.put(state.Object{Kind: state.ScheduleObject, Name: "0/s", Value: wire.MustMarshal(schedulestate.Schedule{When: "@daily", Job: job})})
		},
		"partition": func(r *rig) {
			r.put(state.Object{Kind: state.QueueSettingsObject, Name: state.QueueSettingsName,
				Value: wire.MustMarshal(queuestate.Settings{Partitions: []queuestate.Partition{{Name: "p", Movable: true}}})})
		},
	} {
		t.Run(name, func(t *testing.T) {
			old, r := newRig(t, "old", "ana:x:1000:"), unfinalized(t)
			old.addVolume("v")
			use(old)
			doc, before := old.export(nil), r.index
			same(t, "version", doc.Rules, 3)
			_, err := r.restore(doc)
			mentions(t, fmt.Sprint(err), clusterversion.MovableJobs.Description, "unum upgrade finalize")
			same(t, "check", r.phase(doc).Check(t.Context()), err)
			same(t, "commands before the refusal", r.index-before, 0)

			r = fresh(t)
			must(r.restore(doc))
			same(t, "restored features", r.export(nil).features(), doc.features())
		})
	}
}

// A backup that release 0.4 takes during a roll has the roll's lease, which would block a roll of the new cluster.
func TestLeaseOfRollIsNotRestored(t *testing.T) {
	old, r := original(t), fresh(t)
	doc := old.export(&old.key)
	doc.Keys = append(doc.Keys, state.Put{Key: catalog.RollKey, Value: []byte("{}")})
	must(r.restore(doc))
	checkRestored(t, r, doc)
}

func TestSharedWebPortsNeedTheirVersion(t *testing.T) {
	site := &servicestate.Service{Name: "site", Current: servicestate.Version{Hosts: []servicestate.Host{{Name: "a.test"}}}}
	front := &servicestate.Service{Name: "front", Current: servicestate.Version{Ports: []servicestate.Port{{Public: 443}}}}
	same(t, "features of either alone", len((&Document{Objects: []state.Object{site.Object()}}).features())+len((&Document{Objects: []state.Object{front.Object()}}).features()), 0)
	same(t, "features of both", (&Document{Objects: []state.Object{site.Object(), front.Object()}}).features(), []clusterversion.Feature{clusterversion.SharedWebPorts})
}

func TestCodeFlowNeedsItsVersion(t *testing.T) {
	old := newRig(t, "old", "ana:x:1000:")
	const codeFlowField = 6 // of the settings of package signon
	old.put(state.Object{Kind: state.SignOnObject, Name: "sign-on", Value: signon.Seal(old.key, wire.MustMarshal(map[int]bool{codeFlowField: true}))})
	_, err := unfinalized(t).restore(old.export(&old.key))
	mentions(t, fmt.Sprint(err), clusterversion.CodeFlow.Description, "unum upgrade finalize")
}
