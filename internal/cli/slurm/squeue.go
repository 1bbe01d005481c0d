package slurm

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/slurmopt"
	"github.com/unum-os/unum/internal/sched/queue"
)

// finishedShown is how long squeue and scontrol can show a job after its end. It is Slurm's default MinJobAge.
const finishedShown = 5 * time.Minute

const (
	squeueFormat = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R"
	squeueLong   = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R"
	squeueSteps  = "%.15i %.8j %.9P %.8u %.9M %N"
	squeueStart  = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R"
)

var squeueOptions = []option{
	{"account", 'A', "LIST", "only jobs of these accounts"},
	{"all", 'a', "", "all partitions, which is the default"},
	{"array", 'r', "", "one line for each task of an array"},
	{"clusters", 'M', "NAME", "begin with the line CLUSTER: NAME"},
	{"format", 'o', "FORMAT", "columns by letter, such as '%.10i %j %T'"},
	{"Format", 'O', "LIST", "columns by name, such as JobID:.10,Name,State"},
	{"jobs", 'j', "LIST", "only these jobs"},
	{"licenses", 'L', "LIST", "only jobs that need these licences"},
	{"long", 'l', "", "more columns"},
	{"me", 0, "", "only your jobs"},
	{"name", 'n', "LIST", "only jobs with these names"},
	{"nodelist", 'w', "HOSTS", "only jobs on these nodes"},
	{"noheader", 'h', "", "omit the header"},
	{"partition", 'p', "LIST", "only jobs of these partitions"},
	{"qos", 'q', "LIST", "only jobs with these QOS"},
	{"reservation", 'R', "NAME", "only jobs of this reservation"},
	{"sort", 'S', "LIST", "sort by these format letters, such as u,-M"},
	{"start", 0, "", "show when pending jobs are likely to start"},
	{"states", 't', "LIST", "only jobs in these states; all includes recently finished jobs"},
	{"steps", 's', "[LIST]", "list the running steps, or those with these IDs"},
	{"user", 'u', "LIST", "only jobs of these users"},
	{"users", 0, "LIST", "the same as --user"},
}

var squeueFields = fields[job]{
	{letter: 'i', names: "JobArrayID", header: "JOBID", text: job.id, key: func(j job) int64 { return int64(j.Job) }},
	{letter: 'A', names: "JobID", header: "JOBID", text: job.rawID, key: func(j job) int64 { return int64(j.Job) }},
	{letter: 'F', names: "ArrayJobID", header: "ARRAY_JOB_ID", text: func(j job) string { return number(j.Submission) }, key: func(j job) int64 { return int64(j.Submission) }},
	{letter: 'K', names: "ArrayTaskID", header: "ARRAY_TASK_ID", text: func(j job) string { return cmp.Or(j.index(), "N/A") }, key: func(j job) int64 { return int64(j.GetIndex()) }},
	{letter: 'j', names: "Name", header: "NAME", text: job.name, free: true},
	{letter: 'u', names: "UserName", header: "USER", text: job.user, free: true},
	{letter: 'U', names: "UserID", header: "UID", text: func(j job) string { return number(j.Uid) }, key: func(j job) int64 { return int64(j.Uid) }},
	{letter: 't', names: "StateCompact", header: "ST", text: job.code},
	{letter: 'T', names: "State", header: "STATE", text: job.state},
	{letter: 'M', names: "TimeUsed", header: "TIME", text: func(j job) string { return shortDuration(j.elapsed()) }, key: func(j job) int64 { return int64(j.elapsed()) }},
	{letter: 'l', names: "TimeLimit", header: "TIME_LIMIT", text: func(j job) string { return j.limit(0, shortDuration) }, key: func(j job) int64 { return timeLeft(j, 0) }},
	{letter: 'L', names: "TimeLeft", header: "TIME_LEFT", text: func(j job) string { return j.limit(j.elapsed(), shortDuration) }, key: func(j job) int64 { return timeLeft(j, j.elapsed()) }},
	{letter: 'D', names: "NumNodes", header: "NODES", text: func(j job) string { return number(j.nodes()) }, key: job.nodes},
	{letter: 'C', names: "NumCPUs", header: "CPUS", text: func(j job) string { return number(j.cpus()) }, key: job.cpus},
	{letter: 'm', names: "MinMemory", header: "MIN_MEMORY", text: job.minMemory, key: func(j job) int64 { return j.Each.GetMemoryBytes() }},
	{letter: 'b', names: "tres-per-node Gres", header: "TRES_PER_NODE", text: func(j job) string { return resourcesText(j.Each, "N/A") }, free: true},
	{letter: 'N', names: "NodeList", header: "NODELIST", text: job.hosts},
	{letter: 'Y', names: "SchedNodes", header: "SCHEDNODES", text: func(job) string { return "(null)" }},
	{letter: 'R', names: "ReasonList", header: "NODELIST(REASON)", text: hostsOrReason},
	{letter: 'r', names: "Reason", header: "REASON", text: job.reason},
	{letter: 'P', names: "Partition", header: "PARTITION", text: job.partition, free: true},
	{letter: 'a', names: "Account", header: "ACCOUNT", text: tag("account", "(null)"), free: true},
	{letter: 'q', names: "QOS", header: "QOS", text: tag("qos", defaultQOS), free: true},
	{letter: 'k', names: "Comment", header: "COMMENT", text: tag("comment", "(null)"), free: true},
	{letter: 'V', names: "SubmitTime", header: "SUBMIT_TIME", text: func(j job) string { return timeText(j.Submitted, "N/A") }},
	{letter: 'S', names: "StartTime", header: "START_TIME", text: func(j job) string { return timeText(j.Start, "N/A") }},
	{letter: 'e', names: "EndTime", header: "END_TIME", text: func(j job) string { return timeText(j.expectedEnd(), "N/A") }},
	{letter: 'Z', names: "WorkDir", header: "WORK_DIR", text: job.workDir, free: true},
	{letter: 'o', names: "Command", header: "COMMAND", text: job.command, free: true},
	{letter: 'Q', names: "PriorityLong", header: "PRIORITY", text: func(j job) string { return number(j.Priority) }, key: rank},
	{letter: 'p', names: "Priority", header: "PRIORITY", text: func(j job) string { return number(j.Priority) }, key: rank},
	{letter: 'E', names: "Dependency", header: "DEPENDENCY", text: job.dependencies},
	{letter: 'B', names: "BatchHost", header: "EXEC_HOST", text: func(j job) string { return j.batchHost("n/a") }},
	{letter: 'c', names: "MinCPUs", header: "MIN_CPUS", text: job.minCPUs, key: func(j job) int64 { n, _ := strconv.ParseInt(j.minCPUs(), 10, 64); return n }},
	{letter: 'w', names: "WCKey", header: "WCKEY", text: tag("wckey", "(null)"), free: true},
	{letter: 'W', names: "Licenses", header: "LICENSES", text: job.licenses, free: true},
	{letter: 'v', names: "Reservation", header: "RESERVATION", text: job.reservation, free: true},
	{letter: 'f', names: "Feature", header: "FEATURES", text: tag("constraint", "(null)"), free: true},
	{letter: 'n', names: "ReqNodes", header: "REQ_NODES", text: tag("nodelist", ""), free: true},
	{letter: 'x', names: "ExcNodes", header: "EXC_NODES", text: tag("exclude", ""), free: true},
	{letter: 'y', names: "Nice", header: "NICE", text: job.nice, key: func(j job) int64 { return -int64(j.Priority) }},
	{names: "cpus-per-task", header: "CPUS_PER_TASK", text: tag("cpus-per-task", "1")},
	{names: "Requeue", header: "REQUEUE", text: job.requeue},
	{names: "Cluster", header: "CLUSTER", text: func(job) string { return cluster }},
	{names: "Deadline", header: "DEADLINE", text: func(j job) string { return timeText(j.Deadline, "N/A") }},
	{names: "NumTasks", header: "TASKS", text: tag("ntasks", "1")},
	{names: "RestartCnt", header: "RESTART_COUNT", text: func(j job) string { return number(max(j.Starts, 1) - 1) }},
	{names: "StdErr", header: "STDERR", text: job.stderr, free: true},
	{names: "StdOut", header: "STDOUT", text: job.stdout, free: true},
	{names: "tres-alloc tres", header: "TRES_ALLOC", text: job.tres, free: true},
}

// rank orders jobs by priority. A held job has the lowest.
func rank(j job) int64 {
	if queue.Code(j.Reason) == queue.Held {
		return math.MinInt64
	}
	return int64(j.Priority)
}

func timeLeft(j job, used time.Duration) int64 {
	return cmp.Or(int64(j.TimeLimit.AsDuration()), 1<<63-1) - int64(used)
}

func hostsOrReason(j job) string {
	if j.pending() || failureNames[j.State] != "" {
		return "(" + j.reason() + ")"
	}
	return j.hosts()
}

func squeue(ctx context.Context, c *call) error {
	var f filter
	letters, names, order := squeueFormat, "", "P,t,-p"
	if c.has("start") {
		letters, order = squeueStart, "S"
	}
	if c.has("long") {
		letters = squeueLong
	} else if !c.has("start") {
		letters, names = cmp.Or(os.Getenv("SQUEUE_FORMAT"), letters), os.Getenv("SQUEUE_FORMAT2")
	}
	if f.steps = c.has("steps"); f.steps {
		letters, names = squeueSteps, ""
	}
	for _, o := range c.options {
		switch o.Name {
		case "format":
			letters, names = o.Value, ""
		case "Format":
			letters, names = "", o.Value
		case "sort":
			order = o.Value
		case "steps":
			if o.Value == "" {
				break
			}
			if err := f.set(slurmopt.Found{Name: "jobs", Value: o.Value}); err != nil {
				return err
			}
		case "all", "array", "long", "noheader", "start":
		default:
			if err := f.set(o); err != nil {
				return err
			}
		}
	}
	l, err := squeueFields.parse(letters, names)
	if err != nil {
		return err
	}
	compare, err := squeueFields.parseOrder(order)
	if err != nil {
		return err
	}
	switch {
	case f.states != nil:
	case c.has("start"):
		f.set(slurmopt.Found{Name: "states", Value: "PD"})
	default:
		f.set(slurmopt.Found{Name: "states", Value: "PD,R,S,CG"})
	}
	for state := range f.states {
		if state >= api.QueueEntry_COMPLETED || len(f.ids) > 0 {
			f.since = time.Now().Add(-finishedShown)
		}
	}
	jobs, err := c.jobs(ctx, &f)
	if errs.Transient(err) { // after any other first line, JupyterHub concludes that the job has gone
		fmt.Fprintln(c.errOut, "slurm_load_jobs error: Unable to contact slurm controller (connect failure)")
	}
	if err != nil {
		return err
	}
	if len(jobs) == 0 && len(f.ids) == 1 { // Slurm complains only about a single ID
		fmt.Fprintln(c.errOut, "slurm_load_jobs error:", invalidJob)
		return exitCode(1)
	}
	if jobs = f.apply(jobs); c.has("array") {
		jobs = expand(jobs)
	}
	if f.steps {
		jobs = slices.DeleteFunc(withSteps(jobs, f.ids), func(j job) bool { return j.step == nil || j.finished() })
		for i, col := range l.columns {
			if col.letter == 'i' {
				l.columns[i].field = &field[job]{header: "STEPID", text: job.id}
			}
		}
	}
	slices.SortStableFunc(jobs, compare)
	c.nameCluster()
	if c.has("long") && !c.has("noheader") {
		fmt.Fprintln(c.out, time.Now().Format(time.ANSIC))
	}
	return l.write(c.out, !c.has("noheader"), jobs)
}
