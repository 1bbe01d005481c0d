package roll

import (
	"bytes"
	"context"
	"os/exec"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/node/upgrade"
)

// Process 1 of a job is its shim, which runs the same program as the daemon. The link to that program still names the
// file after an installation has replaced it.
const (
	runningProgram = "/proc/1/exe"
	findInstalled  = `program=$(readlink ` + runningProgram + `) || exit; program=${program% (deleted)}; `
)

// runJob runs a shell script as root's job on a node, and returns the output, also after an error.
func (m Machine) runJob(ctx context.Context, node uint64, script string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, upgrade.InspectLimit)
	defer cancel()
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, m.Exe, "run", "--on", ids.Node(node).String(), "--root", "here", "--no-tty", "--name", "unum-upgrade", "--", "sh", "-c", script)
	cmd.Dir, cmd.Stderr, cmd.WaitDelay = "/", &stderr, time.Second
	out, err := cmd.Output()
	if message, _, _ := strings.Cut(strings.TrimSpace(stderr.String()), "\n"); err != nil && message != "" {
		return out, errs.E(errs.Unavailable, "", "", "%.300s", strings.TrimPrefix(message, "unum: "))
	}
	return out, errs.Wrap(err, "run a job on", ids.Node(node).String())
}

// runLocalCommand runs unum upgrade local on a node, and decodes its answer. Release 0.4 lacks that command, so the
// job takes it from the running program if that is newer, and otherwise from the installed one.
func (m Machine) runLocalCommand(ctx context.Context, n *api.Member, answer proto.Message, flags ...string) error {
	program := findInstalled + `exec "$program"`
	if upgrade.ReleaseOf(n.Version) > clusterversion.Release04 {
		program = "exec " + runningProgram
	}
	out, err := m.runJob(ctx, n.Id, strings.Join(slices.Concat([]string{program, "upgrade", "local"}, flags), " "))
	if err != nil {
		return err
	}
	return protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(out, answer)
}

func (m Machine) inspectByJob(ctx context.Context, n *api.Member) (*api.DaemonInfo, error) {
	if upgrade.ReleaseOf(n.Version) <= clusterversion.Release04 {
		out, err := m.runJob(ctx, n.Id, findInstalled+`echo "$program"; exec "$program" version --json`)
		program, output, found := bytes.Cut(out, []byte("\n"))
		if !found {
			return nil, errs.E(errs.Unavailable, "", "", "no job runs there: %v", err)
		}
		info := &api.DaemonInfo{Running: n.Version, Program: api.Text(string(program)), LocalOnly: true}
		if err == nil {
			info.Installed, err = upgrade.ParseVersion(output)
		}
		if err != nil {
			err = errs.E(errs.NotExecutable, "", "", "the installed program %s does not run: %w", program, err)
		} else {
			err = upgrade.CheckVersions(n.Version, info.Installed, clusterversion.Release04)
		}
		if err != nil {
			info.Obstacle = api.Text(errs.Line(err))
		}
		if err != nil || upgrade.ReleaseOf(info.Installed) == clusterversion.Release04 {
			info.Current = info.Installed == n.Version
			return info, nil
		}
	}
	info := &api.DaemonInfo{}
	if err := m.runLocalCommand(ctx, n, info); err != nil {
		return nil, err
	}
	return info, nil
}

func (m Machine) restartByJob(ctx context.Context, n *api.Member, allowUnmount bool) (*api.RestartDaemonResponse, error) {
	flags := []string{"--restart"}
	if allowUnmount {
		flags = append(flags, "--allow-unmount")
	}
	r := &api.RestartDaemonResponse{}
	return r, m.runLocalCommand(ctx, n, r, flags...)
}
