package submit

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobopt"
	"github.com/unum-os/unum/internal/job/slurmopt"
	"github.com/unum-os/unum/internal/sys/signals"
)

// Slurm's defaults.
const (
	// defaultNice is the adjustment of --nice without a value.
	defaultNice = 100
	// defaultWarning is how many seconds before the time limit --signal sends its signal.
	defaultWarning = 60
)

// The options of sbatch, by what Unum does with them. Each is [LETTER,]NAME, followed by = if it needs a value and by
// ? if it may have one.
const (
	slurmHonoured = `a,array= b,begin= D,chdir= comment= C,constraint= cpus-per-gpu= c,cpus-per-task= deadline= d,dependency=
		e,error= x,exclude= exclusive? export= G,gpus= gpus-per-node= gpus-per-task= gres= H,hold i,input= J,job-name=
		kill-on-invalid-dep= L,licenses= mail-type= mail-user= mem= mem-per-cpu= mem-per-gpu= mincpus= movable? nice? no-requeue w,nodelist= N,nodes= n,ntasks=
		ntasks-per-gpu= ntasks-per-node= tasks-per-node= open-mode= o,output= parsable priority= Q,quiet requeue signal= test-only t,time=
		p,partition= reservation= W,wait wckey= workdir=`
	slurmCommandLine = `h,help ignore-pbs usage V,version wrap=`
	slurmSite        = `A,account= M,clusters= q,qos=`
	slurmHints       = `acctg-freq= contiguous S,core-spec= cores-per-socket= cpu-bind= cpu-freq= m,distribution= B,extra-node-info=
		get-user-env? gpu-bind= gpu-freq= gres-flags= hint= mem-bind= network= k,no-kill? ntasks-per-core= ntasks-per-socket=
		s,oversubscribe prefer= profile= propagate? sockets-per-node= spread-job switches= threads-per-core= time-min= tmp=
		use-min-nodes v,verbose wait-all-nodes=`
	slurmRefused = `batch= bb= bbf= container= export-file= gid= gpus-per-socket= F,nodefile=
		O,overcommit reboot tres-per-task= uid=`
)

func parseOptionTable(specs ...string) (options []slurmopt.Option) {
	for spec := range strings.FieldsSeq(strings.Join(specs, " ")) {
		var o slurmopt.Option
		if letter, rest, ok := strings.Cut(spec, ","); ok {
			o.Short, spec = rune(letter[0]), rest
		}
		o.Name = strings.TrimRight(spec, "=?")
		switch spec[len(o.Name):] {
		case "=":
			o.Arg = slurmopt.Required
		case "?":
			o.Arg = slurmopt.Optional
		}
		options = append(options, o)
	}
	return options
}

var (
	slurmOptions     = parseOptionTable(slurmHonoured, slurmCommandLine, slurmSite, slurmHints, slurmRefused)
	slurmHintOptions = parseOptionTable(slurmHints)
)

// scanLine reads the options of a directive, which has no operands.
func (j *job) scanLine(options []slurmopt.Option, words []string) []slurmopt.Found {
	found, operands, err := slurmopt.ScanAll(options, words)
	if err == nil && len(operands) > 0 && (operands[0] == "hetjob" || operands[0] == "packjob") {
		err = errors.New("heterogeneous jobs are not supported; ask for the largest part on every node, or submit the parts separately")
	} else if err == nil && len(operands) > 0 {
		err = fmt.Errorf("%q is not an option; quote a value that contains blanks, and start a comment with #", operands[0])
	}
	j.fault(err)
	return found
}

func (j *job) applySlurmLine(words []string) { j.applySlurm(j.scanLine(slurmOptions, words)) }

// shownOptions become tags, so that squeue and scontrol can show them.
var shownOptions = []string{"constraint", "cpus-per-task", "exclude", "input", "mem-per-cpu", "nodelist"}

func (j *job) applySlurm(found []slurmopt.Found) {
	for _, f := range found {
		if err := j.setSlurm(f.Name, f.Value); err != nil {
			j.fault(fmt.Errorf("--%s %w", f.Name, err))
		} else if slices.Contains(shownOptions, f.Name) {
			j.req.Tags[f.Name] = shortened(f.Value)
		}
	}
}

// setSlurm applies one option. Its error continues a sentence that begins with the option's name.
func (j *job) setSlurm(name, v string) (err error) {
	r, s := j.req, &j.shape
	delete(j.gpuTypes, name) // an option replaces its earlier use
	switch name {
	case "job-name":
		return j.setName(v)
	case "output":
		return j.setPath(&r.Stdout, noneAsNull(v))
	case "error":
		return j.setPath(&r.Stderr, noneAsNull(v))
	case "input":
		return j.setPath(&r.Stdin, noneAsNull(v))
	case "chdir":
		return j.setPath(&j.dir, v)
	case "workdir":
		return errors.New("is no longer an option of Slurm; use --chdir")
	case "open-mode":
		r.Append = strings.HasPrefix(v, "a")
		return oneOf(v, "append", "truncate", "a", "t")
	case "export":
		return j.setExport(v)

	case "nodes":
		return j.setNodeRange(v)
	case "ntasks":
		s.tasks, err = parseCount(v)
	case "ntasks-per-node", "tasks-per-node":
		s.tasksPerNode, err = parseCount(v)
	case "ntasks-per-gpu":
		s.tasksPerGPU, err = parseCount(v)
	case "cpus-per-task":
		s.cpusPerTask, err = parseCount(v)
	case "cpus-per-gpu":
		s.cpusPerGPU, err = parseCount(v)
	case "mincpus":
		s.minCPUs, err = parseCount(v)
	case "mem":
		return j.setSlurmMemory(v, perNode)
	case "mem-per-cpu":
		return j.setSlurmMemory(v, perCPU)
	case "mem-per-gpu":
		return j.setSlurmMemory(v, perGPU)
	case "gres":
		return j.setGres(v)
	case "gpus":
		s.gpus, err = j.parseTyped(name, queuestate.GPU, v)
	case "gpus-per-node":
		s.gpusPerNode, err = j.parseTyped(name, queuestate.GPU, v)
	case "gpus-per-task":
		s.gpusPerTask, err = j.parseTyped(name, queuestate.GPU, v)
	case "exclusive":
		r.Exclusive = true
		return oneOf(cmp.Or(v, "user"), "user", "mcs", "topo")
	case "constraint":
		return j.setConstraint(v)
	case "nodelist":
		r.On, err = parseNodes(v)
		s.listed = int64(len(r.On))
	case "exclude":
		r.NotOn, err = parseNodes(v)
	case "time":
		var d time.Duration
		d, err = slurmopt.ParseDuration(v)
		j.setTime(d)

	case "array":
		r.Array, r.ArrayLimit, err = parseArray(v)
	case "dependency":
		return j.setDependencies(v)
	case "kill-on-invalid-dep":
		if v == "no" {
			j.remark("--kill-on-invalid-dep=no has no effect: a job whose dependency has failed is always cancelled")
		}
		return oneOf(v, "yes", "no")
	case "begin":
		r.Begin, err = stamp(slurmopt.ParseTime(v, j.now, false))
	case "deadline":
		r.Deadline, err = stamp(slurmopt.ParseTime(v, j.now, false))
	case "priority":
		return j.setPriority(v)
	case "nice":
		err = j.setPriority(cmp.Or(v, fmt.Sprint(defaultNice)))
		r.Priority = -r.Priority
	case "hold":
		r.Held = true
	case "movable": // Unum's own
		value, err := jobopt.Find(name).Parse(jobopt.Submit, cmp.Or(v, "yes"))
		r.Movable = &value.On
		return err
	case "requeue", "no-requeue":
		r.NoRestart = name == "no-requeue"
	case "signal":
		return j.setSignal(v)

	case "wait":
		j.wait = true
	case "parsable":
		j.parsable = true
	case "quiet":
		j.quiet = true
	case "test-only":
		r.TestOnly = true
	case "help", "ignore-pbs", "usage", "version", "wrap":
		if j.at.line > 0 {
			return errors.New("works only on the command line")
		}

	case "licenses":
		if r.Licenses = nil; v != "" {
			return j.addLicenses(v)
		}
	case "reservation":
		r.Reservation = api.Text(v)
	case "mail-type":
		return j.addMailEvents(v)
	case "mail-user":
		j.mail().To = api.Text(v)
	case "comment", "partition", "wckey":
		r.Tags[name] = api.Text(v)
	case "account", "qos": // no remark, because scripts read the job's ID from both streams
		r.Tags[name] = api.Text(v)
	case "clusters":
		j.ignore("--" + name)
	default:
		if !slices.ContainsFunc(slurmHintOptions, func(o slurmopt.Option) bool { return o.Name == name }) {
			return errors.New("is not supported")
		}
		j.ignore("--" + name)
	}
	return err
}

func noneAsNull(path string) string {
	if strings.EqualFold(path, "none") {
		return os.DevNull
	}
	return path
}

func oneOf(v string, choices ...string) error {
	if !slices.Contains(choices, v) {
		return fmt.Errorf("%q: want one of %s", v, strings.Join(choices, ", "))
	}
	return nil
}

func stamp(t time.Time, err error) (*timestamppb.Timestamp, error) { return timestamppb.New(t), err }

func (j *job) setName(v string) error {
	if j.req.Name = v; v == "" {
		return errors.New("needs a name")
	}
	return nil
}

// setTime sets the time limit. An explicit 0 means none, and so overrides a partition's default.
func (j *job) setTime(d time.Duration) { j.req.Time = durationpb.New(d) }

func (j *job) setPriority(v string) error {
	n, err := parseInt(v, -math.MaxInt32, math.MaxInt32)
	j.req.Priority = int32(n)
	return err
}

// parseNodes returns the distinct names of a host list, which may be empty.
func parseNodes(v string) ([]string, error) {
	if v == "" {
		return nil, nil
	}
	hosts, err := slurmopt.ParseHosts(api.Text(v))
	slices.Sort(hosts)
	return slices.Compact(hosts), err
}

func (j *job) setNodeRange(v string) error {
	from, to, isRange := strings.Cut(v, "-")
	if !isRange {
		to = from
	}
	least, err1 := parseCount(from)
	most, err2 := parseCount(to)
	if err1 != nil || err2 != nil || most < least {
		return fmt.Errorf("%q: want a number of nodes, or a range such as 2-4", v)
	}
	j.shape.minNodes, j.shape.maxNodes = least, most
	return nil
}

func (j *job) setSlurmMemory(v string, per memoryUnit) error {
	bytes, err := slurmopt.ParseMemory(v)
	if err != nil {
		return err
	}
	return j.setMemory(bytes, per)
}

// setGres reads a list of NAME[:TYPE][:COUNT].
func (j *job) setGres(v string) (err error) {
	clear(j.shape.resources)
	if strings.EqualFold(v, "none") {
		return nil
	}
	for item := range strings.SplitSeq(api.Text(v), ",") {
		name, rest, more := strings.Cut(strings.TrimPrefix(item, "gres/"), ":")
		if name == "" || strings.Contains(name, "=") {
			return fmt.Errorf("%q: want NAME[:TYPE][:COUNT], such as gpu:2", v)
		}
		n := int64(1)
		if more {
			if n, err = j.parseTyped("gres", name, rest); err != nil {
				return err
			}
		}
		j.shape.resources[name] += n
	}
	return nil
}

// parseTyped reads COUNT, TYPE:COUNT or TYPE from an option for a resource. Only GPUs have types.
func (j *job) parseTyped(option, resource, v string) (int64, error) {
	kind, count, both := strings.Cut(v, ":")
	switch {
	case both:
	case v == "" || strings.ContainsAny(v[:1], "-$") || strings.Trim(v, "0123456789.") == "":
		kind, count = "", v
	default:
		count = "1"
	}
	n, err := parseInt(count, 0, maxCount)
	switch {
	case kind == "" || n == 0:
	case resource == queuestate.GPU:
		j.gpuTypes[option] = append(j.gpuTypes[option], strings.ToLower(api.Text(kind)))
	default:
		j.remark("the type %s is ignored: the job may get any %s", kind, resource)
	}
	return n, err
}

// setSignal reads [B:]SIGNAL[@SECONDS].
func (j *job) setSignal(v string) error {
	spec, scriptOnly := strings.CutPrefix(v, "B:")
	name, when, timed := strings.Cut(spec, "@")
	sig, err := signals.Parse(name)
	seconds := int64(defaultWarning)
	if timed && err == nil {
		seconds, err = parseInt(when, 0, math.MaxUint16)
	}
	if err != nil || sig == 0 {
		return fmt.Errorf("%q: want [B:]SIGNAL[@SECONDS], such as B:USR1@60", v)
	}
	j.req.Signal, j.req.SignalBefore, j.req.SignalScriptOnly = int32(sig), durationpb.New(time.Duration(seconds)*time.Second), scriptOnly
	return nil
}

// setExport reads ALL, NONE, or a list of variables that may include ALL.
func (j *job) setExport(v string) error {
	j.cleanEnv, j.setEnv = true, nil
	return j.export(slices.DeleteFunc(splitList(v), func(item string) bool {
		all := strings.EqualFold(item, "ALL")
		j.cleanEnv = j.cleanEnv && !all
		return all || strings.EqualFold(item, "NONE") || strings.EqualFold(item, "NIL")
	}))
}
