package submit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/slurmopt"
)

// machine is what a submission needs of its surroundings, apart from the state of the process.
type machine struct {
	daemon *daemon
	now    time.Time
	shared func(dir string) bool // whether other machines can have the same directory
}

func thisMachine() machine {
	return machine{&daemon{socket: socket.Path(), attempt: attemptTimeout, patience: max(leastPatience, socket.Patience(socket.Path(), 0))}, time.Now(), onSharedFileSystem}
}

// job collects what the user asks for. Options set the request directly where they can.
type job struct {
	machine
	req   *api.SubmitRequest
	shape shape

	script      *script  // nil: a command
	interpreted *script  // the file that an interpreter runs in place
	features    []string // values of labels whose keys are not known yet
	featuresAt  origin
	dir         []byte // the working directory, if it is not the current one
	repeated    bool   // a schedule submits it, so links in its directory and root are followed at each run
	root        string
	image       jobapi.Image
	mounts      []jobstate.Mount
	local       bool     // the job must run on this node
	cleanEnv    bool     // it inherits only the basic variables
	setEnv      []string // KEY=VALUE
	slurmFiles  bool     // its output goes to slurm-ID.out by default
	pbs         pbsSettings
	gpuTypes    map[string][]string // by the option that names them

	mailEvents  bool   // an option has chosen them
	defaultMail string // the events otherwise

	wait, parsable, quiet bool

	at      origin // of the option that is being read
	hints   []string
	remarks []string
	faults  []error
}

// origin is where an option comes from. The zero value is the command line.
type origin struct {
	source string // a script or a variable
	line   int
	text   string // of the line
}

func (o origin) prefix() string {
	switch {
	case o.line > 0:
		return fmt.Sprintf("%s:%d: ", o.source, o.line)
	case o.source != "":
		return o.source + ": "
	}
	return ""
}

func newJob(m machine) *job {
	return &job{machine: m, req: &api.SubmitRequest{Tags: map[string]string{}, Labels: map[string]string{}},
		shape: shape{resources: map[string]int64{}}, gpuTypes: map[string][]string{}}
}

func (j *job) remark(format string, args ...any) {
	j.remarks = append(j.remarks, j.at.prefix()+fmt.Sprintf(format, args...))
}

// maxQuoted bounds the characters of a script's line that a message repeats.
const maxQuoted = 120

// fault records err, unless it is nil, with the origin of the current option.
func (j *job) fault(err error) {
	if err == nil {
		return
	}
	for text := range strings.SplitSeq(err.Error(), "\n") {
		if strings.ContainsAny(text, slurmopt.TypographicDashes) {
			text += "; it contains a typographic dash, so type the dashes again"
		}
		if j.at.text != "" {
			text = fmt.Sprintf("%.*s: %s", maxQuoted, j.at.text, text)
		}
		j.faults = append(j.faults, errors.New(j.at.prefix()+text))
	}
}

// ignore adds an option to those without effect.
func (j *job) ignore(option string) {
	if slices.ContainsFunc(j.hints, func(s string) bool { return s == option || strings.HasPrefix(s, option+" (") }) {
		return
	}
	if j.at.line > 0 {
		option += fmt.Sprintf(" (line %d)", j.at.line)
	}
	j.hints = append(j.hints, option)
}

// complete builds the rest of the request after all options have been read. It creates missing output directories.
func (j *job) complete(ctx context.Context) error {
	if len(j.hints) > 0 {
		j.remark("ignored, because Unum has no such setting: %s", strings.Join(j.hints, ", "))
	}
	r := j.req
	if r.Deadline != nil && r.Time.AsDuration() == 0 {
		j.fault(errors.New("--deadline needs --time, so that the queue can reserve enough time"))
	}
	if len(j.faults) > 0 {
		return errors.Join(j.faults...)
	}
	if r.Signal != 0 && r.Time.AsDuration() == 0 {
		j.remark("--signal has no effect without --time, unless the job's partition has a time limit")
	}
	j.completeMail()
	program := j.image.Ref
	if program == "" {
		program = string(r.Argv[0])
	}
	r.Name = api.Text(cmp.Or(r.Name, filepath.Base(program)))

	var p jobapi.Program
	if err := frontend.Inherit(&p, nil); err != nil {
		return err
	}
	if p.CwdGone {
		return errs.E(errs.NotFound, "", "", "the current directory has been removed")
	}
	if j.repeated {
		if err := j.keepTypedDirectory(&p); err != nil {
			return err
		}
	}
	r.Umask = uint32(p.Umask)
	for _, l := range p.Rlimits {
		r.Rlimits = append(r.Rlimits, &api.ResourceLimit{Resource: int32(l.Resource), Soft: l.Cur, Hard: l.Max})
	}
	p.Env = j.inherited(p.Env)
	if err := j.resolveFeatures(ctx); err != nil {
		return err
	}
	if err := j.resolveRoot(ctx, &p); err != nil {
		return err
	}
	if err := j.resolveGPUType(ctx); err != nil {
		return err
	}
	layouts, err := j.allocate(ctx)
	if err != nil {
		return err
	}
	if err := j.resolveDirectory(ctx, string(p.Cwd)); err != nil {
		return err
	}
	if j.local {
		layouts = layouts[:1]
	}
	r.SlurmVariables = r.SlurmVariables || layouts[len(layouts)-1].nodes > 1 || j.readsSlurmVariables()
	j.setEnvironment(&p, layouts)
	j.allowUneven()
	j.checkProgram(&p)
	return j.prepareFiles()
}

// submit completes the request and sends it. It prints all remarks, also for a job that is refused.
func (j *job) submit(ctx context.Context, stderr io.Writer, prefix string) (id uint64, err error) {
	if err = j.complete(ctx); err == nil {
		var resp *api.SubmitResponse
		resp, err = j.daemon.submit(ctx, j.req)
		id, j.remarks = resp.GetJob(), append(j.remarks, resp.GetRemarks()...)
	}
	if !j.quiet || err != nil {
		for _, r := range j.remarks {
			fmt.Fprintln(stderr, prefix+printable.String(r))
		}
	}
	return id, err
}

// report prints each line of err with a prefix, except for a remedy.
func report(stderr io.Writer, prefix string, err error) {
	for line := range strings.SplitSeq(err.Error(), "\n") {
		if !strings.HasPrefix(line, "try: ") {
			line = prefix + line
		}
		fmt.Fprintln(stderr, printable.String(strings.ReplaceAll(line, "\t", " ")))
	}
}
