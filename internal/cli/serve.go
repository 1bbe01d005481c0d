package cli

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/node"
	"github.com/unum-os/unum/internal/node/upgrade"
	"github.com/unum-os/unum/internal/sys/daemon"
	"github.com/unum-os/unum/internal/sys/ptrace"
	"github.com/unum-os/unum/internal/sys/signals"
)

// readyLimit is how long the supervisor waits for a node to become healthy. The machine's boot
// waits as long, and must finish although the other nodes are off.
const readyLimit = 30 * time.Second

// dumpLimit is how long a daemon that hands over waits for a dump to let go of CRIU.
const dumpLimit = 2 * time.Second

// relauncher restarts the daemon for unum upgrade roll.
type relauncher struct {
	log   *slog.Logger
	exe   string
	asked notify.Signal // for a daemon that systemd does not run
	begun atomic.Bool   // the daemon is ending for that reason
}

// ask begins the restart.
func (r *relauncher) ask() error {
	if unit := daemon.UnitOf(os.Getpid()); unit != "" {
		return daemon.RestartUnit(context.Background(), unit)
	}
	r.asked.Notify()
	return nil
}

// exec replaces this process with the installed program, if the daemon is ending for that reason and ctx has not ended
// since. The process keeps its number, terminal and log, so whoever has started it notices nothing.
func (r *relauncher) exec(ctx context.Context) {
	if !r.begun.Load() || ctx.Err() != nil {
		return
	}
	l := daemon.LaunchOf(os.Getpid())
	r.log.Error("cannot start the next daemon", "err", daemon.Exec(r.exe, upgrade.UpArguments(l.Args), l.Env))
	os.Exit(125)
}

// windDown waits until the daemon is told to end, and does with mount and jobs what the cause
// calls for. It ends the process if the next daemon takes both over. run is the node's context.
func windDown(ctx, run context.Context, n *node.Node, log *slog.Logger, replace <-chan os.Signal, next *relauncher) {
	exit := func(code int) {
		next.exec(ctx)
		os.Exit(code)
	}
	handOver := func(prepare func() error, code int) {
		if err := prepare(); err != nil {
			log.Warn("the next daemon cannot take over the mount", "err", err)
			return
		}
		n.HandOverConnections()
		log.Info("handed the mount and the jobs over to the next daemon")
		time.AfterFunc(dumpLimit, func() { exit(code) })
		ptrace.Pause()
		exit(code) // all locks go at once, and nothing is taken down
	}
	moveJobs := func(reason string) {
		if err := n.ShutDown(run, reason); err != nil {
			log.Warn("not all jobs have moved", "err", err)
		}
	}
	restart := func() {
		n.KeepClientCommands()
		handOver(n.HandOverForRestart, 0)
		moveJobs("the daemon of that node was restarted")
	}
	select {
	case <-replace:
		switch {
		case daemon.RestartPromised(pidPath()):
			restart()
		case supervised():
			handOver(n.HandOver, codeKept)
		default:
			handOver(n.HandOver, 0)
		}
		return
	case <-next.asked:
		next.begun.Store(true)
		restart()
		return
	case <-ctx.Done():
	}
	cause := daemon.Stopped
	if sig, _ := signals.Ended(ctx); sig == syscall.SIGTERM || sig == syscall.SIGHUP { // a login session gets both
		var err error
		if cause, err = daemon.WhyEnding(run); err != nil {
			log.Warn("cannot learn from systemd why the daemon is stopping; moving no jobs", "err", err)
		}
	}
	switch {
	case cause == daemon.ShutDown:
		moveJobs("that machine was shut down")
		n.KillJobs("the machine was shut down")
	case daemon.DrainRequested(pidPath()):
		moveJobs("the daemon of that node was stopped")
		n.KillJobs("the daemon was stopped by unum down --drain, or by the removal of the package")
	case cause == daemon.Restarted:
		restart()
	}
}

// serve runs the node in the foreground, and tells the supervisor, if there is
// one. A person reads news, if there is any, when the node is healthy.
func serve(ctx context.Context, c node.Config, super daemon.Notifier, news string) error {
	daemon.ReapInherited()
	if err := jobdir.RefuseOldShims(c.Dir); err != nil { // before the mount is taken over, so that the previous release can be put back
		c.DiskKey.Forget()
		return err
	}
	next := &relauncher{log: c.Log, exe: c.Exe, asked: notify.NewSignal()}
	c.JobsGroup, c.Restart = daemon.JobsGroup(ctx), next.ask
	n, err := node.Open(c)
	c.DiskKey.Forget()
	if err != nil {
		return err
	}
	clock.UseCluster(n.ClusterClock())
	tell := func(lines ...string) {
		if err := super.Tell(lines...); err != nil {
			c.Log.Warn("cannot notify the supervisor", "err", err)
		}
	}
	replace := make(chan os.Signal, 1)
	signal.Notify(replace, daemon.SignalHandOver)
	run, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	go func() {
		defer end()
		windDown(ctx, run, n, c.Log, replace, next)
		stopping, stopped := context.WithCancel(run)
		defer stopped()
		go func() { // a grace period may exceed the unit's TimeoutStopSec
			for clock.Sleep(stopping, time.Second) {
				tell(fmt.Sprint("EXTEND_TIMEOUT_USEC=", stopWait.Microseconds()))
			}
		}()
		n.StopReplicas()
	}()
	late := time.AfterFunc(readyLimit, func() { tell("READY=1") })
	defer late.Stop()
	leaveOut(ctx, c)
	protectMountPoint(c)
	done := make(chan error, 1)
	go func() { done <- n.Run(run) }()
	go func() {
		if waitHealthy(ctx, c.Socket, func(why string) { tell("STATUS=" + why) }) == nil {
			late.Stop()
			tell("READY=1", "STATUS=healthy")
			if news != "" {
				fmt.Println(news)
			}
			fmt.Println(otherPeople(ctx, c.Socket) + greeting(c))
		}
	}()
	stop := context.AfterFunc(ctx, func() { tell("STOPPING=1") })
	defer stop()
	if err = <-done; errors.Is(err, node.ErrLeft) {
		if err := fusefs.Unprotect(c.Mount); err != nil {
			c.Log.Warn("the mount point stays protected", "dir", c.Mount, "err", err)
		}
		return err
	}
	protectMountPoint(c) // an inherited mount may have been in the way at the start
	if err != nil {
		return err
	}
	if n.Halted() && supervised() {
		return cmdenv.Code(codeKept)
	}
	if !n.Halted() {
		next.exec(ctx) // after a stop without a hand-over
	}
	return unlessTerminated(context.Cause(ctx))
}

// protectMountPoint keeps programs from writing below the mount point while the shared file system is away.
func protectMountPoint(c node.Config) {
	if role, err := node.RoleIn(c); err != nil || role == state.RoleWitness || os.Geteuid() != 0 {
		return
	}
	if err := fusefs.Protect(c.Mount); err != nil {
		c.Log.Warn("programs can write into the mount point while the shared file system is not mounted", "dir", c.Mount, "err", err)
	}
}

// unlessTerminated returns nil for SIGTERM, with which a supervisor stops a node.
func unlessTerminated(err error) error {
	if errors.Is(err, signals.Signal(syscall.SIGTERM)) {
		return nil
	}
	return err
}

// founded is what a person reads when up has made a new cluster. Where there should have
// been a node, its disk is missing.
func founded(c node.Config) string {
	return fmt.Sprintf(`unum: created a new cluster with this machine as its only node; its data is in %s
  if this machine was already a node, its data disk is not mounted there: sudo unum down, mount the disk, sudo unum up -d
  to join another cluster instead: sudo unum down && sudo rm -r %[1]s, then sudo unum join -d ADDR TOKEN`, c.Dir)
}

// greeting is what a person reads when a node is healthy.
func greeting(c node.Config) string {
	switch role, _ := node.RoleIn(c); role { // a healthy node has one
	case state.RoleWitness:
		return "unum: this machine is a witness of its cluster"
	case state.RoleClient:
		return "unum: this machine is a client node of its cluster; to use the cluster, run `unum login`"
	}
	hides := ""
	if see := fusefs.Hidden(c.Mount); see != "" {
		hides = "; it hides local files in that directory; to see them, run: " + see
	}
	return fmt.Sprintf("unum: %s is mounted%s\nto add a machine, run `unum token` here, then run the printed command on that machine", c.Mount, hides)
}

// askHealthy returns nil when the daemon behind the socket is healthy.
func askHealthy(ctx context.Context, sock string) error {
	err := checkHealthy(ctx, sock)
	if errors.Is(err, socket.ErrNoDaemon) {
		return errors.New("the daemon is starting")
	}
	return err
}

// lookLimit bounds one question to a daemon that starts whether it is healthy.
const lookLimit = 2 * time.Second

// waitHealthy waits until the daemon is healthy, and tells each new reason why it
// is not.
func waitHealthy(ctx context.Context, sock string, tell func(why string)) error {
	last := ""
	for {
		cctx, cancel := context.WithTimeout(ctx, lookLimit)
		err := askHealthy(cctx, sock)
		cancel()
		if err == nil {
			return nil
		}
		if why, _, _ := strings.Cut(err.Error(), "\n"); why != last && ctx.Err() == nil {
			last = why
			tell(why)
		}
		if !clock.Sleep(ctx, 50*time.Millisecond) {
			return err
		}
	}
}
