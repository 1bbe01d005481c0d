package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/member/config"
	"github.com/unum-os/unum/internal/member/diskkey"
	"github.com/unum-os/unum/internal/node"
	"github.com/unum-os/unum/internal/node/roll"
	"github.com/unum-os/unum/internal/sys/daemon"
	"github.com/unum-os/unum/internal/sys/kernel"
)

// defaultLog is where a node in the background logs.
const defaultLog = "/var/log/unum/unum.log"

// pidPath is the daemon's pid file, beside its socket.
func pidPath() string { return strings.TrimSuffix(socket.Path(), ".sock") + ".pid" }

// thisMachine says where the daemon is.
func thisMachine() roll.Machine { return roll.Machine{Socket: socket.Path(), PidFile: pidPath()} }

// starting is what up and join are told: the settings, and how to run.
type starting struct {
	file     string
	flags    config.Flags
	detach   bool
	log      string
	wait     units.Duration
	lost     string     // of up --without
	peer     string     // of up --peer
	restored bool       // of up --restored
	role     state.Role // to become; 0: what the directory or the token says
	guest    bool       // of join --no-store
	env      []string   // inherited from the unit's last start
	logTo    io.Writer  // nil: standard error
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
	s.wait = units.Duration(startWait)
	cmd.Flags().BoolVarP(&s.detach, "detach", "d", false, "run in the background; return when the node is healthy")
	cmd.Flags().StringVar(&s.log, "log-file", defaultLog, "with -d: the log file")
	cmd.Flags().Var(&s.wait, "wait", "with -d: how long to wait until the node is healthy")
}

func fileFlag(cmd *cobra.Command, file *string) {
	cmd.Flags().StringVar(file, "config", config.DefaultFile, "the settings file; \"\" for none")
	_ = cmd.MarkFlagFilename("config", "toml") // fails only if there is no such flag
}

// check says what this machine lacks to be a node that stores, before anything is
// made. The others need nothing but their directory and a supported kernel.
func check(role state.Role) error {
	if err := kernel.CheckRelease(kernel.Release()); err != nil {
		return err
	}
	if role == state.RoleWitness || role == state.RoleClient {
		return nil
	}
	if os.Geteuid() != 0 {
		return errs.E(errs.Permission, "start a node", "", "root is needed to mount the shared file system and to run commands as their users").WithRemedy("sudo unum %s", cmdenv.Typed(os.Args[1:]))
	}
	f, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	if err != nil {
		return errs.E(errs.NotSupported, "start a node", "/dev/fuse", "%v", err).WithRemedy("modprobe fuse, or use a kernel with FUSE")
	}
	if err := f.Close(); err != nil {
		return err
	}
	if err := tryJob(context.Background()); err != nil {
		return errs.E(errs.Permission, "start a node", "", "this root may neither mount nor create namespaces: %v", err).
			WithRemedy("in a container, run it with --privileged")
	}
	return nil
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
		return node.Config{}, errs.E(errs.Invalid, "continue without a node", "", "--without is for the other node of a two-node cluster; the loss of several may lose writes and must be confirmed").
			WithRemedy("sudo unum recover %s", strings.ReplaceAll(s.lost, ",", " "))
	}
	if s.lost != "" {
		if lost, err = ids.ParseNode(s.lost); err != nil {
			return node.Config{}, err
		}
	}
	c := node.Config{Without: lost, Restored: s.restored, Peer: s.peer, Role: s.role, Dir: l.Dir, Mount: l.Mount, Addr: l.Addr, Share: l.Share, Metrics: l.Metrics, Labels: l.Labels, JobOutput: int64(l.JobOutput),
		CacheSize: int64(l.CacheSize), WeakLink: l.WeakLink, ConsoleAddr: l.ConsoleAddr, Gateways: l.Gateways, Names: l.Names, Disks: l.Disks,
		JobSubnet: l.JobSubnet, Resources: l.Resources, MailCommand: l.MailCommand, Lend: l.Lend, Power: l.Power, Settings: l.Values(), Build: version(), Socket: socket.Path(), Log: logger(l.Settings, s.logTo), ClockFile: os.Getenv("UNUM_CLOCK_FILE")}
	if c.Hostname, err = os.Hostname(); err != nil {
		return c, err
	}
	if c.Exe = os.Getenv("UNUM_EXE"); c.Exe == "" {
		return c, errs.E(errs.Invalid, "start a node", "", "UNUM_EXE is not set: the core must be started by the unum program")
	}
	c.DiskKey = &diskkey.Node{Command: diskkey.Command(l.KeyCommand), Dir: l.Dir, Log: c.Log}
	if awaitsKey(c) { // its role is not known yet
		return c, nil
	}
	return c, s.checkMachine(c)
}

// checkMachine checks that this machine can run the node in c.Dir, or the new one.
func (s *starting) checkMachine(c node.Config) error {
	role := s.role
	if is, err := node.RoleIn(c); err == nil { // else whoever reads the directory next says what is wrong
		role = is
	}
	return check(role)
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

// background starts the node that is in c.Dir, or a new one: through systemd if it can, else as
// a process of its own.
func (s *starting) background(ctx context.Context, c node.Config) error {
	was, err := isNode(c)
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
		if s.restored {
			spec.Argv = append(spec.Argv, "--restored")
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
		return cmdenv.Code(1)
	}
	if err != nil {
		if pid > 0 {
			fmt.Fprintf(os.Stderr, "unum: process %d continues in the background\n", pid)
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
Exit code in the foreground: 0 after SIGTERM, 128+n after another signal n, 3 if this
machine has left its cluster. With -d: 0 if the node is healthy, 1 if it runs but does
not become healthy in time, 125 if it does not run.

If the package is installed and systemd is running, -d starts and enables unum.service,
which then uses the same settings at every boot.`
