package upgrade

import (
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sys/daemon"
)

// probeLimit bounds one trial run of the installed program.
const probeLimit = 30 * time.Second

// probe runs the installed program with arguments that change nothing, and returns its output.
func probe(ctx context.Context, program, dir string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, probeLimit)
	defer cancel()
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Stderr, cmd.WaitDelay = dir, &stderr, time.Second
	out, err := cmd.Output()
	if err == nil {
		return out, nil
	}
	if ctx.Err() != nil {
		return nil, errs.E(errs.Timeout, "", "", "it has not answered within %v", probeLimit)
	}
	if message, _, _ := strings.Cut(strings.TrimSpace(stderr.String()), "\n"); message != "" {
		return nil, errs.E(errs.NotExecutable, "", "", "%.300s", strings.TrimPrefix(message, "unum: "))
	}
	return nil, errs.E(errs.NotExecutable, "", "", "%v", err)
}

// installedVersion asks a program for its version.
func installedVersion(ctx context.Context, program string) (string, error) {
	out, err := probe(ctx, program, "/", "version", "--json")
	version := ""
	if err == nil {
		version, err = ParseVersion(out)
	}
	if err != nil {
		return "", errs.E(errs.ClassOf(err), "", "", "the installed program %s does not run: %w", program, err)
	}
	return version, nil
}

// ParseVersion reads the output of unum version --json.
func ParseVersion(out []byte) (string, error) {
	var v struct{ Version string }
	if json.Unmarshal(out, &v) != nil || v.Version == "" {
		return "", errs.E(errs.NotExecutable, "", "", "it does not print a version")
	}
	return v.Version, nil
}

// checkSettings returns an error if the program would refuse the daemon's flags or its settings file.
func checkSettings(ctx context.Context, program string, l daemon.Launch) error {
	if l.Args == nil {
		return nil
	}
	args := UpArguments(l.Args)
	_, err := probe(ctx, program, l.Dir, append(args, "--help")...)
	if err == nil {
		check := []string{"config"}
		if file, given := flagValue(args, "--config"); given {
			check = append(check, "--config", file)
		}
		_, err = probe(ctx, program, l.Dir, check...)
	}
	if err != nil {
		return errs.E(errs.Invalid, "", "", "the installed program %s refuses the node's settings: %w", program, err)
	}
	return nil
}

// Describe returns what follows from the installed program and from how a daemon was started. exe is the file from
// which the daemon was started, and oldest is as for CheckVersions. Current only compares the versions.
func Describe(ctx context.Context, l daemon.Launch, exe, running string, oldest clusterversion.Version) *api.DaemonInfo {
	program := l.Program(ctx, exe)
	info := &api.DaemonInfo{Running: api.Text(running), Program: api.Text(program), Unit: api.Text(l.Unit), LogFile: api.Text(l.Log),
		StartCommand: api.Text(startCommand(l, program))}
	if file, given := flagValue(l.Args, "--log-file"); given && l.Unit != "" {
		info.LogFile = api.Text(file)
	}
	installed, err := installedVersion(ctx, program)
	if err == nil {
		info.Installed, info.Current = api.Text(installed), installed == running
		err = CheckVersions(running, installed, oldest)
	}
	if err == nil {
		err = checkSettings(ctx, program, l)
	}
	if err != nil {
		info.Obstacle = api.Text(errs.Line(err))
	}
	return info
}

// startCommand returns the shell command that starts the daemon again after it has ended.
func startCommand(l daemon.Launch, program string) string {
	if l.Unit != "" { // a unit that has failed a hundred times refuses to start
		return "sudo systemctl reset-failed " + l.Unit + "; sudo systemctl restart " + l.Unit
	}
	words := slices.Concat([]string{"sudo", program}, UpArguments(l.Args), []string{"-d"})
	plain := regexp.MustCompile(`^[\w@%+=:,./-]+$`)
	for i, w := range words {
		if !plain.MatchString(w) {
			words[i] = "'" + strings.ReplaceAll(w, "'", `'\''`) + "'"
		}
	}
	return strings.Join(words, " ")
}

// UpArguments turns the arguments with which a daemon was started, by up, join or witness, into those of an up that
// starts the same node again. It drops the flags that concern one start only.
func UpArguments(args []string) []string {
	up := []string{"up"}
	for i := 0; i < len(args) && args[i] != "--"; i++ {
		name, _, joined := strings.Cut(args[i], "=")
		if !strings.HasPrefix(name, "--") || slices.Contains([]string{"--detach", "--client", "--no-store", "--repair", "--restored"}, name) {
			continue // the subcommand, the address, the token, or a flag without a value
		}
		first := i
		if !joined && i+1 < len(args) {
			i++
		}
		if name != "--without" && name != "--peer" {
			up = append(up, args[first:i+1]...)
		}
	}
	return up
}

// flagValue returns the last value that a daemon's arguments give a flag.
func flagValue(args []string, flag string) (value string, given bool) {
	for i, arg := range args {
		if v, ok := strings.CutPrefix(arg, flag+"="); ok {
			value, given = v, true
		} else if arg == flag && i+1 < len(args) {
			value, given = args[i+1], true
		}
	}
	return value, given
}

// fileStamp tells the builds at one path apart. The inode would not: cp keeps it, and dpkg changes it when it installs
// the same package again.
type fileStamp struct{ size, modified int64 }

// stampOf returns the zero stamp for a missing file.
func stampOf(path string) fileStamp {
	fi, err := os.Stat(path)
	if err != nil {
		return fileStamp{}
	}
	return fileStamp{fi.Size(), fi.ModTime().UnixNano()}
}
