package roll

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sys/daemon"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

var errNotStarted = errors.New("the new daemon did not start")

// step is the restart of one node.
type step struct {
	*roller
	node   Node
	prefix string // of its progress lines
}

// run restarts the daemon, and waits until the cluster is as healthy as before.
func (s *step) run(ctx context.Context) error {
	if err := s.holdLock(ctx); err != nil {
		return err
	}
	id := s.node.Member.Id
	// The inspection of many nodes, may have taken long.
	st, err := s.awaitFit(ctx, passingLimit, s.prefix, []uint64{id}, func(st *api.StatusResponse) error { return checkConditions(st.Conditions) })
	if err != nil {
		return errs.Wrap(err, "its daemon was not restarted", "")
	}
	old := member(st, id)
	if old == nil {
		return errs.E(errs.NotFound, "", "", "the node is no longer a member")
	}
	began, log := time.Now(), s.watchLog()
	s.say("%srestarting from %s into %s", s.prefix, s.node.Info.Running, s.node.Info.Installed)
	if err := s.restartDaemon(ctx, old, log); err != nil {
		return err
	}
	if _, err := s.awaitFit(ctx, s.Timeout, s.prefix, []uint64{id}, func(st *api.StatusResponse) error { return s.checkRecovered(ctx, st) }); err != nil {
		return s.failure(ctx, fmt.Sprintf("its daemon was restarted, but the cluster is not as healthy as before: %s", errs.Line(err)), log)
	}
	s.say("%shealthy after %v", s.prefix, time.Since(began).Round(100*time.Millisecond))
	return nil
}

// restartDaemon returns nil when another daemon answers in place of old, which has just reported.
func (s *step) restartDaemon(ctx context.Context, old *api.Member, log func() string) error {
	reported := time.Now()
	process := 0 // of a local daemon that replaces itself
	if old.Id == s.self && s.node.Info.Unit == "" {
		process, _, _ = daemon.Running(s.PidFile)
	}
	asking, cancel := context.WithTimeout(ctx, s.Wait)
	r, askErr := s.restart(asking, old.Id) // the answer can be lost with the daemon
	cancel()
	if refusal := r.GetRefusal(); refusal != "" {
		return errs.E(errs.Unavailable, "its daemon was not restarted", "", "%s", refusal)
	}
	unchanged := false
	err := s.await(ctx, s.Wait, s.prefix, func() error {
		asked := time.Now()
		st, err := s.status(ctx)
		var m *api.Member
		if err == nil {
			m = member(st, old.Id)
		}
		switch unchanged = m.GetSelf() != nil && !isRestarted(old, m, asked.Sub(reported)); {
		case unchanged:
			return errors.New("the old daemon still runs")
		case m.GetSelf() != nil:
			return nil
		case process != 0 && procinfo.StatOf(process).State == 0:
			return hopelessError{errNotStarted}
		}
		return errors.New("the new daemon does not answer")
	})
	switch {
	case err == nil:
		return nil
	case unchanged && askErr != nil && ctx.Err() == nil:
		return errs.Wrap(askErr, "its daemon was not restarted", "")
	case errors.Is(err, errNotStarted):
		return s.failure(ctx, err.Error(), log)
	}
	return s.failure(ctx, fmt.Sprintf("%v after %v", err, s.Wait), log)
}

// isRestarted reports whether two reports of a node, made at least elapsed apart, come from different daemons. The
// first daemon had run for minUptime, of which half is left as a margin for clocks that differ in speed.
func isRestarted(first, second *api.Member, elapsed time.Duration) bool {
	return second.Self.Uptime.AsDuration() < first.Self.Uptime.AsDuration()+elapsed-minUptime/2
}

// checkRecovered returns an error unless the node runs its installed program, and has no new problem.
func (s *step) checkRecovered(ctx context.Context, st *api.StatusResponse) error {
	if err := checkNewConditions(st.Conditions, s.before); err != nil {
		return err
	}
	m := member(st, s.node.Member.Id)
	if m == nil {
		return hopelessError{errors.New("the node is no longer a member")}
	}
	if m.Version != s.node.Info.Installed {
		return hopelessError{fmt.Errorf("the node runs version %s instead of %s", m.Version, s.node.Info.Installed)}
	}
	info, err := s.inspect(ctx, m.Id)
	if err != nil {
		return err
	}
	return checkNewConditions(info.GetConditions(), s.before)
}

// watchLog returns a function that tells what the daemon has logged from now on, or else where to find that.
func (s *step) watchLog() func() string {
	info := s.node.Info
	where := "its log may show the cause"
	if info.Unit != "" {
		where = "journalctl -u " + info.Unit + " on that machine may show the cause"
	} else if info.LogFile != "" {
		where = info.LogFile + " on that machine may show the cause"
	}
	fi, err := os.Stat(info.LogFile)
	return func() string {
		if s.node.Member.Id == s.self && err == nil {
			if lines := daemon.LogTail(info.LogFile, fi.Size()); lines != "" {
				return lines
			}
		}
		return "\n" + where
	}
}

// failure is the error of a restart that has left the node down or unhealthy.
func (s *step) failure(ctx context.Context, what string, log func() string) error {
	if ctx.Err() != nil {
		s.say("%sinterrupted; the restart continues, and the roll can be repeated", s.prefix)
		return context.Cause(ctx)
	}
	return errs.E(errs.Unavailable, "", "", "%s%s", what, log()).WithRemedy("repeat the roll if the node recovers; %s", wayBack(s.node))
}
