package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cli/jobs"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/node"
	"github.com/unum-os/unum/internal/node/config"
	"github.com/unum-os/unum/internal/sys/daemon"
	"github.com/unum-os/unum/internal/sys/ptrace"
	"github.com/unum-os/unum/internal/sys/signals"
)

// defaultLog is where a node in the background logs.
const defaultLog = "/var/log/unum/unum.log"

// pidPath is the daemon's pid file, beside its socket.
func pidPath() string { return strings.TrimSuffix(socket.Path(), ".sock") + ".pid" }

// starting is what up and join are told: the settings, and how to run.
type starting struct {
	file   string
	flags  config.Flags
	detach bool
	log    string
	wait   config.Duration
	lost   string     // of up --without
	peer   string     // of up --peer
	role   state.Role // to become; 0: what the directory or the token says
	guest  bool       // of join --no-store
	env    []string   // inherited from the unit's last start
	logTo  io.Writer  // nil: standard error
}

// startWait is the default of --wait of up and join: longer than an election and
// a mount, shorter than a person's patience.
const startWait = time.Minute

// nodeFlags are the flags of up and join.
func nodeFlags(cmd *cobra.Command, s *starting) {
	fileFlag(cmd, &s.file)
	for _, f := range s.flags.List() {
		cmd.Flags().Var(f, f.Name(), f.Help())
	}
	s.wait = config.Duration(startWait)
	cmd.Flags().BoolVarP(&s.detach, "detach", "d", false, "run in the background; return when the node is healthy")
	cmd.Flags().StringVar(&s.log, "log-file", defaultLog, "with -d: where it logs")
	cmd.Flags().Var(&s.wait, "wait", "with -d: how long to wait until it is healthy")
}

func fileFlag(cmd *cobra.Command, file *string) {
	cmd.Flags().StringVar(file, "config", config.DefaultFile, "the file with the settings; \"\" for none")
	_ = cmd.MarkFlagFilename("config", "toml") // fails only if there is no such flag
}

// check says what this machine lacks to be a node that stores, before anything is
// made. The others need nothing but their directory.
func check(role state.Role) error {
	if role == state.RoleWitness || role == state.RoleClient {
		return nil
	}
	if os.Geteuid() != 0 {
		return errs.E(errs.Permission, "start a node", "", "root is needed, to mount the tree and to run commands as their users").WithRemedy("sudo unum %s", typed(os.Args[1:]))
	}
	f, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	if err != nil {
		return errs.E(errs.NotSupported, "start a node", "/dev/fuse", "%v", err).WithRemedy("modprobe fuse, or a kernel with FUSE")
	}
	if err := f.Close(); err != nil {
		return err
	}
	if err := tryJob(context.Background()); err != nil {
		return errs.E(errs.Permission, "start a node", "", "this root may neither mount nor make namespaces: %v", err).
			WithRemedy("in a container, run it with --privileged")
	}
	return nil
}

// typed is the line that was typed, with TOKEN where a token was: the light binary hands
// that on by standard input.
func typed(args []string) string {
	args = slices.Clone(args)
	if i := slices.Index(args, "-"); i >= 0 {
		args[i] = "TOKEN"
	}
	return strings.Join(args, " ")
}

// tryJob starts something as a job is started, which says more than a list of
// capabilities: what a job is started with, and the right to mount with it.
func tryJob(ctx context.Context) error {
	try := exec.CommandContext(ctx, os.Getenv("UNUM_EXE"), "run", "--help")
	try.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWIPC}
	return try.Run()
}

// load reads the settings and checks that this machine can be a node. Nothing is
// made yet.
func (s *starting) load() (node.Config, error) {
	if s.file != "" { // in the background the directory is another
		abs, err := filepath.Abs(s.file)
		if err != nil {
			return node.Config{}, err
		}
		s.file = abs
	}
	l, err := config.Load(s.file, &s.flags)
	if err != nil {
		return node.Config{}, err
	}
	var lost ids.Node
	if strings.Contains(s.lost, ",") {
		return node.Config{}, errs.E(errs.Invalid, "go on alone", "", "--without takes the other one of two nodes; the loss of several may lose writes and must be confirmed").
			WithRemedy("sudo unum recover %s", strings.ReplaceAll(s.lost, ",", " "))
	}
	if s.lost != "" {
		if lost, err = ids.ParseNode(s.lost); err != nil {
			return node.Config{}, err
		}
	}
	c := node.Config{Without: lost, Peer: s.peer, Role: s.role, Dir: l.Dir, Mount: l.Mount, Addr: l.Addr, Share: l.Share, Metrics: l.Metrics, Labels: l.Labels, JobOutput: int64(l.JobOutput),
		Settings: l.Values(), Build: version(), Socket: socket.Path(), Log: logger(l.Settings, s.logTo), ClockFile: os.Getenv("UNUM_CLOCK_FILE")}
	if c.Hostname, err = os.Hostname(); err != nil {
		return c, err
	}
	if c.Exe = os.Getenv("UNUM_EXE"); c.Exe == "" {
		return c, errs.E(errs.Invalid, "start a node", "", "UNUM_EXE is not set: the core is started by the unum binary")
	}
	role := s.role
	if is, err := node.RoleIn(c); err == nil { // else whoever reads the directory next says what is wrong
		role = is
	}
	return c, check(role)
}

func logger(s config.Settings, out io.Writer) *slog.Logger {
	if out == nil {
		out = os.Stderr
	}
	o := &slog.HandlerOptions{Level: s.LogLevel}
	if s.LogFormat == "json" {
		return slog.New(slog.NewJSONHandler(out, o))
	}
	return slog.New(slog.NewTextHandler(out, o))
}

// hold takes the pid file for what do does, and gives it back after.
func hold(do func() error) error {
	syscall.Umask(0o022) // whatever root's is: all users come through the directory of the socket
	pf, err := daemon.Lock(pidPath())
	if err != nil {
		return err
	}
	err = do()
	return errors.Join(err, pf.Release())
}

// readyLimit is how long the supervisor waits for a node to become healthy. The machine's boot
// waits as long, and must finish although the other nodes are off.
const readyLimit = 30 * time.Second

// dumpLimit is how long a daemon that hands over waits for a dump to let go of CRIU.
const dumpLimit = 2 * time.Second

// windDown waits until the daemon is told to end, and does with mount and jobs what the cause
// calls for. It ends the process if the next daemon takes both over. run is the node's context.
func windDown(ctx, run context.Context, n *node.Node, log *slog.Logger, replace, drain <-chan os.Signal) {
	handOver := func(code int) {
		if err := n.HandOver(); err != nil {
			log.Warn("the next daemon cannot take over the mount", "err", err)
			return
		}
		log.Info("the mount and the commands are left to the next daemon", "for", fusefs.KeepFor)
		time.AfterFunc(dumpLimit, func() { os.Exit(code) })
		ptrace.Pause()
		os.Exit(code) // all locks go at once, and nothing is taken down
	}
	moveJobs := func(reason string) {
		if err := n.ShutDown(run, reason); err != nil {
			log.Warn("not all jobs have moved", "err", err)
		}
	}
	select {
	case <-replace:
		if supervised() {
			handOver(codeKept)
		} else {
			handOver(0)
		}
		return
	case <-ctx.Done():
	}
	cause := daemon.Stopped
	if sig, _ := signals.Ended(ctx); sig == syscall.SIGTERM || sig == syscall.SIGHUP { // a login session gets both
		var err error
		if cause, err = daemon.WhyEnding(run); err != nil {
			log.Warn("systemd does not say why the daemon ends, so no job moves", "err", err)
		}
	}
	switch {
	case cause == daemon.ShutDown:
		moveJobs("that machine was shut down")
		n.KillJobs("the machine was shut down")
	case len(drain) > 0:
		moveJobs("the daemon of that node was stopped")
		n.KillJobs("the daemon was stopped by unum down --drain, or by the removal of the package")
	case cause == daemon.Restarted:
		handOver(0)
		moveJobs("the daemon of that node was restarted")
	}
}

// serve runs the node in the foreground, and tells the supervisor, if there is
// one. A person reads news, if there is any, when the node is healthy.
func serve(ctx context.Context, c node.Config, super daemon.Notifier, news string) error {
	c.JobsGroup = daemon.JobsGroup(ctx)
	n, err := node.Open(c)
	if err != nil {
		return err
	}
	tell := func(lines ...string) {
		if err := super.Tell(lines...); err != nil {
			c.Log.Warn("the supervisor was not told", "err", err)
		}
	}
	replace, drain := make(chan os.Signal, 1), make(chan os.Signal, 1)
	signal.Notify(replace, daemon.SignalHandOver)
	signal.Notify(drain, daemon.SignalDrain)
	run, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	go func() {
		defer end()
		windDown(ctx, run, n, c.Log, replace, drain)
	}()
	late := time.AfterFunc(readyLimit, func() { tell("READY=1") })
	defer late.Stop()
	leaveOut(ctx, c)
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
	if err = <-done; err != nil {
		return err
	}
	// A supervisor ends a node by SIGTERM, and that is no failure.
	if cause := context.Cause(ctx); !errors.Is(cause, signals.Signal(syscall.SIGTERM)) {
		return cause
	}
	return nil
}

// founded is what a person reads when up has made a new cluster. Where there should have
// been a node, its disk is missing.
func founded(c node.Config) string {
	return fmt.Sprintf(`unum: this machine was no node: it is a new cluster of its own now, in %s
  if it was a node, its disk is not mounted there: sudo unum down, mount it, sudo unum up -d
  if it is to join another cluster: sudo unum down && sudo rm -r %[1]s, then sudo unum join -d ADDR TOKEN`, c.Dir)
}

// greeting is what a person reads when a node is healthy.
func greeting(c node.Config) string {
	switch role, _ := node.RoleIn(c); role { // a healthy node has one
	case state.RoleWitness:
		return "unum: this machine is a witness of its cluster"
	case state.RoleClient:
		return "unum: this machine is a client node of its cluster; its users type `unum login`"
	}
	hides := ""
	if see := fusefs.Hidden(c.Mount); see != "" {
		hides = "; it hides files that this machine has there, which you see by: " + see
	}
	return fmt.Sprintf("unum: %s is mounted%s\nto add a machine, type `unum token` here and what it prints there", c.Mount, hides)
}

// askHealthy returns nil when the daemon behind the socket is healthy.
func askHealthy(ctx context.Context, sock string) error {
	err := jobs.Healthy(ctx, sock)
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
		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			return err
		}
	}
}

// background starts the node that is in c.Dir, or a new one: through systemd if it can, else as
// a process of its own.
func (s *starting) background(ctx context.Context, c node.Config) error {
	was, err := node.Exists(c.Dir)
	if err != nil {
		return err
	}
	spec := daemon.Spec{Argv: append([]string{c.Exe, "up", "--config", s.file}, s.flags.Args()...), Log: s.log, Wait: time.Duration(s.wait), Tell: os.Stderr,
		Healthy: func(ctx context.Context) error { return askHealthy(ctx, c.Socket) }}
	var pid int
	how := "unum: " + daemon.Service + " runs the node, and starts it at every boot"
	if why := unitObstacle(ctx, c); why == nil {
		pid, err = s.startUnit(ctx, c, spec)
	} else {
		how = fmt.Sprintf("unum: the node runs without systemd's unit, so nothing starts it after a reboot: %v", why)
		if s.lost != "" {
			spec.Argv = append(spec.Argv, "--without", s.lost)
		}
		if s.peer != "" {
			spec.Argv = append(spec.Argv, "--peer", s.peer)
		}
		spec.Env = os.Environ()
		pid, err = daemon.Start(ctx, spec)
	}
	if pid > 0 {
		fmt.Println(how)
	}
	if is, _ := node.Exists(c.Dir); is && !was { // also if it is not healthy: the next up finds a node
		fmt.Println(founded(c))
	}
	if errs.Has(err, errs.Timeout) {
		fmt.Fprintf(os.Stderr, "unum: %v\n", err)
		return coded(1)
	}
	if err != nil {
		if pid > 0 {
			fmt.Fprintf(os.Stderr, "unum: process %d goes on in the background\n", pid)
		}
		return err
	}
	fmt.Printf("%s\nprocess %d, log %s\n", otherPeople(ctx, c.Socket)+greeting(c), pid, s.log)
	return nil
}

// codeLeft is the exit code of up and join when this machine has left its cluster. The
// systemd unit does not start them again then.
const codeLeft = 3

// exitCodes is said of up and join.
const exitCodes = `
In the foreground it ends with code 0 after SIGTERM, 128+n after another signal,
and 3 when this machine has left its cluster. With -d: 0 when the node is healthy,
1 when it runs but is not healthy in time, 125 when it does not run.

Where the package is installed and systemd runs, -d starts and enables unum.service,
which then uses the same settings at every boot.`

// without is said of up.
const without = `
Of two nodes without a witness each has everything, but one alone must not
write: it cannot know that the other does not. If the other is lost for good,
--without says so: this node goes on alone, nothing is lost, and the other is
refused from then on. Bring it back as a new one: empty its directory, unum join.
If a larger cluster has lost its majority, use unum recover.
`

// peer is said of up.
const peer = `
Machines find each other when some have new addresses. When all have, --peer says
where one machine of the cluster is now; also while this node runs. Name the same
one on all others: pairs that name each other do not find the rest.
`

// meetLimit bounds the question to a running daemon whether it finds a node.
const meetLimit = 15 * time.Second

// meet tells the daemon that runs where another node is.
func meet(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, meetLimit)
	defer cancel()
	return jobs.Ask(ctx, socket.Path(), func(c *api.Client) error {
		r, err := c.Node.Meet(ctx, &api.MeetRequest{Addr: addr})
		if err == nil {
			fmt.Printf("unum: %v (%s) is at %s; unum status says how the cluster is\n", ids.Node(r.Node), r.Hostname, addr)
		}
		return err
	})
}

// up starts the node, and makes it first if there is none.
func (s *starting) up(ctx context.Context) error {
	if _, runs, err := daemon.Running(pidPath()); err != nil {
		return err
	} else if runs && s.peer != "" && s.lost == "" && len(s.flags.Args()) == 0 {
		return meet(ctx, s.peer)
	}
	var saved *daemon.Saved
	if s.detach {
		var err error
		if saved, err = savedUnit(ctx); err != nil {
			return err
		}
		if err := s.inherit(saved); err != nil {
			return err
		}
	}
	super := daemon.NewNotifier()
	c, err := s.load()
	if err != nil {
		return err
	}
	if s.detach {
		// A plain word rather than a log's; and systemd would start it again without these flags.
		if err := hold(func() error {
			is, err := isNode(c)
			if err != nil {
				return err
			}
			return checkDir(c, is, saved, unitObstacle(ctx, c))
		}); err != nil {
			return err
		}
		return s.background(ctx, c)
	}
	return hold(func() error {
		was, err := isNode(c)
		if err != nil {
			return err
		}
		if was {
			return serve(ctx, c, super, "")
		}
		if err := node.Found(c); err != nil {
			return err
		}
		return serve(ctx, c, super, founded(c))
	})
}

// isNode reports whether c.Dir holds a node, and refuses the flags that need one if it does not.
func isNode(c node.Config) (bool, error) {
	switch is, err := node.Exists(c.Dir); {
	case is || err != nil:
		return is, err
	case c.Peer != "":
		return false, errs.E(errs.NotFound, "look for the others", c.Dir, "there is no node here").WithRemedy("give its directory by --dir; unum join ADDR TOKEN joins a cluster")
	case c.Without != 0:
		return false, errs.E(errs.NotFound, "go on alone", c.Dir, "there is no node here").WithRemedy("give its directory by --dir; where there is none, unum up without --without makes a new cluster, unum join ADDR TOKEN joins one")
	}
	return false, nil
}

func upCommand() *cobra.Command {
	var s starting
	cmd := &cobra.Command{
		Use:     "up",
		Short:   "Start this machine as a node; the first time, as a cluster of one",
		Long:    "Start this machine as a node; the first time, as a cluster of one.\n" + without + peer + exitCodes,
		Example: "  unum up\n  unum up -d\n  unum up --without n2\n  unum up --peer 192.168.1.20\n  unum up --dir /srv/unum --labels place=attic,failure-domain=rack1",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !s.detach && supervised() {
				return s.runAsService(cmd.Context(), cmd.Flags().Changed("log-file"))
			}
			return s.up(cmd.Context())
		},
	}
	nodeFlags(cmd, &s)
	cmd.Flags().StringVar(&s.lost, "without", "", "the other one of two nodes, which is lost for good")
	cmd.Flags().StringVar(&s.peer, "peer", "", "HOST or HOST:PORT of one machine of the cluster, the same on all others, if they do not find each other")
	return cmd
}

// maxTokenInput bounds what is read as a token, in bytes: 90, and room for
// spaces and line breaks in it.
const maxTokenInput = 4096

func joinCommand() *cobra.Command {
	var client, guest bool
	cmd := joining(func(s *starting) {
		if s.guest = guest; client {
			s.role = state.RoleClient
		}
	})
	cmd.Use = "join ADDR TOKEN"
	cmd.Short = "Make this machine a node of the cluster of which ADDR is a node"
	cmd.Long = "Make this machine a node of the cluster of which ADDR is a node, and start it.\nTOKEN may be -, then it is read from standard input.\n" + exitCodes
	cmd.Example = "  sudo unum join -d alpha:7400 TOKEN\n  sudo unum join -d --no-store alpha:7400 TOKEN\n  sudo unum join -d --client alpha:7400 TOKEN\n  sudo unum token --quiet | ssh beta sudo unum join -d alpha:7400 -"
	cmd.Flags().BoolVar(&guest, "no-store", false, "as a guest: it has the files and runs commands, keeps no files for others, and may be switched off at any time, as a laptop is")
	cmd.Flags().BoolVar(&client, "client", false, "as a client node: it uses the cluster, stores nothing, and is trusted with nothing of others")
	cmd.MarkFlagsMutuallyExclusive("no-store", "client")
	return cmd
}

func witnessCommand() *cobra.Command {
	cmd := joining(func(s *starting) { s.role = state.RoleWitness })
	cmd.Use = "witness ADDR TOKEN"
	cmd.Short = "Make this machine the witness of two: a vote, so that any one of the three may die"
	cmd.Long = `Make this machine a witness in the cluster of which ADDR is a node, and start it.
A witness votes and keeps the latest of the logs (at most 1 GiB a group), no
files: where two nodes store, either of them, or the witness, may then die and
the rest goes on. It needs no FUSE, only a directory of its own and its port.
Where three or more nodes store it sits idle. Later starts are unum up.
TOKEN may be -, then it is read from standard input.
` + exitCodes
	cmd.Example = "  sudo unum witness -d alpha:7400 TOKEN\n  sudo unum witness -d --dir /srv/unum alpha:7400 TOKEN"
	return cmd
}

// joining is a verb that makes this machine a member and starts it.
func joining(as func(*starting)) *cobra.Command {
	var s starting
	var repair bool
	cmd := &cobra.Command{
		Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			super := daemon.NewNotifier()
			as(&s)
			c, err := s.load()
			if err != nil {
				return err
			}
			c.Repair = repair
			if s.guest {
				c.Labels = state.AsGuest(c.Labels)
			}
			token := args[1]
			if token == "-" {
				b, err := input(cmd.Context(), "token", maxTokenInput, true)
				if err != nil {
					return err
				}
				token = string(b)
			}
			if !repair {
				if err := elsewhere(cmd.Context(), c, token); err != nil {
					return err
				}
			}
			if s.detach {
				if err := hold(func() error { return join(cmd.Context(), c, args[0], token) }); err != nil {
					return err
				}
				err := s.background(cmd.Context(), c)
				if role, _ := node.RoleIn(c); err == nil && role == state.RoleStore && !s.guest {
					sayRoom(cmd.Context(), os.Stdout, c.Socket)
				}
				return err
			}
			return hold(func() error {
				if err := join(cmd.Context(), c, args[0], token); err != nil {
					return err
				}
				return serve(cmd.Context(), c, super, "")
			})
		},
	}
	nodeFlags(cmd, &s)
	cmd.Flags().BoolVar(&repair, "repair", false, "set a damaged node that is here aside first; its blocks are kept")
	return cmd
}

// elsewhere says what to do first if this machine runs as a node of another cluster than
// the token's: mostly one of its own, by an up that was one too many.
func elsewhere(ctx context.Context, c node.Config, token string) error {
	running, err := runningSettings(ctx)
	if err != nil || running == nil {
		return nil // whoever takes the pid file, or joins, says what is wrong
	}
	for _, v := range running {
		if v.Name == "dir" {
			c.Dir = v.Value
		}
	}
	if _, err := node.Joined(c, token); !errs.Has(err, errs.Exists) {
		return nil
	}
	st, err := getStatus(ctx)
	if err != nil {
		return err
	}
	no := func(why string, args ...any) *errs.Error { return errs.E(errs.Exists, "join", "", why, args...) }
	if len(st.Members) > 1 {
		return no("this machine is a node of another cluster, of %d", len(st.Members)).WithRemedy("sudo unum leave, then join again")
	}
	again := "sudo unum down && sudo rm -r " + c.Dir + ", then join again"
	files, err := os.ReadDir(st.Mount)
	if mounted := len(st.Members) == 1 && st.Members[0].Self.GetMounted(); err != nil || !mounted || len(files) > 0 {
		return no("this machine is a cluster of its own already, and all files in %s would be gone", st.Mount).
			WithRemedy("copy what you need of them elsewhere; then %s", again)
	}
	return no("this machine is a cluster of its own already; its tree is empty").WithRemedy("%s; files that are put there until then are gone", again)
}

const (
	// joinLimit is how long a machine that wants to join knocks: longer than an
	// election there, and than a start of the node it asks.
	joinLimit = 30 * time.Second
	// joinAgain is how long it waits between two attempts.
	joinAgain = 300 * time.Millisecond
	// joinQuiet is how long it does so without a word.
	joinQuiet = 2 * time.Second
)

// join is repeated while the other does not answer yet, and says so when
// that takes long.
func join(ctx context.Context, c node.Config, addr, token string) error {
	return knock(ctx, os.Stderr, joinLimit, joinQuiet, addr, func(ctx context.Context) error { return node.Join(ctx, c, addr, token) })
}

func knock(ctx context.Context, out io.Writer, limit, quiet time.Duration, addr string, try func(ctx context.Context) error) error {
	lctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	said := make(chan struct{})
	tell := time.AfterFunc(quiet, func() {
		defer close(said)
		fmt.Fprintf(out, "unum: waiting for %s, which does not answer yet (%v at most; Ctrl-C ends it) ...\n", addr, limit)
	})
	defer func() {
		if !tell.Stop() {
			<-said // nothing is written after it has returned
		}
	}()
	for {
		err := try(lctx)
		again := errs.Has(err, errs.Unavailable) || errs.Has(err, errs.NoQuorum) || errs.Has(err, errs.Timeout) // one attempt has a limit of its own
		if again && lctx.Err() == nil {
			select {
			case <-time.After(joinAgain):
				continue
			case <-lctx.Done():
			}
		}
		if ctx.Err() == nil && (errs.Has(err, errs.Unavailable) || errs.Has(err, errs.Timeout)) {
			return silent(err, addr)
		}
		return err
	}
}

// silent says what to look at when nobody has answered at addr.
func silent(err error, addr string) error {
	for e := err; e != nil; e = errors.Unwrap(e) {
		if has, is := e.(*errs.Error); is && has.Remedy != "" {
			return err
		}
	}
	port := "port 7400"
	if _, p, err := net.SplitHostPort(addr); err == nil {
		port = "port " + p
	}
	return (&errs.Error{Class: errs.ClassOf(err), Err: err}).
		WithRemedy("see that this is the address (unum token there prints it), that %s is open to this machine, and that unum status there says healthy", port)
}
