// Package doctor checks whether a machine can run a node. It reports what is
// missing, the effect and the remedy, and can apply the remedies that are safe.
//
// Terms: a finding is the result of one check, passed or failed. Its severity is
// the cost of a failure: needed (the node cannot run), wanted (a feature does not
// work) or info. A fix is a command that changes the machine so that the check
// passes, and does no harm if it fails to.
//
// Invariants: checks change nothing, leave nothing behind except CRIU's own cache
// in /run, and finish in bounded time. A fix is printed before it runs, exactly as
// it runs; a fix that is a Go function reports its own steps.
//
// On failure: a check that cannot be performed yields a finding that says so,
// never one that passes.
package doctor

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/member/diskkey"
)

// Severity says what a bad finding costs.
type Severity string

// The severities.
const (
	Needed Severity = "needed"
	Wanted Severity = "wanted"
	Info   Severity = "info"
)

// Finding is the outcome of a check.
type Finding struct {
	Code     string     `json:"code"` // a fixed word, for scripts
	Severity Severity   `json:"severity"`
	OK       bool       `json:"ok"`
	Text     string     `json:"text"`             // what was found
	Effect   string     `json:"effect,omitempty"` // what does not work; only if not OK
	Remedy   string     `json:"remedy,omitempty"` // what to type; only if not OK
	Fix      [][]string `json:"fix,omitempty"`    // commands that are safe to run; only if not OK
	// Mend is a fix that is no command; it tells out what it does. Only if not OK.
	Mend func(ctx context.Context, out io.Writer) error `json:"-"`
}

// Fixable reports whether Fix does something about it.
func (f Finding) Fixable() bool { return !f.OK && (len(f.Fix) > 0 || f.Mend != nil) }

// Machine says what to look at.
type Machine struct {
	Dir    string // the node's data directory
	LogDir string
	Addr   string // the setting: host:port, or empty
	Port   int    // the port if Addr has none

	Disks []string // mount points of the extra data disks
	// FailedDisks are the daemon's sentences about the disks that it has taken out, by mount point.
	FailedDisks map[string]string
	KeyCommand  diskkey.Command

	JobSubnet netip.Prefix // the setting; zero: its default

	Pid    int   // of the daemon that runs here; 0: none
	Health error // why the daemon is not healthy; nil if it is, or none runs
	// Mount is where the daemon has mounted the shared file system; empty: nowhere.
	Mount string
	// DaemonAddr is where the daemon is reached by others, host:port.
	DaemonAddr string
	// Client says that the daemon is a client node.
	Client bool
	// Clocks are how far the clocks of other nodes are from this one's, at least,
	// by node. Nil if no daemon could be asked.
	Clocks map[string]time.Duration
	// People are the daemon's sentences about where the accounts of members differ.
	People []string

	// TryJob starts something with the rights that a job is started with.
	TryJob func(ctx context.Context) error
	// Settings is what reading the settings gave.
	Settings error
}

// Examine runs all checks.
func (m *Machine) Examine(ctx context.Context) []Finding {
	var out []Finding
	for _, check := range []func(context.Context) []Finding{
		one(m.settings), one(m.root), m.kernel, one(m.processor), one(m.fuse), one(m.timeout), one(m.sync), one(m.namespaces), one(m.cgroups), m.criuAdvice, m.containers, m.clock,
		one(m.directory), m.disk, m.extraDisks, m.encryption, one(m.port), m.networks, one(m.files), one(m.updatedb), m.needrestart, m.gpus, m.tools, m.people, m.device, m.service, one(m.daemon),
	} {
		for _, f := range check(ctx) {
			if f.OK {
				f.Effect, f.Remedy, f.Fix, f.Mend = "", "", nil, nil
			} else if f.Remedy == "" && len(f.Fix) > 0 {
				f.Remedy = Words(f.Fix...)
			}
			out = append(out, f)
		}
	}
	return out
}

func one(f func(context.Context) Finding) func(context.Context) []Finding {
	return func(ctx context.Context) []Finding { return []Finding{f(ctx)} }
}

// Good reports whether nothing that is needed is missing.
func Good(fs []Finding) bool {
	return !slices.ContainsFunc(fs, func(f Finding) bool { return !f.OK && f.Severity == Needed })
}

// Words are commands as one types them in a shell.
func Words(cmds ...[]string) string {
	var lines []string
	for _, argv := range cmds {
		var words []string
		for _, w := range argv {
			if !plain.MatchString(w) {
				w = "'" + strings.ReplaceAll(w, "'", `'\''`) + "'"
			}
			words = append(words, w)
		}
		lines = append(lines, strings.Join(words, " "))
	}
	return strings.Join(lines, " && ")
}

// plain is a word that a shell takes as it is.
var plain = regexp.MustCompile(`^[\w@%+=:,./-]+$`)

// fixTime bounds one fix: installing a package over a slow line takes minutes.
const fixTime = 10 * time.Minute

// Fix runs the fixes of bad findings, each once, and tells each before it is run
// and what it said if it failed. What has become of it says another Examine.
func Fix(ctx context.Context, fs []Finding, tell func(string)) error {
	var done []string
	for _, f := range fs {
		if !f.Fixable() {
			continue
		}
		if os.Geteuid() != 0 {
			return errs.E(errs.Permission, "fix "+f.Code, "", "root is needed").WithRemedy("sudo unum doctor --fix")
		}
		if f.Mend != nil {
			if err := f.Mend(ctx, &lines{tell: tell}); err != nil {
				if ctx.Err() != nil {
					return context.Cause(ctx)
				}
				tell("failed: " + err.Error())
			}
		}
		for _, argv := range f.Fix {
			words := Words(argv)
			if slices.Contains(done, words) {
				continue
			}
			done = append(done, words)
			tell("running: " + words)
			if err := run(ctx, argv); err != nil {
				if ctx.Err() != nil {
					return context.Cause(ctx)
				}
				tell("failed: " + err.Error())
				break // what follows in this fix stands on it
			}
		}
	}
	return nil
}

// lines tells each whole line that is written to it.
type lines struct {
	tell func(string)
	rest string
}

func (l *lines) Write(b []byte) (int, error) {
	all := strings.Split(l.rest+string(b), "\n")
	l.rest = all[len(all)-1]
	for _, line := range all[:len(all)-1] {
		l.tell(line)
	}
	return len(b), nil
}

func run(ctx context.Context, argv []string) error {
	ctx, cancel := context.WithTimeout(ctx, fixTime)
	defer cancel()
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Env = append(os.Environ(), "DEBIAN_FRONTEND=noninteractive")
	cmd.WaitDelay = 5 * time.Second // a child of it may hold the pipe
	out, err := cmd.CombinedOutput()
	if err != nil {
		out = bytes.TrimSpace(out)
		if i := bytes.LastIndexByte(out, '\n'); i >= 0 {
			out = out[i+1:]
		}
		return fmt.Errorf("%s: %w: %s", argv[0], err, out)
	}
	return nil
}
