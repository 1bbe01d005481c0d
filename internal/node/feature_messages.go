package node

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/passwd"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/gateway/messages"
	"github.com/unum-os/unum/internal/node/observer"
	"github.com/unum-os/unum/internal/service/alert"
	"github.com/unum-os/unum/internal/service/eventapi"
	"github.com/unum-os/unum/internal/service/notice"
	"github.com/unum-os/unum/internal/sys/ttys"
)

// openMessages builds the service of groups and ports.
func openMessages(s *serverParts) (feature, error) {
	s.provided.messages = messages.New(messages.Config{
		Self: s.id, Mount: s.cfg.Mount, Secret: s.keys().Secret, Shared: s.mount.shared, Files: s.fs.direct.Over(s.fs.rollback), Direct: s.fs.direct, Client: s.fs.tree,
		Allows:  s.dataPolicy().CheckCaller,
		Leaders: s.replicas, Dial: s.ep.Dial, LocalUID: func(uid uint32) uint32 { return s.fs.accounts.LocalID(idmap.User, uid) },
	})
	s.ep.HandleStream(messages.Stream, s.provided.messages.Serve)
	api.RegisterMessagesServer(s.calls, s.provided.messages)
	return feature{stage: beforeJobs, parts: []part{{"messages", s.provided.messages.Run}}}, nil
}

// openNotices builds the service that stores notices to users.
func openNotices(s *serverParts) (feature, error) {
	s.provided.notices = notice.New(notice.Config{
		Self: s.id, Log: s.log("notices"), Mount: s.cfg.Mount, Clock: s.cfg.Clock, State: s.state, Files: s.fs.direct,
		AsRoot:   func(ctx context.Context) context.Context { return s.provided.messages.As(ctx, socket.Cred{}) },
		FindUser: recipientFinder(s), UserName: s.provided.shares.UserName,
		Hostname: s.hostname,
	})
	api.RegisterNoticesServer(s.calls, s.provided.notices)
	return feature{}, nil
}

// recipientFinder returns a function that finds the cluster UID of a user, whose account may be only on another node.
func recipientFinder(s *serverParts) func(ctx context.Context, name string) (uint32, error) {
	return func(ctx context.Context, name string) (uint32, error) {
		c, err := s.provided.shares.FindUser(ctx, name)
		if !errs.Has(err, errs.NotFound) {
			return c.UID, errs.Wrap(err, "find user", name)
		}
		for _, claim := range s.fs.people.Roll().Table[idmap.User] {
			if claim.Name == name && !claim.Also {
				return claim.Number, nil
			}
		}
		return 0, errs.Wrap(err, "find user", fmt.Sprintf("%.64q", name))
	}
}

// notifyOfJob is for the queue, which is built before the service. It gives up a notice to a user who has too many, so
// that those do not fill the outbox for everybody's mail.
func (p *provided) notifyOfJob(ctx context.Context, uid uint32, key, text string) error {
	if err := p.notices.Post(ctx, "queue", uid, key, text); !errors.Is(err, notice.ErrFull) {
		return err
	}
	return errs.E(errs.Invalid, "", "", "user %d has too many unread notices", uid)
}

// newTerminals builds the part that shows notices, on server and client nodes.
func (m *memberParts) newTerminals() *notice.Terminals {
	logins := ttys.Registry{Run: "/run", UID: func(name string) (uint32, error) {
		a, err := passwd.ByName(name)
		var uid uint32
		if err == nil {
			_, err = fmt.Sscan(a.Uid, &uid)
		}
		return uid, err
	}}
	return notice.NewTerminals(m.log("notices"), logins, func(uid uint32) (*api.Client, error) {
		return api.Over(func(ctx context.Context) (net.Conn, error) { return m.ctl.Pipe(ctx, socket.Cred{UID: uid}) })
	})
}

// openAlerts builds the parts that turn what the node sees into events, and events into alerts.
func openAlerts(s *serverParts) (feature, error) {
	e := &s.events
	watcher := observer.New(observer.Config{
		Self: s.id, Clock: s.cfg.Clock, RPC: s.ep, State: s.state, Catalog: s.catalog, Tracker: s.tracker, Repair: s.store.blocks.Repair,
		Lost: s.store.lost, History: e.history, Recorder: e.recorder, Interruptions: &e.interruptions,
	})
	alerts := alert.New(alert.Config{
		Self: s.id, Cluster: s.file.Cluster, Log: s.log("alerts"), Clock: s.cfg.Clock, Key: s.key, State: s.state, Callers: s.callers,
		History: e.history, Recorder: e.recorder, NodeName: s.catalog.Name, HasQuorum: watcher.HasQuorum, LiveStores: s.tracker.LiveStores,
		FindUser: recipientFinder(s), Notify: func(ctx context.Context, uid uint32, key, text string) error {
			return s.provided.notices.Post(ctx, "alerts", uid, key, text)
		},
	})
	api.RegisterAlertsServer(s.calls, alerts)
	api.RegisterEventsServer(s.calls, &eventapi.Server{State: s.state, Callers: s.callers, Recorder: e.recorder, HasQuorum: watcher.HasQuorum})
	return feature{parts: []part{{"observer", watcher.Run}, {"alerts", alerts.Run}}}, nil
}
