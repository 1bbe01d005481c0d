package lab

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/slowdown"
)

// Up makes a lab and returns when every node is healthy. If it fails or ctx ends
// it removes what it made (unless cfg.Keep), and the error says why.
func Up(ctx context.Context, cfg Config) (*Lab, error) {
	if err := cfg.fill(); err != nil {
		return nil, err
	}
	if err := preflight(); err != nil {
		return nil, err
	}
	var err error
	if cfg.Roots, err = cfg.checkRoots(); err != nil {
		return nil, err
	}
	exists := func() error {
		return errs.E(errs.Exists, "lab up", cfg.Name, "a lab with this name already exists, possibly incomplete").
			WithRemedy("unum lab down --name %s, or choose another --name", cfg.Name)
	}
	if _, err := readPointer(cfg.Name); err == nil {
		return nil, exists()
	}
	ctx, cancel := context.WithTimeoutCause(ctx, cfg.Timeout,
		errs.E(errs.Timeout, "lab up", cfg.Name, "not healthy after %v", cfg.Timeout))
	defer cancel()
	unlock, err := lockDir(ctx, runDir(cfg.Name))
	if err != nil {
		return nil, err
	}
	defer unlock()
	if _, err := os.Stat(pointerPath(cfg.Name)); err == nil {
		return nil, exists()
	}
	l := &Lab{name: cfg.Name, dir: cfg.Dir, hooks: cfg.Hooks}
	if ents, err := os.ReadDir(cfg.Dir); err == nil && len(ents) > 0 {
		_ = unix.Rmdir(runDir(cfg.Name)) // made by the lock
		return nil, errs.E(errs.NotEmpty, "lab up", cfg.Dir, "the directory is not empty")
	}
	s, err := l.build(ctx, &cfg)
	if err == nil {
		return l, nil
	}
	if cause := context.Cause(ctx); cause != nil && ctx.Err() != nil && !errs.Has(err, errs.Timeout) {
		if errs.ClassOf(cause) == errs.Unknown {
			cause = errs.E(errs.Interrupted, "lab up", cfg.Name, "%w", cause)
		}
		err = fmt.Errorf("%w\n%v", cause, err)
	}
	if cfg.Keep {
		return nil, err
	}
	if derr := l.remove(s); derr != nil {
		err = fmt.Errorf("%w\nand cleaning up failed: %v", err, derr)
	}
	return nil, err
}

// reached is called at the stages of making; tests end the process there.
var reached = func(stage string) {}

// build makes everything. The state it returns, also with an error, may be nil.
func (l *Lab) build(ctx context.Context, cfg *Config) (*state, error) {
	say := sayTo(cfg.Progress, time.Now())
	ptr := pointer{Dir: cfg.Dir}
	reached("lock")
	if err := writeJSON(pointerPath(cfg.Name), ptr); err != nil {
		return nil, err
	}
	reached("pointer")
	err := mkdirs(cfg.Dir, func(made []string) error {
		ptr.MadeDir = made
		return writeJSON(pointerPath(cfg.Name), ptr)
	})
	if err != nil {
		return nil, err
	}
	subnet, err := freeSubnet(cfg.Name)
	if err != nil {
		return nil, err
	}
	self, err := identify(os.Getpid())
	if err != nil {
		return nil, errs.Wrap(err, "lab up", cfg.Name)
	}
	s := &state{
		Version: plainVersion, Name: cfg.Name, Dir: cfg.Dir, Creator: self, program: cfg.Program,
		DataDir: cfg.DataDir, Mount: cfg.Mount, DiskSize: cfg.DiskSize, ExtraDisks: cfg.ExtraDisks, KeyCommand: cfg.KeyCommand, Resources: cfg.Resources, Lend: cfg.Lend, WeakLink: cfg.WeakLink, Subnet: subnet, Loops: loopsBefore(cfg.Name),
		PrivateTmp: cfg.PrivateTmp,
	}
	if err := s.save(); err != nil {
		return s, err
	}
	reached("state")
	if err := os.Mkdir(filepath.Join(s.Dir, "logs"), 0o755); err != nil {
		return s, errs.Wrap(err, "lab up", s.Dir)
	}
	for _, p := range []string{s.DataDir, s.Mount} {
		if err := makeShared(ctx, p); err != nil {
			return s, err
		}
	}

	reached("directories")
	nodes := s.grow(cfg.kinds(), func(node string) string { return cfg.Roots[node] })
	for i := range cfg.Nodes * cfg.Sites {
		nodes[i].Site = i / cfg.Nodes
	}
	if err := s.power(ctx, nodes); err != nil {
		return s, err
	}
	say("%d nodes are powered on: network %s, disks of %d MiB", len(s.Nodes), s.Subnet, s.DiskSize>>20)
	reached("power")
	// One after the other, so that the cluster names them as the lab does.
	invited := map[int]Node{} // by site
	for _, n := range s.Nodes {
		info := s.info(n)
		if _, ok := invited[n.Site]; !ok && !info.First {
			guest := []Node{info}
			if err := l.invite(ctx, s, guest); err != nil {
				return s, err
			}
			invited[n.Site] = guest[0]
		}
		info.Peer, info.Token = invited[n.Site].Peer, invited[n.Site].Token
		if err := l.startDaemon(ctx, info); err != nil {
			return s, err
		}
		if err := l.waitHealthy(ctx, info); err != nil {
			return s, err
		}
		if info.First && cfg.Patience != 0 {
			if err := l.hooks.SetPatience(ctx, l, n.Name, cfg.Patience); err != nil {
				return s, errs.Wrap(err, "lab: set the patience on", n.Name)
			}
		}
		n.Fresh = false
		say("%s is healthy", n.Name)
	}
	reached("healthy")
	s.Complete = true
	return s, s.save()
}

// startDaemon starts the node's daemon; its output goes to the node's log.
func (l *Lab) startDaemon(ctx context.Context, n Node) error {
	log, err := os.OpenFile(l.LogPath(n.Name), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return errs.Wrap(err, "lab: start", n.Name)
	}
	defer log.Close()
	null, err := os.Open(os.DevNull)
	if err != nil {
		return errs.Wrap(err, "lab: start", n.Name)
	}
	defer null.Close()
	out := int(log.Fd())
	env := slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, ClockEnv+"=") })
	env = append(env, ClockEnv+"="+clockPath(l.dir, n.Name))
	if n.crowded { // otherwise each wake-up of a daemon starts a second thread, which looks for work in vain
		env = append(env, "GOMAXPROCS=1")
	}
	argv := l.hooks.Daemon(n)
	if n.Resources != "" {
		argv = append(argv, "--resources", n.Resources)
	}
	if n.Disks != "" {
		argv = append(argv, "--disks", n.Disks)
	}
	if n.Lend != "" {
		argv = append(argv, "--lend", n.Lend)
	}
	if n.WeakLink {
		argv = append(argv, "--weak-link", weakLink)
	}
	_, err = l.ask(ctx, n.Name, request{Op: "daemon", Argv: argv, Env: env, Dir: "/", Program: l.hooks.Program, Crowded: n.crowded}, []int{int(null.Fd()), out, out})
	reached("daemon")
	return err
}

// waitHealthy asks until the node is healthy, its daemon has ended, or ctx has.
func (l *Lab) waitHealthy(ctx context.Context, n Node) error {
	tick := time.NewTicker(healthPoll)
	defer tick.Stop()
	var last error
	for {
		a, err := l.ask(ctx, n.Name, request{Op: "status"}, nil)
		if ctx.Err() == nil {
			if err != nil {
				return err
			}
			if !a.Daemon.Running {
				return errs.E(errs.Unavailable, "lab: start", n.Name, "the daemon ended with code %d; the end of its log:\n%s", a.Daemon.Exit, l.logTail(n.Name))
			}
			if l.hooks.Healthy == nil {
				return nil
			}
			one, cancel := context.WithTimeout(ctx, slowdown.Timeout(askTime))
			err = l.hooks.Healthy(one, l, n)
			cancel()
			if err == nil {
				return nil
			}
			if ctx.Err() == nil {
				last = err
			}
		}
		select {
		case <-ctx.Done():
			c := errs.Interrupted
			if ctx.Err() == context.DeadlineExceeded {
				c = errs.Timeout
			}
			if last == nil {
				last = ctx.Err()
			}
			return errs.E(c, "lab: start", n.Name, "still not healthy: %v; the end of its log:\n%s", last, l.logTail(n.Name))
		case <-tick.C:
		}
	}
}

// logTail returns the last lines of node's log, for people.
func (l *Lab) logTail(node string) string {
	b, err := os.ReadFile(l.LogPath(node))
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimRight(string(b), "\n"), "\n")
	return "    " + strings.Join(lines[max(0, len(lines)-15):], "\n    ")
}

// Start powers nodes on, with the disks they had, and starts their daemons; in a
// node that has power but whose daemon ended, the daemon alone. It then waits
// until they are healthy, unless they cannot be: with a cut in force, or without
// power on most nodes of the lab, paused ones among them.
func (l *Lab) Start(ctx context.Context, nodes ...string) error {
	return l.start(ctx, nodes, true)
}

func (l *Lab) start(ctx context.Context, nodes []string, wait bool) error {
	ctx, cancel := context.WithTimeout(ctx, slowdown.Timeout(defaultTimeout))
	defer cancel()
	err := l.change(ctx, func(s *state) error {
		if err := s.whole("lab start"); err != nil {
			return err
		}
		hit, err := s.pick("lab start", nodes)
		if err != nil {
			return err
		}
		off := slices.DeleteFunc(hit, func(n *nodeState) bool { return n.On && n.Proc.alive() })
		for _, n := range off {
			if n.Root != "" {
				if _, err := checkRoot("lab start", n.Root, s.Dir); err != nil {
					return err
				}
			}
			if err := s.clear(n); err != nil { // one that died by itself may still be going
				return err
			}
			delete(s.Paused, n.Name)
		}
		if len(off) > 0 {
			if err := s.boot(ctx, off, nil); err != nil {
				return err
			}
		}
		wait = wait && s.canBeHealthy()
		return nil
	})
	if err != nil {
		return err
	}
	return l.join(ctx, nodes, wait, func(string, ...any) {})
}

// Restart kills the daemons of nodes, all at once, as a crash does, and
// starts the next ones, as a supervisor does: everything else on the nodes goes on. It
// then waits as Start does. progress, if not nil, has a line for each step, with the
// time since the daemons were killed.
func (l *Lab) Restart(ctx context.Context, progress io.Writer, nodes ...string) error {
	return l.restart(ctx, progress, nodes, "its daemon is dead", func(ctx context.Context, l *Lab, node string) error {
		return l.SignalDaemon(ctx, node, unix.SIGKILL)
	})
}

// RestartPlanned is Restart, but the daemons hand over to the next ones, as they do for systemctl restart.
func (l *Lab) RestartPlanned(ctx context.Context, progress io.Writer, nodes ...string) error {
	if l.hooks.HandOver == nil {
		return errs.E(errs.NotSupported, "lab restart", l.name, "this lab's daemons cannot hand over")
	}
	return l.restart(ctx, progress, nodes, "its daemon has ended", l.hooks.HandOver)
}

// restart ends the daemons of nodes with end, reports each with the words ended, and starts the next ones.
func (l *Lab) restart(ctx context.Context, progress io.Writer, nodes []string, ended string, end func(context.Context, *Lab, string) error) error {
	ctx, cancel := context.WithTimeout(ctx, slowdown.Timeout(defaultTimeout))
	defer cancel()
	if progress == nil {
		progress = io.Discard
	}
	var say func(string, ...any)
	var wait bool
	err := l.change(ctx, func(s *state) error {
		if err := s.whole("lab restart"); err != nil {
			return err
		}
		hit, err := s.pick("lab restart", nodes)
		if err != nil {
			return err
		}
		for _, n := range hit {
			if s.Paused[n.Name] == pausedNode {
				return errs.E(errs.Unavailable, "lab restart", n.Name, "the whole node is paused").WithRemedy("unum lab resume --name %s %s", s.Name, n.Name)
			}
			if runs, err := l.daemonRuns(ctx, n.Name); err != nil {
				return err
			} else if !runs {
				return errs.E(errs.Unavailable, "lab restart", n.Name, "no daemon runs there").WithRemedy("unum lab start --name %s %s", s.Name, n.Name)
			}
		}
		say = sayTo(progress, time.Now())
		for _, n := range hit {
			if err := end(ctx, l, n.Name); err != nil {
				return err
			}
			delete(s.Paused, n.Name)
		}
		for _, n := range hit {
			if err := l.waitNoDaemon(ctx, n.Name); err != nil {
				return err
			}
			say("%s: %s", n.Name, ended)
		}
		wait = s.canBeHealthy()
		return nil
	})
	if err != nil {
		return err
	}
	return l.join(ctx, nodes, wait, say)
}

// waitNoDaemon waits until node's daemon, which was told to end, has done so.
func (l *Lab) waitNoDaemon(ctx context.Context, node string) error {
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for {
		if runs, err := l.daemonRuns(ctx, node); err != nil || !runs {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return errs.E(errs.Timeout, "lab restart", node, "the daemon did not exit: %w", context.Cause(ctx))
		}
	}
}

func (l *Lab) daemonRuns(ctx context.Context, node string) (bool, error) {
	a, err := l.ask(ctx, node, request{Op: "status"}, nil)
	return err == nil && a.Daemon.Running, err
}

// canBeHealthy reports whether nodes that are started can become healthy: more
// than half of those that are the cluster go, or there is no cluster yet.
func (s *state) canBeHealthy() bool {
	going, all := 0, 0
	for _, n := range s.Nodes {
		if n.Kind == Client || n.Kind == Guest || n.Fresh {
			continue
		}
		all++
		if n.On && n.Proc.alive() && s.Paused[n.Name] == "" {
			going++
		}
	}
	return len(s.Cuts) == 0 && (2*going > all || all == 0)
}

// weakLink is that setting under Config.WeakLink. It is slower than any local network.
const weakLink = "30ms"
