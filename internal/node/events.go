package node

import (
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/node/observer"
	"github.com/unum-os/unum/internal/service/alert"
	"github.com/unum-os/unum/internal/service/eventapi"
)

// eventParts tell people what has happened. Only storage nodes have them.
type eventParts struct {
	interruptions observer.Interruptions
	recorder      *events.Recorder
	observer      *observer.Observer
	alerts        *alert.Service
}

// openEvents builds them, after openFiles.
func (n *Node) openEvents(*cleanup) error {
	e, history := &n.events, events.NewLog(n.state)
	e.recorder = events.NewRecorder(events.RecorderConfig{
		Self: n.id, Log: n.part("events"), Clock: n.cfg.Clock, History: history, FS: n.cfg.FS, Path: n.cfg.dir().Join(datadir.FileEvents),
	})
	e.observer = observer.New(observer.Config{
		Self: n.id, Clock: n.cfg.Clock, RPC: n.ep, State: n.state, Catalog: n.catalog, Tracker: n.tracker, Blocks: n.fs.blocks,
		Lost: n.fs.lost, History: history, Recorder: e.recorder, Interruptions: &e.interruptions,
	})
	e.alerts = alert.New(alert.Config{
		Self: n.id, Cluster: n.file.Cluster, Log: n.part("alerts"), Clock: n.cfg.Clock, Key: n.fs.key, State: n.state, Callers: n.callers,
		History: history, Recorder: e.recorder, NodeName: n.catalog.Name, HasQuorum: e.observer.HasQuorum, LiveStores: n.tracker.LiveStores,
		FindUser: n.findRecipient, Notify: n.notifyOfAlert,
	})
	api.RegisterAlertsServer(n.calls, e.alerts)
	api.RegisterEventsServer(n.calls, &eventapi.Server{State: n.state, Callers: n.callers, Recorder: e.recorder, HasQuorum: e.observer.HasQuorum})
	if n.state.Group().Status().Term > 0 && !n.file.Info().Founding { // a node that has just joined knows no term
		e.recorder.Record(events.Event{Kind: events.NodeRestarted, Text: "the daemon of " + n.id.String() + " (" + n.cfg.Hostname + ") has started again"})
	}
	return nil
}
