package frontend

import (
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/job/jobapi"
)

const runUsage = `Usage: unum run [flags] [--] COMMAND [ARGUMENT...]
       unum run [flags] --image REF [[--] ARGUMENT...]

Run a command on the cluster as if it ran locally, with the same input, output,
terminal, directory, environment, user, limits, signals and exit code. Unum picks
the node with the lowest price, which rises with a node's load (unum policy show).
unum why ID explains the choice. A COMMAND such as prog.wasm runs as WebAssembly,
on any architecture, and sees only the working directory.

Flags:
      --on NODE        run on this node (an ID such as n2, or a host name)
      --root WHICH     files that the command sees: here (the executing node's), home (this
                       machine's), a directory in /unum, or a tar or OCI image file;
                       can also be set with UNUM_ROOT
      --image REF      run a container image from a registry, such as nginx:1.27, with its
                       entry point, variables and directory; arguments replace its Cmd
      --entrypoint PROGRAM  with --image: replace its entry point; "" removes it
      --workdir DIR    with --image: start in this directory
      --mount SOURCE:TARGET[:ro]  with --image: mount a named volume or a path; repeatable
      --not-on NODE    exclude this node; repeatable, or a comma-separated list
      --label KEY=VALUE  run on a node with this label (unum up --labels); repeatable.
                       processor=arm64 or processor=amd64 selects the architecture
      --cpus N         number of CPUs that the command keeps busy, used for pricing
      --mem SIZE       run only on a node with this much free memory, such as 512MiB or 4GiB
      --limit          enforce --cpus and --mem: throttle the command to that many CPUs, and
                       kill it if it needs more memory (exit code 137)
  -d, --detach         print the job ID and return; see unum logs, wait and kill
      --restart        with --detach: restart the command from the beginning if its node fails
      --checkpoint-every TIME  detach, and checkpoint at this interval, such as 10m. If its
                       node fails, the job resumes from the last checkpoint, unless another
                       process has already read its later writes (unum checkpoint --help)
      --net[=IP]       give the command its own address on the LAN ($UNUM_ADDRESS), which it
                       keeps when it migrates; only administrators may name the address
      --name NAME      name to show in unum ps --json
      --timeout TIME   end the command after this time, such as 90s or 2h (exit code 124)
      --patience TIME  wait at most this long for an outage to pass (default: unum patience)
  -e, --env KEY=VALUE  set an environment variable, overriding an image's; repeatable
      --tty, --no-tty  force or disable a terminal, whether or not the caller has one
  -h, --help           show this help

Without --root, the command sees the executing node's files if its program, libraries
and working directory are the same there, and this machine's files otherwise. With --on
or --restart, the default is always the executing node's files. /tmp always belongs to
the executing node. Background processes end when the command ends. There is no queue:
use unum each to run many commands, as many at a time as the cluster has capacity for.

Exit code: the command's own; 128+n if signal n killed it; 124 after --timeout;
125 if Unum failed; 126 if the command cannot be executed; 127 if it was not found.

Examples:
  unum run make -j8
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
	return runUsage
}

type options struct {
	ask     jobapi.Ask
	tty     *bool
	shell   bool // keep the caller's output processing: others may be writing
	command []string
}

// parse reads the flags in front of the command. help is set when help was asked
// for.
func parse(args []string) (o options, help bool, err error) {
	yes, no := true, false
	for len(args) > 0 {
		a := args[0]
		if a == "--" {
			args = args[1:]
			break
		}
		if len(a) < 2 || a[0] != '-' {
			break
		}
		args = args[1:]
		flag, val, has := strings.Cut(a, "=")
		value := func() (string, error) {
			if has {
				return val, nil
			}
			if len(args) == 0 {
				return "", fmt.Errorf("%s needs a value", flag)
			}
			v := args[0]
			args = args[1:]
			return v, nil
		}
		duration := func() (int64, error) {
			v, err := value()
			if err != nil {
				return 0, err
			}
			d, err := units.ParseDuration(v)
			if err != nil {
				return 0, fmt.Errorf("%s %w", flag, err)
			}
			if d <= 0 {
				return 0, fmt.Errorf("%s %q: want a duration above 0", flag, v)
			}
			return int64(d), nil
		}
		switch flag {
		case "--on":
			o.ask.On, err = value()
		case "--root":
			if o.ask.Root, err = value(); err == nil && o.ask.Root == "" {
				err = fmt.Errorf("--root: want here, home, a directory or an archive")
			}
		case "--image":
			if o.ask.Image.Ref, err = value(); err == nil && o.ask.Image.Ref == "" {
				err = fmt.Errorf("--image needs a value")
			}
		case "--entrypoint":
			o.ask.Image.Entrypoint = new(string)
			*o.ask.Image.Entrypoint, err = value()
		case "--mount":
			var text string
			if text, err = value(); err == nil {
				err = AddMount(&o.ask.Mounts, text)
			}
		case "--workdir":
			o.ask.Image.Workdir, err = value()
		case "--not-on":
			var v string
			if v, err = value(); err == nil {
				for n := range strings.SplitSeq(v, ",") {
					o.ask.NotOn = append(o.ask.NotOn, n)
				}
			}
		case "--label":
			var v string
			if v, err = value(); err == nil {
				k, val, ok := strings.Cut(v, "=")
				if !ok || k == "" {
					err = fmt.Errorf("--label %q: want KEY=VALUE", v)
				}
				o.ask.Labels = append(o.ask.Labels, jobapi.Label{Key: k, Value: val})
			}
		case "--cpus":
			var v string
			if v, err = value(); err == nil {
				if o.ask.CPUs, err = strconv.ParseFloat(v, 64); err != nil || !(o.ask.CPUs > 0 && o.ask.CPUs < jobapi.MaxCPUs) {
					err = fmt.Errorf("--cpus %q: want a number of processors", v)
				}
			}
		case "--mem":
			var v string
			if v, err = value(); err == nil {
				o.ask.Memory, err = units.ParsePositiveSize(v)
				if err != nil {
					err = fmt.Errorf("--mem %w", err)
				}
			}
		case "--limit":
			if o.ask.Limit = true; has {
				err = fmt.Errorf("--limit takes no value; give the amounts with --mem and --cpus")
			}
		case "--detach", "-d":
			o.ask.Detach = true
		case "--restart":
			o.ask.Restart = true
		case "--net":
			o.ask.Net, o.ask.Address = true, val
			if has && val == "" || !has && len(args) > 0 && net.ParseIP(args[0]) != nil {
				err = fmt.Errorf("--net: want --net=IP, or --net alone for an address of the pool")
			}
		case "--transaction": // for unum tx
			if o.ask.Transaction, err = value(); err == nil && o.ask.Transaction == "" {
				err = fmt.Errorf("--transaction needs a value")
			}
			o.ask.Root = jobapi.RootHere
		case "--name":
			o.ask.Name, err = value()
		case "--timeout":
			o.ask.Timeout, err = duration()
		case "--patience":
			var v string
			if v, err = value(); err == nil {
				if err = o.ask.Patience.Set(v); err != nil {
					err = fmt.Errorf("--patience %w", err)
				}
			}
		case "--checkpoint-every":
			o.ask.Detach, o.ask.Restart = true, true
			o.ask.Every, err = duration()
		case "--env", "-e":
			var v string
			if v, err = value(); err == nil {
				if i := strings.IndexByte(v, '='); i < 1 {
					err = fmt.Errorf("--env %q: want KEY=VALUE", v)
				}
				o.ask.SetEnv = append(o.ask.SetEnv, v)
			}
		case "--tty":
			o.tty = &yes
		case "--no-tty":
			o.tty = &no
		case "--help", "-h":
			return o, true, nil
		default:
			err = fmt.Errorf("unknown flag %s", flag)
		}
		if err != nil {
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
