package frontend

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobopt"
)

const runUsage = `Usage: unum run [flags] [--] COMMAND [ARGUMENT...]
       unum run [flags] --image REF [[--] ARGUMENT...]

Run a command on the cluster as if it ran locally, with the same input, output,
terminal, directory, environment, user, limits, signals and exit code. Unum picks
the node with the lowest price, which rises with a node's load (unum policy show).
unum why ID explains the choice. A COMMAND such as prog.wasm runs as WebAssembly,
on any architecture, and sees only the working directory.

Flags:
`

const runUsageEnd = `  -h, --help           show this help

Without --root, the command sees the executing node's files if its program, libraries
and working directory are the same there, and this machine's files otherwise. With --on
or --restart, the default is always the executing node's files. /tmp always belongs to
the executing node. Background processes end when the command ends. There is no queue:
use unum each to run many commands, as many at a time as the cluster has capacity for.

Exit code: the command's own; 128+n if signal n killed it; 124 after --timeout;
125 if Unum failed; 126 if the command cannot be executed; 127 if it was not found.

Examples:
  unum run make -j8
  unum run --spread gcc,g++ -- ninja -j32
  unum run --on n2 hostname
  id=$(unum run --detach ./simulate); unum logs -f $id
`

const shUsage = `Usage: unum sh [ARGUMENT...]

Run /bin/sh on the cluster with these arguments, so that programs which start
commands through a shell spread them over the nodes:

  unum sh -c 'uname -n; nproc'
  make -j8 SHELL="unum sh"
  parallel 'unum sh -c {}' < commands

A recursive make runs on the same node as its parent, so that both share one -j limit;
its recipes are still distributed. A command uses this machine's files if the programs that
it names differ on the executing node. Unum does not compare their child programs.
Set UNUM_ROOT=home to always use this machine's files.

A Makefile that uses bash, pipefail or .ONESHELL needs a one-word SHELL that make
recognizes as a shell. Use a link to unum that is named bash or sh:

  ln -s "$(command -v unum)" /unum/home/bash
  make -j8 SHELL=/unum/home/bash
`

// Usage is the help of the front end's subcommands, run and sh.
func Usage(verb string) string {
	if verb == "sh" {
		return shUsage
	}
	return runUsage + jobopt.Usage(jobopt.Run) + runUsageEnd
}

type options struct {
	ask      jobapi.Ask
	tty      *bool
	shell    bool // keep the caller's output processing: others may be writing
	command  []string
	warnings []string
}

// parse reads the flags in front of the command. help is set when help was asked for.
func parse(args []string) (o options, help bool, err error) {
	for len(args) > 0 && len(args[0]) > 1 && args[0][0] == '-' {
		flag, text, attached := strings.Cut(args[0], "=")
		if args = args[1:]; flag == "--" && !attached {
			break
		}
		if flag == "--help" || flag == "-h" {
			return o, true, nil
		}
		opt := jobopt.FindShort(flag[1:])
		if name, long := strings.CutPrefix(flag, "--"); long {
			opt = jobopt.Find(name)
		}
		if opt == nil {
			return o, false, fmt.Errorf("unknown flag %s", flag)
		}
		if err := opt.Refusal(jobopt.Run); err != nil {
			return o, false, err
		}
		switch {
		case opt.Name == "net":
			if attached && text == "" || !attached && len(args) > 0 && net.ParseIP(args[0]) != nil {
				return o, false, fmt.Errorf("--net: want --net=IP, or --net alone for an address of the pool")
			}
		case attached:
		case opt.Value == "":
			text = "true"
		case len(args) == 0:
			return o, false, fmt.Errorf("%s needs a value", flag)
		default:
			text, args = args[0], args[1:]
		}
		v, err := opt.Parse(jobopt.Run, text)
		if err != nil {
			return o, false, fmt.Errorf("%s %w", flag, err)
		}
		if err := o.set(v); err != nil {
			return o, false, err
		}
	}
	if o.ask.Limit && o.ask.CPUs == 0 && o.ask.Memory == 0 {
		return o, false, fmt.Errorf("--limit needs --mem, --cpus or both")
	}
	o.command = args
	if len(args) == 0 && o.ask.Image.Ref == "" {
		return o, false, fmt.Errorf("no command")
	}
	return o, false, nil
}

func (o *options) set(v jobopt.Value) error {
	if v.Warning != "" {
		o.warnings = append(o.warnings, v.Warning)
	}
	switch a := &o.ask; v.Name {
	case "cpus":
		a.CPUs = v.Number
	case "mem":
		a.Memory = v.Bytes
	case "limit":
		a.Limit = v.On
	case "time":
		a.Timeout = int64(v.Duration)
	case "name":
		a.Name = v.Text
	case "on":
		if a.On != "" && v.Text != "" && v.Text != a.On {
			return fmt.Errorf("--on takes only one node, but got %q and %q", a.On, v.Text)
		}
		a.On = v.Text
	case "not-on":
		a.NotOn = append(a.NotOn, v.Items...)
	case "spread":
		a.Program.Spread = append(a.Program.Spread, v.Items...)
	case "label":
		for _, item := range v.Items {
			key, value, _ := strings.Cut(item, "=")
			a.Labels = append(a.Labels, jobapi.Label{Key: key, Value: value})
		}
	case "restart":
		a.Restart = v.On || a.Every > 0
	case "checkpoint-every":
		a.Detach, a.Restart, a.Every = true, true, int64(v.Duration)
	case "movable":
		a.Movable = jobstate.MovableIf(v.On)
	case "patience":
		a.Patience = v.Patience
	case "root":
		a.Root = v.Text
	case "image":
		a.Image.Ref = v.Text
	case "entrypoint":
		a.Image.Entrypoint = &v.Text
	case "workdir":
		a.Image.Workdir = v.Text
	case "mount":
		return AddMount(&a.Mounts, v.Text)
	case "env":
		a.SetEnv = append(a.SetEnv, v.Text)
	case "ssh-agent":
		a.SSHAgent = nil
		if v.On {
			return o.useSSHAgent()
		}
	case "net":
		a.Net, a.Address = true, v.Text
	case "detach":
		a.Detach = v.On || a.Every > 0
	case "tty", "no-tty":
		o.tty = new(v.On == (v.Name == "tty"))
	case "transaction":
		a.Transaction, a.Root = v.Text, jobapi.RootHere
	default:
		return jobopt.ErrUnhandled
	}
	return nil
}

func (o *options) useSSHAgent() error {
	path := os.Getenv("SSH_AUTH_SOCK")
	if path == "" {
		return fmt.Errorf("--ssh-agent needs a running agent, but SSH_AUTH_SOCK is not set")
	}
	path, err := filepath.Abs(path)
	if err != nil {
		return err
	}
	// Whether the agent needs forwarding depends on where a link leads. The daemon checks paths outside /unum.
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	} else if strings.HasPrefix(path, jobapi.Tree) {
		return fmt.Errorf("--ssh-agent needs a running agent: %w", err)
	}
	o.ask.SSHAgent = []byte(path)
	return nil
}

// environment returns the process's, with sets on top.
func environment(sets []string) [][]byte {
	var env [][]byte
	for _, e := range os.Environ() {
		env = append(env, []byte(e))
	}
	return withVariables(env, sets)
}

// withVariables returns env with sets on top. Of two sets of one variable the later counts.
func withVariables(env [][]byte, sets []string) [][]byte {
	if len(sets) == 0 {
		return env
	}
	key := func(e string) string { k, _, _ := strings.Cut(e, "="); return k }
	last := make(map[string]int, len(sets))
	for i, s := range sets {
		last[key(s)] = i
	}
	var out [][]byte
	for _, e := range env {
		if _, set := last[key(string(e))]; !set {
			out = append(out, e)
		}
	}
	for i, s := range sets {
		if last[key(s)] == i {
			out = append(out, []byte(s))
		}
	}
	return out
}
