package submit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/cli/submit/slurmopt"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// Command is unum submit. It keeps its flags as typed, because they apply after the script's directives.
type Command struct {
	given  []slurmopt.Found
	asJSON bool
}

// flagValue records each use of a flag.
type flagValue struct {
	c          *Command
	name, kind string
}

func (f flagValue) Type() string   { return f.kind }
func (f flagValue) String() string { return "" }

func (f flagValue) Set(v string) error {
	f.c.given = append(f.c.given, slurmopt.Found{Name: f.name, Value: v})
	return nil
}

// AddFlags defines the command's flags.
func (c *Command) AddFlags(fs *pflag.FlagSet) {
	const boolean = "bool"
	for _, f := range [][3]string{
		{"cpus", "N", "CPUs on each node, such as 4 or 0.5 (default 1)"},
		{"mem", "SIZE", "memory limit on each node, such as 512M or 4G (default: none)"},
		{"time", "TIME", "time limit, such as 90m, 2d, 1:30:00 or 2-12 (default: none)"},
		{"array", "INDEXES", "run a task for each index, such as 1-100, 0-20:5 or 1,3,7; 1-100%8 runs 8 at a time"},
		{"out", "FILE", "write the output to this file, such as 'logs/%A_%a.log'"},
		{"err", "FILE", "write standard error to this file (default: with the output)"},
		{"name", "NAME", "name to show in unum queue (default: the command's)"},
		{"after", "IDS", "start after these jobs have succeeded; ID_INDEX is one task of an array"},
		{"after-any", "IDS", "start after these jobs have ended in any way"},
		{"after-failure", "IDS", "start after these jobs have failed"},
		{"nodes", "N", "allocate N nodes; the command runs on the first, and uses the others with srun or mpirun"},
		{"resource", "NAME=N", "a countable resource on each node, such as gpu=1; repeatable"},
		{"exclusive", boolean, "take all CPUs and memory of the job's nodes"},
		{"label", "KEY=VALUE", "run on nodes with this label; repeatable"},
		{"on", "NODES", "use only these nodes (IDs such as n2, or host names)"},
		{"not-on", "NODES", "avoid these nodes"},
		{"begin", "WHEN", "do not start before this time"},
		{"deadline", "WHEN", "finish by this time, or refuse the job at once; needs --time"},
		{"priority", "N", "higher goes first; only administrators may exceed 0"},
		{"hold", boolean, "do not start until unum release"},
		{"retries", "N", "run the job again up to N times if it fails"},
		{"no-restart", boolean, "fail if the job's node is lost, instead of running again"},
		{"patience", "TIME", "wait at most this long for the job's node if it is unresponsive (default: unum patience)"},
		{"preemptible", boolean, "allow the job to be killed to make room; it then runs again"},
		{"checkpoint-every", "TIME", "checkpoint at this interval, and resume from there after a failure or preemption"},
		{"root", "WHICH", "files that the job sees: here (its node's), a directory in /unum, or a tar or OCI image"},
		{"image", "REF", "run a container image from a registry, as unum run does; the command is optional"},
		{"entrypoint", "PROGRAM", "with --image: replace its entry point"},
		{"workdir", "DIR", "with --image: start in this directory"},
		{"mount", "SOURCE:TARGET", "with --image: mount a named volume or a path, read-only with :ro; repeatable"},
		{"env", "KEY=VALUE", "set an environment variable; repeatable"},
		{"secret", "NAME", "give the job this secret, as the file /run/secrets/NAME; repeatable"},
		{"wait", boolean, "wait for the job, and exit with its code"},
		{"dry-run", boolean, "check the job and show what it asks for, without submitting it"},
	} {
		short := ""
		if f[0] == "env" {
			short = "e"
		}
		if flag := fs.VarPF(flagValue{c, f[0], f[1]}, f[0], short, f[2]); f[1] == boolean {
			flag.NoOptDefVal, flag.DefValue = "true", "false"
		}
	}
	fs.BoolVar(&c.asJSON, "json", false, "print the ID and the remarks as JSON")
	fs.SortFlags = false
	fs.SetInterspersed(false)
	fs.SetNormalizeFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
		// The spellings of sbatch and unum run.
		if ours, ok := map[string]string{"output": "out", "error": "err", "job-name": "name", "timeout": "time"}[name]; ok {
			name = ours
		}
		return pflag.NormalizedName(name)
	})
}

// Run submits a command or script with its arguments, and returns the exit code.
func (c *Command) Run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	return c.run(ctx, newJob(thisMachine()), args, stdout, stderr)
}

func (c *Command) run(ctx context.Context, j *job, args []string, stdout, stderr io.Writer) int {
	const prefix = "unum: submit: "
	fail := func(err error) int {
		report(stderr, prefix, err)
		return jobapi.CodeFailed
	}
	j.setArgv(args)
	if !slices.ContainsFunc(c.given, func(f slurmopt.Found) bool { return f.Name == "image" }) { // else the command is the image's
		s, err := findScript(ctx, args[0])
		switch {
		case err != nil:
			return fail(err)
		case s != nil:
			j.useScript(s, false)
		default:
			j.noteInterpretedScript(ctx, args[1:])
		}
	}
	for _, f := range c.given {
		if err := j.setFlag(f.Name, f.Value); err != nil {
			j.fault(fmt.Errorf("--%s %w", f.Name, err))
		}
	}
	id, err := j.submit(ctx, stderr, prefix)
	switch {
	case err != nil:
		return fail(err)
	case c.asJSON:
		err = json.NewEncoder(stdout).Encode(struct {
			Job     uint64   `json:"job,omitempty"`
			Remarks []string `json:"remarks"`
		}{id, append([]string{}, j.remarks...)})
	case j.req.TestOnly:
		err = describe(stdout, j.req, j.now.Location())
	default:
		_, err = fmt.Fprintln(stdout, id)
	}
	if err != nil && !j.req.TestOnly {
		err = fmt.Errorf("job %d was submitted, but its ID could not be printed: %w", id, err)
	}
	code := 0
	if err == nil && j.wait && !j.req.TestOnly {
		code, err = j.daemon.wait(ctx, id, stderr, prefix)
	}
	if err != nil {
		return fail(err)
	}
	return code
}

// setFlag applies one flag. Its error continues a sentence that begins with the flag's name.
func (j *job) setFlag(name, v string) (err error) {
	r, s := j.req, &j.shape
	switches := map[string]*bool{"exclusive": &r.Exclusive, "hold": &r.Held, "no-restart": &r.NoRestart,
		"preemptible": &r.Preemptible, "wait": &j.wait, "dry-run": &r.TestOnly}
	if p := switches[name]; p != nil {
		if *p, err = strconv.ParseBool(v); err != nil {
			return fmt.Errorf("%q: want true or false", v)
		}
		return nil
	}
	if v == "" && name != "entrypoint" { // probably a shell variable that is not set
		return errors.New("needs a value")
	}
	var n int64
	switch name {
	case "cpus":
		cpus, err := strconv.ParseFloat(v, 64)
		if err != nil || !(cpus > 0 && cpus < maxCount) {
			return fmt.Errorf("%q: want a number of processors", v)
		}
		s.milliCPUs = max(int64(math.Round(cpus*float64(milli))), 1)
	case "mem":
		if n, err = parseSize(v); err == nil {
			err = j.setMemory(n, perNode)
		}
	case "time":
		d, err := parseLimit(v)
		j.setTime(d)
		return err
	case "patience":
		c, err := patience.Parse(v)
		r.Patience = api.FromPatience(c)
		return err
	case "checkpoint-every":
		d, err := parseLimit(v)
		r.CheckpointEvery = durationpb.New(d)
		return err
	case "array":
		r.Array, r.ArrayLimit, err = parseArray(v)
	case "out":
		return j.setPath(&r.Stdout, v)
	case "err":
		j.pbs.join = ""
		return j.setPath(&r.Stderr, v)
	case "name":
		return j.setName(v)
	case "after":
		return j.addAfter(v, api.Dependency_OK)
	case "after-any":
		return j.addAfter(v, api.Dependency_ANY)
	case "after-failure":
		return j.addAfter(v, api.Dependency_NOT_OK)
	case "nodes":
		s.minNodes, err = parseCount(v)
		s.maxNodes = s.minNodes
	case "resource":
		return j.addResources(v)
	case "label", "env":
		key, value, ok := strings.Cut(v, "=")
		if !ok || key == "" {
			return fmt.Errorf("%q: want KEY=VALUE", v)
		}
		if name == "env" {
			j.setEnv = append(j.setEnv, v)
		} else {
			r.Labels[api.Text(key)] = api.Text(value)
		}
	case "on":
		if s.listed > 0 { // the flag replaces the script's --nodelist
			r.On, s.listed = nil, 0
		}
		return addNodes(&r.On, v)
	case "not-on":
		return addNodes(&r.NotOn, v)
	case "begin":
		r.Begin, err = stamp(parseWhen(v, j.now))
	case "deadline":
		r.Deadline, err = stamp(parseWhen(v, j.now))
	case "priority":
		return j.setPriority(v)
	case "secret":
		r.Secrets = append(r.Secrets, api.Text(v))
	case "retries":
		n, err = parseInt(v, 0, maxCount)
		r.Retries = uint32(n)
	case "root":
		j.root = v
	case "image":
		j.image.Ref = v
	case "entrypoint":
		j.image.Entrypoint = &v
	case "mount":
		return frontend.AddMount(&j.mounts, v)
	case "workdir":
		j.image.Workdir = v
	}
	return err
}

func addNodes(list *[]string, v string) error {
	nodes, err := parseNodes(v)
	*list = append(*list, nodes...)
	return err
}

func (j *job) addAfter(v string, when api.Dependency_Condition) error {
	for id := range strings.SplitSeq(v, ",") {
		d, err := parseAfter(strings.TrimPrefix(strings.TrimSpace(id), "%"), when)
		if err != nil {
			return err
		}
		j.req.After = append(j.req.After, d)
	}
	return nil
}

func (j *job) addResources(v string) error {
	for item := range strings.SplitSeq(api.Text(v), ",") {
		name, count, _ := strings.Cut(item, "=")
		n, err := parseInt(count, 0, maxCount)
		if name == "" || err != nil {
			return fmt.Errorf("%q: want NAME=COUNT, such as gpu=1", item)
		}
		if j.shape.resources[name] = n; name == queuestate.GPU {
			j.shape.gpus, j.shape.gpusPerNode, j.shape.gpusPerTask = 0, 0, 0
		}
	}
	return nil
}
