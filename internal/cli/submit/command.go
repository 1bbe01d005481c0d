package submit

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/cli/jobflags"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobopt"
)

// Command is unum submit. It keeps its flags as typed, because they apply after the script's directives.
type Command struct {
	given          *[][2]string
	dryRun, asJSON bool
}

// AddFlags defines the command's flags.
func (c *Command) AddFlags(fs *pflag.FlagSet) {
	fs.SortFlags = false
	fs.SetInterspersed(false)
	c.given = jobflags.Record(fs, jobopt.Submit)
	fs.BoolVar(&c.dryRun, "dry-run", false, "check the job and show what it asks for, without submitting it")
	fs.BoolVar(&c.asJSON, "json", false, "print the ID and the remarks as JSON")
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
	if !slices.ContainsFunc(*c.given, func(f [2]string) bool { return f[0] == "image" }) { // else the command is the image's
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
	j.applyFlags(jobopt.Submit, *c.given)
	j.req.TestOnly = j.req.TestOnly || c.dryRun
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
		code, _, err = j.daemon.wait(ctx, id, stderr, prefix)
	}
	if err != nil {
		return fail(err)
	}
	return code
}

// applyFlags applies the names and values of a command's job options.
func (j *job) applyFlags(c jobopt.Command, flags [][2]string) {
	for _, f := range flags { // these add to each other, but replace the script's
		switch f[0] {
		case "license":
			j.req.Licenses = nil
		case "mail-on":
			j.addMailEvents("NONE")
		}
	}
	for _, f := range flags {
		v, err := jobopt.Find(f[0]).Parse(c, f[1])
		if err == nil {
			err = j.setFlag(v)
		}
		if err != nil {
			j.fault(fmt.Errorf("--%s %w", f[0], err))
		}
	}
}

// setFlag applies one flag. Its error continues a sentence that begins with the flag's name.
func (j *job) setFlag(value jobopt.Value) (err error) {
	switch r, s, v := j.req, &j.shape, value.Text; value.Name {
	case "exclusive":
		r.Exclusive = value.On
	case "hold":
		r.Held = value.On
	case "no-restart":
		r.NoRestart = value.On
	case "preemptible":
		r.Preemptible = value.On
	case "movable":
		r.Movable = &value.On
	case "spread":
		r.Spread = append(r.Spread, strings.Split(api.Text(v), ",")...)
	case "sites":
		if r.Sites = strings.Fields(strings.ReplaceAll(api.Text(v), ",", " ")); len(r.Sites) == 0 {
			return errors.New("needs the names of sites, or any")
		}
	case "wait":
		j.wait = value.On
	case "cpus":
		s.milliCPUs = max(int64(math.Round(value.Number*float64(milli))), 1)
	case "mem":
		return j.setMemory(int64(value.Bytes), perNode)
	case "time":
		j.setTime(value.Duration)
	case "patience":
		r.Patience = api.FromPatience(value.Patience)
	case "checkpoint-every":
		r.CheckpointEvery = durationpb.New(value.Duration)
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
	case "after-start":
		return j.addAfter(v, api.Dependency_STARTED)
	case "after-task":
		return j.addAfter(v, api.Dependency_CORRESPONDING)
	case "partition":
		r.Tags["partition"] = api.Text(v)
	case "reservation":
		r.Reservation = api.Text(v)
	case "license":
		return j.addLicenses(v)
	case "mail":
		j.mail().To, j.defaultMail = api.Text(v), "END"
	case "notify":
		if value.On {
			j.mail().Notify, j.defaultMail = true, cmp.Or(j.defaultMail, "END")
		}
	case "mail-on":
		return j.addMailEvents(v)
	case "nodes":
		s.minNodes, err = parseCount(v)
		s.maxNodes = s.minNodes
	case "resource":
		return j.addResources(v)
	case "label":
		for _, item := range value.Items {
			key, text, _ := strings.Cut(api.Text(item), "=")
			r.Labels[key] = text
		}
	case "env":
		j.setEnv = append(j.setEnv, v)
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
		for _, name := range value.Items {
			r.Secrets = append(r.Secrets, api.Text(name))
		}
	case "retries":
		r.Retries = uint32(value.Count)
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
	default:
		return jobopt.ErrUnhandled
	}
	return err
}

func addNodes(list *[]string, v string) error {
	nodes, err := parseNodes(v)
	*list = append(*list, nodes...)
	return err
}

func (j *job) addAfter(v string, when api.Dependency_Condition) error {
	if j.req.AfterAnyOf {
		return errors.New("cannot be added to the script's alternative dependencies")
	}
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
		if resource, kind, typed := strings.Cut(name, ":"); resource == queuestate.GPU {
			name, j.shape.gpus, j.shape.gpusPerNode, j.shape.gpusPerTask = resource, 0, 0, 0
			if clear(j.gpuTypes); typed && n > 0 {
				j.gpuTypes["resource"] = []string{strings.ToLower(kind)}
			}
		}
		j.shape.resources[name] = n
	}
	return nil
}
