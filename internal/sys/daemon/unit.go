package daemon

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

// dropIn holds the command line of the last StartUnit. It sorts before the file of systemctl edit.
const dropIn = "/etc/systemd/system/" + Service + ".d/10-unum-up.conf"

// unitPoll is how often systemd is asked whether a starting daemon has failed.
const unitPoll = time.Second

// UnitObstacle says why Service cannot stand in for a daemon that this process would start from
// the program exe; nil if it can. A test's or a lab's daemon must never be taken for the machine's.
func UnitObstacle(ctx context.Context, exe string) error {
	if !systemdRuns() {
		return errors.New("systemd does not run here")
	}
	if os.Geteuid() != 0 {
		return errors.New("only root can start a systemd unit")
	}
	for _, name := range []string{"root", "ns/mnt", "ns/net", "ns/pid"} {
		if !sameFile("/proc/self/"+name, "/proc/1/"+name) {
			return errors.New("this command does not share systemd's namespaces or root directory")
		}
	}
	files, err := systemctl(ctx, systemdLimit, "cat", Service)
	commands := execStarts(files)
	if err != nil || len(commands) == 0 {
		return errors.New(Service + " is not installed, or is masked")
	}
	own, _ := os.ReadFile(dropIn)
	return foreignCommand(commands, string(own), exe)
}

// foreignCommand refuses command lines that come neither from the package nor from our own drop-in.
func foreignCommand(commands []string, own, exe string) error {
	program, args, _ := strings.Cut(commands[0], " ")
	switch {
	case strings.TrimSpace(args) != "up" || len(commands) > 1+len(execStarts(own)):
		return &EditedError{commands}
	case !sameFile(program, exe):
		return fmt.Errorf("%s runs %s, not %s", Service, program, exe)
	}
	return nil
}

// EditedError is the obstacle of a unit whose command line an administrator has set.
type EditedError struct {
	Commands []string // of the unit file and its drop-ins
}

func (*EditedError) Error() string {
	return Service + " has an edited command line (start that with systemctl)"
}

// MaySetDir reports whether the command lines may choose a data directory.
func (e *EditedError) MaySetDir() bool {
	all := strings.Join(e.Commands, " ")
	return strings.Contains(all, "--dir") || strings.Contains(all, "--config") || strings.Contains(all, "$")
}

func sameFile(a, b string) bool {
	fa, erra := os.Stat(a)
	fb, errb := os.Stat(b)
	return erra == nil && errb == nil && os.SameFile(fa, fb)
}

// execStarts returns the command lines in unit files.
func execStarts(files string) (commands []string) {
	for line := range strings.Lines(files) {
		key, value, _ := strings.Cut(line, "=")
		if value = strings.TrimSpace(value); strings.TrimSpace(key) == "ExecStart" && value != "" {
			commands = append(commands, value)
		}
	}
	return commands
}

// dropInText makes the drop-in that runs argv with env once the file system of dir is mounted.
func dropInText(argv, env []string, dir string) string {
	var b strings.Builder
	b.WriteString("# Written by unum up -d, join -d or witness -d; the next one with a setting flag replaces it.\n")
	b.WriteString("# Put lasting settings into /etc/unum/unum.toml, or use systemctl edit unum.\n")
	fmt.Fprintf(&b, "[Unit]\nRequiresMountsFor=%s\n\n[Service]\n", quote(dir))
	for _, v := range env {
		fmt.Fprintf(&b, "Environment=%s\n", quote(v))
	}
	b.WriteString("ExecStart=\nExecStart=" + quote(argv[0]))
	for _, arg := range argv[1:] {
		b.WriteString(" " + quote(strings.ReplaceAll(arg, "$", "$$")))
	}
	return b.String() + "\n"
}

// quote makes one word of a unit file, in which systemd expands no specifier.
func quote(s string) string {
	return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`, "%", "%%", "\n", `\n`, "\r", `\r`).Replace(s) + `"`
}

// Saved is what the last StartUnit has configured.
type Saved struct {
	File      string // that holds it
	Argv, Env []string
	Dir       string
}

// ReadSaved returns the configuration of the last StartUnit; nil if there is none.
func ReadSaved() (*Saved, error) {
	text, err := os.ReadFile(dropIn)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return parseDropIn(string(text))
}

// parseDropIn inverts dropInText. It refuses a file whose settings it would not write back unchanged.
func parseDropIn(text string) (*Saved, error) {
	s := &Saved{File: dropIn}
	word := regexp.MustCompile(`"((?:[^"\\]|\\.)*)"`)
	unquote := strings.NewReplacer(`\\`, `\`, `\"`, `"`, "%%", "%", `\n`, "\n", `\r`, "\r")
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(line, "=")
		for _, m := range word.FindAllStringSubmatch(value, -1) {
			switch w := unquote.Replace(m[1]); {
			case key == "RequiresMountsFor":
				s.Dir = w
			case key == "Environment":
				s.Env = append(s.Env, w)
			case key == "ExecStart" && len(s.Argv) == 0:
				s.Argv = []string{w}
			case key == "ExecStart":
				s.Argv = append(s.Argv, strings.ReplaceAll(w, "$$", "$"))
			}
		}
	}
	settings := func(text string) string { _, s, _ := strings.Cut(text, "\n[Unit]\n"); return s }
	if len(s.Argv) < 2 || settings(text) != settings(dropInText(s.Argv, s.Env, s.Dir)) {
		return nil, errs.E(errs.Invalid, "read the node's saved settings", dropIn, "the file was edited").
			WithRemedy("sudo systemctl start unum; or remove the file and give all settings again")
	}
	return s, nil
}

// StartUnit is Start by way of Service, which it also enables, so that every boot runs s.Argv
// with s.Env. The daemon must write s.Log itself. dir is its data directory. If the daemon ends
// before it is healthy, the unit is stopped and configured as before.
func StartUnit(ctx context.Context, s Spec, dir string) (pid int, err error) {
	log, from, err := OpenLog(s.Log)
	if err != nil {
		return 0, err
	}
	log.Close()
	steady := context.WithoutCancel(ctx) // Ctrl-C leaves no half-configured unit
	undo, err := install(steady, dropInText(s.Argv, s.Env, dir))
	if err == nil {
		_, _ = systemctl(steady, systemdLimit, "reset-failed", Service) // fails if the unit is not loaded
		_, err = systemctl(steady, systemdLimit, "restart", "--no-block", Service)
	}
	if err != nil {
		return 0, errs.Wrap(errors.Join(err, undo()), "start the node", "")
	}
	watch, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error, 1)
	const state = "ActiveState,SubState,NRestarts,ExecMainStatus,Job,MainPID"
	go func() {
		for tick := time.Tick(unitPoll); watch.Err() == nil; <-tick {
			p, _ := properties(watch, state)
			if err := failure(p); err != nil {
				ended <- err
				return
			}
		}
	}()
	var last map[string]string
	pid, err = s.await(ctx, from, ended, func() int {
		last, _ = properties(steady, state)
		pid, _ := strconv.Atoi(last["MainPID"]) // 0 if systemd has not started it yet
		return pid
	})
	if how := failure(last); how != nil { // between two polls; the daemon that answered is its successor
		pid, err = 0, s.endedEarly(how, from)
	}
	if errs.Has(err, errs.Unavailable) {
		_, stopErr := systemctl(steady, reloadLimit, "stop", Service)
		if undoErr := errors.Join(stopErr, undo()); undoErr != nil {
			err = errors.Join(err, undoErr)
		}
	}
	return pid, err
}

// failure says how the daemon has ended, by the properties of its unit; nil if it has not.
func failure(p map[string]string) error {
	idle := (p["ActiveState"] == "failed" || p["ActiveState"] == "inactive") && p["Job"] == ""
	restarted := p["SubState"] == "auto-restart" || p["NRestarts"] != "" && p["NRestarts"] != "0"
	switch {
	case !idle && !restarted:
		return nil
	case p["ExecMainStatus"] != "0":
		return fmt.Errorf("exit status %s", p["ExecMainStatus"])
	}
	return errors.New("see systemctl status unum")
}

// Configured reports whether StartUnit has saved settings, which its next call would replace.
func Configured() bool {
	_, err := os.Stat(dropIn)
	return err == nil
}

// install writes the drop-in and enables Service. undo is valid even after an error.
func install(ctx context.Context, text string) (undo func() error, err error) {
	nothing := func() error { return nil }
	p, err := properties(ctx, "UnitFileState")
	if err != nil {
		return nothing, err
	}
	enabled := p["UnitFileState"] == "enabled"
	before, err := os.ReadFile(dropIn)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nothing, err
	}
	if enabled && string(before) == text {
		return nothing, nil
	}
	apply := func(text string, enable bool) error {
		verb := map[bool]string{true: "enable", false: "disable"}[enable] // both reload
		err := writeDropIn(text)
		if err == nil {
			_, err = systemctl(ctx, reloadLimit, verb, Service)
		}
		return err
	}
	return func() error { return apply(string(before), enabled) }, apply(text, true)
}

// writeDropIn replaces the drop-in durably; an empty text removes it.
func writeDropIn(text string) error {
	if text == "" {
		return os.RemoveAll(dropIn)
	}
	if err := os.MkdirAll(filepath.Dir(dropIn), 0o755); err != nil {
		return err
	}
	f, err := os.OpenFile(dropIn+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC|os.O_SYNC, 0o644)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), dropIn)
}
