package slurm

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/cli/submit"
	"github.com/unum-os/unum/internal/job/slurmopt"
)

const (
	sacctFormat = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode"
	sacctLong   = "JobID,JobIDRaw,JobName,Partition,MaxRSS,NTasks,AllocCPUS,Elapsed,State,ExitCode,TotalCPU,ReqMem,ReqTRES,AllocTRES"
	sacctBrief  = "JobID,State,ExitCode"
)

var sacctOptions = []option{
	{"accounts", 'A', "LIST", "only jobs of these accounts"},
	{"allclusters", 'L', "", "no effect: there is one cluster"},
	{"allocations", 'X', "", "omit steps"},
	{"allusers", 'a', "", "jobs of all users"},
	{"array", 0, "", "one line for each task of an array"},
	{"brief", 'b', "", "the fields " + sacctBrief},
	{"clusters", 'M', "NAME", "no effect: there is one cluster"},
	{"delimiter", 0, "TEXT", "the delimiter of --parsable and --parsable2"},
	{"endtime", 'E', "TIME", "only jobs submitted until then"},
	{"format", 'o', "LIST", "the fields, such as JobID,State%20"},
	{"helpformat", 'e', "", "list the fields"},
	{"jobs", 'j', "LIST", "only these jobs, of any user and age"},
	{"long", 'l', "", "more fields"},
	{"name", 0, "LIST", "only jobs with these names"},
	{"noconvert", 0, "", "show requested memory in MiB, and used memory in bytes"},
	{"nodelist", 'N', "HOSTS", "only jobs on these nodes"},
	{"noheader", 'n', "", "omit the header"},
	{"parsable", 'p', "", "end each field with |"},
	{"parsable2", 'P', "", "separate the fields with |"},
	{"partition", 'r', "LIST", "only jobs of these partitions"},
	{"qos", 'q', "LIST", "only jobs with these QOS"},
	{"starttime", 'S', "TIME", "omit jobs that ended earlier; the default is midnight"},
	{"state", 's', "LIST", "only jobs in these states"},
	{"uid", 0, "LIST", "the same as --user"},
	{"units", 0, "K|M|G|T|P", "show memory in this unit"},
	{"user", 'u', "LIST", "only jobs of these users"},
}

func accounted(name string, width int, text func(job) string) field[job] {
	return field[job]{names: name, header: name, width: width, text: text}
}

func accountedText(name string, width int, text func(job) string) field[job] {
	return field[job]{names: name, header: name, width: width, text: text, free: true}
}

var sacctFields = fields[job]{
	accountedText("Account", 10, tag("account", "")),
	accounted("AllocCPUS", 10, func(j job) string { return number(j.cpus()) }),
	accounted("AllocNodes", 10, func(j job) string { return number(len(j.Nodes)) }),
	accountedText("AllocTRES", 10, allocatedTRES),
	unmeasured("AveCPU", 10), unmeasured("AveDiskRead", 14), unmeasured("AveDiskWrite", 14), unmeasured("AveRSS", 10), unmeasured("AveVMSize", 10),
	accounted("Cluster", 10, func(job) string { return cluster }),
	ofJob(accountedText("Comment", 14, tag("comment", ""))),
	ofJob(accountedText("Constraints", 19, tag("constraint", ""))),
	accounted("CPUTime", 10, func(j job) string { return longDuration(j.elapsed().Truncate(time.Second) * time.Duration(j.cpus())) }),
	accounted("CPUTimeRAW", 10, func(j job) string { return number(int64(j.elapsed().Seconds()) * j.cpus()) }),
	ofJob(accounted("DerivedExitCode", 15, derivedExitCode)),
	accounted("Elapsed", 10, func(j job) string { return longDuration(j.elapsed()) }),
	accounted("ElapsedRaw", 10, func(j job) string { return number(int64(j.elapsed().Seconds())) }),
	accounted("End", 19, func(j job) string { return timeText(j.End, "Unknown") }),
	accounted("ExitCode", 8, accountedExit),
	accounted("JobID", -12, job.id),
	accounted("JobIDRaw", -12, job.rawID),
	accountedText("JobName", 10, job.name),
	unmeasured("MaxDiskRead", 12), unmeasured("MaxDiskWrite", 12),
	accounted("MaxRSS", 10, maxRSS),
	unmeasured("MaxVMSize", 10),
	ofJob(accounted("Moves", 5, job.moveCount)), // Unum's own
	accounted("NCPUS", 10, func(j job) string { return number(j.cpus()) }),
	accounted("NNodes", 8, func(j job) string { return number(j.nodes()) }),
	accounted("NodeList", 15, func(j job) string { return cmp.Or(j.hosts(), "None assigned") }),
	accounted("NTasks", 8, stepTasks),
	ofJob(accountedText("Partition", 10, job.partition)),
	ofJob(accounted("Priority", 10, func(j job) string { return number(j.Priority) })),
	ofJob(accountedText("QOS", 10, tag("qos", defaultQOS))),
	ofJob(accounted("Reason", 22, job.reason)),
	accounted("ReqCPUS", 8, func(j job) string { return number(j.cpus()) }),
	ofJob(accounted("ReqMem", 10, func(j job) string { return j.memory() })),
	accounted("ReqNodes", 8, func(j job) string { return number(j.nodes()) }),
	ofJob(accountedText("ReqTRES", 10, job.tres)),
	ofJob(accountedText("Reservation", 20, func(j job) string { return j.Reservation })),
	accounted("Start", 19, actualStart),
	accounted("State", 10, job.state),
	accounted("Submit", 19, func(j job) string { return timeText(j.Submitted, "Unknown") }),
	ofJob(accountedText("SubmitLine", 20, tag(submit.LineTag, ""))),
	ofJob(accountedText("SystemComment", 15, job.moves)),
	unmeasured("SystemCPU", 10),
	ofJob(accounted("Timelimit", 10, func(j job) string { return j.limit(0, longDuration) })),
	ofJob(accounted("TimelimitRaw", 10, limitMinutes)),
	accounted("TotalCPU", 10, totalCPU),
	ofJob(accounted("UID", 6, func(j job) string { return number(j.Uid) })),
	ofJob(accountedText("User", 9, job.user)),
	unmeasured("UserCPU", 10),
	ofJob(accountedText("WCKey", 10, tag("wckey", ""))),
	ofJob(accountedText("WorkDir", 20, job.workDir)),
}

// unmeasured is a field that Unum does not measure. It is empty, as in Slurm without the plugin that gathers it.
func unmeasured(name string, width int) field[job] {
	return accounted(name, width, func(job) string { return "" })
}

func maxRSS(j job) string {
	switch {
	case j.PeakBytes == 0:
		return ""
	case j.unit == unconverted:
		return number(j.PeakBytes)
	}
	return sizeText(j.PeakBytes>>10<<10, cmp.Or(j.unit, 'K'))
}

// accountedExit leaves the signal of a cancellation or a time limit to the script's line.
func accountedExit(j job) string {
	if j.terminated() {
		return "0:0"
	}
	return j.exitCode()
}

func stepTasks(j job) string {
	if j.step == nil {
		return ""
	}
	return j.Tags["ntasks"]
}

func allocatedTRES(j job) string {
	if len(j.Nodes) == 0 {
		return ""
	}
	return j.tres()
}

func limitMinutes(j job) string {
	return j.limit(0, func(d time.Duration) string { return number(int64((d + time.Minute - 1) / time.Minute)) })
}

func actualStart(j job) string {
	if j.pending() { // its Start is an estimate
		return "Unknown"
	}
	return timeText(j.Start, "None")
}

func sacct(ctx context.Context, c *call) error {
	var f filter
	var formats []string
	var until time.Time
	var unit rune
	now := time.Now()
	for _, o := range c.options {
		var err error
		switch o.Name {
		case "helpformat":
			for _, field := range sacctFields {
				fmt.Fprintln(c.out, field.names)
			}
			return nil
		case "brief":
			formats = append(formats, sacctBrief)
		case "long":
			formats = append(formats, sacctLong)
		case "noconvert":
			unit = cmp.Or(unit, unconverted)
		case "units":
			unit, err = parseUnit(o.Value)
		case "format":
			formats = append(formats, o.Value)
		case "starttime":
			f.since, err = slurmopt.ParseTime(o.Value, now, true)
		case "endtime":
			until, err = slurmopt.ParseTime(o.Value, now, true)
		case "allclusters", "allocations", "allusers", "array", "delimiter", "noheader", "parsable", "parsable2":
		default:
			err = f.set(o)
		}
		if err != nil {
			return err
		}
	}
	if formats == nil {
		formats = []string{cmp.Or(os.Getenv("SACCT_FORMAT"), sacctFormat)}
	}
	l, err := ruledLayout(c, sacctFields, strings.Join(formats, ","))
	if err != nil {
		return err
	}
	if !c.has("allusers") {
		f.preferOwn()
	}
	if f.since.IsZero() && len(f.ids) == 0 {
		f.since = time.Date(now.Year(), now.Month(), now.Day(), 0, 0, 0, 0, now.Location())
	}
	if !until.IsZero() && until.Before(f.since) {
		return fmt.Errorf("the start time %s is after the end time; choose an earlier --starttime", f.since.Format(time.DateTime))
	}
	// A script that asks only for the state gets one word for each job.
	onlyState := len(l.columns) == 1 && l.has("State")
	listsSteps := !c.has("allocations") && (!onlyState || slices.ContainsFunc(f.ids, func(id jobID) bool { return id.step }))
	f.steps = listsSteps || l.has("DerivedExitCode")
	jobs, err := c.jobs(ctx, &f)
	if err != nil {
		return err
	}
	if !until.IsZero() && until.Before(now) { // "now" must include a job whose stamp comes from a clock that is ahead
		jobs = slices.DeleteFunc(jobs, func(j job) bool { return j.Submitted.AsTime().After(until) })
	}
	if jobs = f.apply(jobs); c.has("array") {
		jobs = expand(jobs)
	}
	for i := range jobs {
		jobs[i].unit = unit
	}
	if listsSteps {
		jobs = withSteps(jobs, f.ids)
	}
	return l.write(c.out, !c.has("noheader"), jobs)
}
