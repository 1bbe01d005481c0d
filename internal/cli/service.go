package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/member/config"
	"github.com/unum-os/unum/internal/node"
	"github.com/unum-os/unum/internal/sys/daemon"
)

// Exit codes of a daemon that systemd runs and must not restart; see packaging/unum.service.
const (
	codeTaken  = 4 // a daemon that was started otherwise runs already
	codeKept   = 5 // unum down --keep, or --all on another node
	codeTooOld = 6 // the data needs a conversion
)

// oneTime holds the flags of up -d that the unit must not repeat at later starts.
type oneTime struct {
	Without, Peer string
	Restored      bool `json:",omitempty"`
}

func oneTimePath() string { return filepath.Join(filepath.Dir(socket.DefaultPath), "start.json") }

// supervised reports whether systemd runs this process as a node's daemon.
func supervised() bool { return daemon.UnitOf(os.Getpid()) != "" }

// unitObstacle says why the package's unit cannot run this node; nil if it can.
func unitObstacle(ctx context.Context, c node.Config) error {
	if c.Socket != socket.DefaultPath {
		return errors.New("UNUM_SOCKET differs from the unit's socket")
	}
	for _, name := range []string{"UNUM_CORE", "UNUM_CLOCK_FILE"} {
		if os.Getenv(name) != "" {
			return errors.New(name + " is set")
		}
	}
	return daemon.UnitObstacle(ctx, c.Exe)
}

// savedUnit returns the unit's saved configuration if this start would replace it, else nil.
func savedUnit(ctx context.Context) (*daemon.Saved, error) {
	if !daemon.Configured() || unitObstacle(ctx, node.Config{Socket: socket.Path(), Exe: os.Getenv("UNUM_EXE")}) != nil {
		return nil, nil
	}
	return daemon.ReadSaved()
}

// inherit takes the saved settings if the command line gives none, so that down and up -d
// restart the same node.
func (s *starting) inherit(saved *daemon.Saved) error {
	if saved == nil || len(s.flags.Args()) > 0 || s.file != config.DefaultFile {
		return nil
	}
	var was starting
	var cmd cobra.Command
	nodeFlags(&cmd, &was)
	if err := cmd.ParseFlags(saved.Argv[2:]); err != nil {
		return errs.Wrap(err, "read the node's saved settings", saved.File)
	}
	s.file, s.flags, s.env = was.file, was.flags, saved.Env
	if s.log == defaultLog {
		s.log = was.log
	}
	return nil
}

// checkDir refuses a start in c.Dir that may displace the unit's node by accident: with a new
// cluster, or with an old copy. obstacle is the result of unitObstacle.
func checkDir(c node.Config, isNode bool, saved *daemon.Saved, obstacle error) error {
	var source string
	for _, v := range c.Settings {
		if v.Name == "dir" {
			source = v.Source
		}
	}
	typed := source == "flag"
	var edited *daemon.EditedError
	if errors.As(obstacle, &edited) && !typed && (!isNode || edited.MaySetDir()) {
		return errs.E(errs.Exists, "start a node", c.Dir, "%s has an edited command line, which may name another data directory", daemon.Service).
			WithRemedy("sudo systemctl start unum; or name the directory with --dir")
	}
	switch {
	case saved == nil || filepath.Clean(saved.Dir) == filepath.Clean(c.Dir):
		return nil
	case !isNode:
		return errs.E(errs.Exists, "make a new cluster", c.Dir, "%s runs the node in %s", daemon.Service, saved.Dir).
			WithRemedy("add --dir %s; or, to make a new cluster, first: sudo rm %s", saved.Dir, saved.File)
	case typed, source != "default" && !slices.Contains(saved.Argv, "--dir"): // the settings file has moved it
		return nil
	}
	return errs.E(errs.Exists, "start a node", c.Dir, "%s runs the node in %s", daemon.Service, saved.Dir).
		WithRemedy("add --dir %s; or, to switch to the other directory, --dir %s", saved.Dir, c.Dir)
}

// startUnit starts the node through systemd.
func (s *starting) startUnit(ctx context.Context, c node.Config, spec daemon.Spec) (pid int, err error) {
	if spec.Log, err = filepath.Abs(spec.Log); err != nil {
		return 0, err
	}
	spec.Argv = append(spec.Argv, "--log-file", spec.Log)
	spec.Env = s.env
	for _, name := range []string{"UNUM_CRIU", "UNUM_RUNC"} {
		if path, set := os.LookupEnv(name); set {
			spec.Env = append(spec.Env, name+"="+path)
		}
	}
	b, err := json.Marshal(oneTime{s.lost, s.peer, s.restored})
	if err == nil {
		err = os.WriteFile(oneTimePath(), b, 0o600)
	}
	if err != nil {
		return 0, err
	}
	if pid, err = daemon.StartUnit(ctx, spec, c.Dir); pid == 0 && err != nil && !errs.Has(err, errs.Timeout) {
		os.Remove(oneTimePath())
	}
	return pid, err
}

// takeOneTime consumes the flags that startUnit has left for this start.
func (s *starting) takeOneTime() error {
	b, err := os.ReadFile(oneTimePath())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var flags oneTime
	if err == nil {
		err = errors.Join(json.Unmarshal(b, &flags), os.Remove(oneTimePath()))
	}
	s.lost, s.peer, s.restored = flags.Without, flags.Peer, flags.Restored
	return errs.Wrap(err, "read the flags of this start", oneTimePath())
}

// runAsService runs up under systemd. With --log-file the log goes there as well as to the journal.
func (s *starting) runAsService(ctx context.Context, logFile bool) error {
	if pid, runs, err := daemon.Running(pidPath()); err == nil && runs {
		fmt.Fprintf(os.Stderr, "unum: the node is already running outside this unit: process %d\ntry: sudo unum down && sudo unum up -d\n", pid)
		return cmdenv.Code(codeTaken)
	}
	copied := io.Discard
	if logFile {
		f, _, err := daemon.OpenLog(s.log)
		if err == nil {
			copied, err = f, debug.SetCrashOutput(f, debug.CrashOptions{})
		}
		if err != nil { // a full /var/log must not keep the node down
			fmt.Fprintf(os.Stderr, "unum: %v\n", err)
		}
	}
	s.logTo = io.MultiWriter(os.Stderr, copied)
	var err error
	if daemon.UnitOf(os.Getpid()) == daemon.Service {
		err = s.takeOneTime()
	}
	if err == nil {
		err = s.up(ctx)
	}
	if err != nil {
		fmt.Fprintf(copied, "unum: %v\n", err)
	}
	if errors.Is(err, clusterversion.ErrTooOld) {
		fmt.Fprintf(os.Stderr, "unum: %v\n", err)
		return cmdenv.Code(codeTooOld)
	}
	return err
}
