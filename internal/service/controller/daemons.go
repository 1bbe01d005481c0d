package controller

import (
	"context"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// absence is the latest period in which the leader has seen a server node down, or not yet a member.
type absence struct {
	from, until clock.Instant
	ongoing     bool
}

// gone returns rollout.Daemon.Gone for a daemon that has run for some time. If its start has ended the absence, the
// outage began with the absence. A replica that started meanwhile has lost no connection to it.
func (a absence) gone(now clock.Instant, uptime time.Duration) time.Duration {
	if a.until != 0 && now.Sub(a.until) <= uptime+2*idleEvery { // rounds sample the absence
		return max(uptime, now.Sub(a.from))
	}
	return uptime
}

// trackAbsences updates term.absences.
func (l *term) trackAbsences() {
	was, now := l.absences, clock.Now()
	l.absences = map[ids.Node]absence{}
	for _, m := range l.cfg.Cluster.Members() {
		if m.Role != state.RoleStore || !m.State.Belongs() {
			continue
		}
		a, known := was[m.ID]
		if !known && was != nil {
			a.until = now
		}
		if a.ongoing = !l.cfg.Tracker.Alive(m.ID); a.ongoing {
			ago, never := l.cfg.Tracker.Silence(m.ID)
			if a.ongoing = !never || !l.cfg.RPC.Connected(m.ID); a.ongoing { // otherwise gossip has yet to find it
				a.from, a.until = now.Add(-ago), now
			}
		}
		l.absences[m.ID] = a
	}
}

// askDaemons returns rollout.Inputs.Daemons. It uses the nodes' status reports.
func (l *term) askDaemons(ctx context.Context) map[ids.Node]rollout.Daemon {
	ctx, cancel := context.WithTimeout(ctx, healthLimit)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	daemons := map[ids.Node]rollout.Daemon{}
	for n, a := range l.absences {
		wg.Go(func() {
			var d rollout.Daemon
			var report members.Report
			if a.ongoing {
				d = rollout.Daemon{Down: true, Gone: clock.Now().Sub(a.from)}
			} else if _, err := l.cfg.RPC.Call(ctx, n, members.MethodReport, nil, nil, &report); err == nil {
				uptime := time.Duration(report.UptimeNs)
				d = rollout.Daemon{Answers: true, Gone: a.gone(clock.Now(), uptime), Uptime: uptime, Wall: report.WallNs}
			}
			mu.Lock()
			defer mu.Unlock()
			daemons[n] = d
		})
	}
	wg.Wait()
	return daemons
}

// stoppedByUser reports whether a program has ended by one of the signals with which people stop programs. A shell
// or a container reports the signal in its exit code.
func stoppedByUser(j *jobstate.Job) bool {
	switch syscall.Signal(j.ExitCode() - jobapi.CodeSignal) {
	case syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGKILL, syscall.SIGTERM:
		return true
	}
	return false
}

// excuseEvent describes an exit that the cluster has caused. How the replica has ended is private.
func excuseEvent(s *servicestate.Service, e rollout.Excuse) events.Event {
	return events.Event{Kind: events.ReplicaFailed, Node: e.Node, Jobs: []ids.Job{e.Job}, Subject: s.Subject(), Owner: s.Owner,
		Text: "a replica failed " + e.Cause + "; it starts again", Private: "a replica " + e.Why}
}
