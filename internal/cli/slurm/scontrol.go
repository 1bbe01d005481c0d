package slurm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cli/submit/slurmopt"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/batch"
)

const scontrolCommands = "requeue ID, hold ID, release ID, ping, version, show job [ID], show node [HOSTS],\n" +
	"show partition, show config, show hostnames [HOSTS], show hostlist HOSTS"

var scontrolOptions = []option{
	{"clusters", 'M', "NAME", "no effect: there is one cluster"},
	{"details", 'd', "", "no effect: all details are shown"},
	{"oneliner", 'o', "", "one line for each job, node or partition"},
}

func scontrol(ctx context.Context, c *call) error {
	words := c.operands
	if len(words) == 0 {
		return errors.New("no command; the commands are " + strings.ReplaceAll(scontrolCommands, "\n", " "))
	}
	verb, words := strings.ToLower(words[0]), words[1:]
	if verb == "show" && len(words) > 0 {
		what, value, attached := strings.Cut(words[0], "=")
		if verb, words = "show "+strings.ToLower(what), words[1:]; attached {
			words = append([]string{value}, words...)
		}
	}
	argument := strings.Join(words, ",")
	if len(words) > 0 && (argument == "" || slices.Contains([]string{"ping", "version", "show config"}, verb)) {
		return fmt.Errorf("%s: unexpected argument %q", verb, argument)
	}
	switch verb {
	case "requeue":
		return c.control(ctx, api.ChangeQueueRequest_REQUEUE, argument)
	case "hold", "uhold":
		return c.control(ctx, api.ChangeQueueRequest_HOLD, argument)
	case "release":
		return c.control(ctx, api.ChangeQueueRequest_RELEASE, argument)
	case "ping":
		return c.ping(ctx)
	case "version":
		return c.printVersion()
	case "show job", "show jobs", "show jobid":
		return c.showJobs(ctx, argument)
	case "show node", "show nodes":
		return c.showNodes(ctx, argument)
	case "show partition", "show partitions", "show part":
		return c.showPartition(ctx, argument)
	case "show config":
		return c.showConfig()
	case "show hostname", "show hostnames":
		hosts, err := slurmopt.ParseHosts(cmp.Or(argument, os.Getenv("SLURM_JOB_NODELIST")))
		if err == nil {
			_, err = fmt.Fprintln(c.out, strings.Join(hosts, "\n"))
		}
		return err
	case "show hostlist":
		hosts, err := parseHostsOrFile(argument)
		if err == nil {
			_, err = fmt.Fprintln(c.out, hostList(hosts))
		}
		return err
	}
	return fmt.Errorf("unsupported command %q; the commands are %s", verb, strings.ReplaceAll(scontrolCommands, "\n", " "))
}

// control holds, releases or requeues jobs.
func (c *call) control(ctx context.Context, op api.ChangeQueueRequest_Op, list string) error {
	if key, value, ok := strings.Cut(list, "="); ok && strings.EqualFold(key, "JobId") {
		list = value
	}
	ids, err := wholeJobs([]string{list})
	if err != nil {
		return err
	}
	for _, id := range ids {
		if len(id.indexes) > 0 && op != api.ChangeQueueRequest_REQUEUE {
			return fmt.Errorf("job %s: only the whole array %d can be held or released", id.text, id.job)
		}
	}
	if err := c.dial(ctx); err != nil {
		return err
	}
	var faults []error
	for _, id := range ids {
		if ctx.Err() != nil {
			return errors.Join(append(faults, context.Cause(ctx))...)
		}
		ctx, cancel := changeContext(ctx)
		if err := c.change(ctx, op, id.job, id.indexes); err != nil {
			faults = append(faults, fmt.Errorf("job %s: %w", id.text, err))
		}
		cancel()
	}
	return errors.Join(faults...)
}

func (c *call) ping(ctx context.Context) error {
	host, _ := os.Hostname()
	_, err := c.nodes(ctx, "")
	state := "UP"
	if err != nil {
		state = "DOWN"
	}
	fmt.Fprintf(c.out, "Slurmctld(primary) at %s is %s\n", host, state)
	return err
}

// record formats the lines of a job, node or partition.
func (c *call) record(lines ...string) string {
	for i, line := range lines {
		lines[i] = printable.String(line)
	}
	if c.has("oneliner") {
		return strings.Join(lines, " ") + "\n"
	}
	return strings.Join(lines, "\n   ") + "\n\n"
}

func (c *call) showJobs(ctx context.Context, list string) error {
	f := filter{since: time.Now().Add(-finishedShown)}
	if list != "" {
		if err := f.set(slurmopt.Found{Name: "jobs", Value: list}); err != nil {
			return err
		}
	}
	jobs, err := c.jobs(ctx, &f)
	if err != nil {
		return err
	}
	var text strings.Builder
	for _, j := range jobs {
		text.WriteString(c.record(jobLines(j)...))
	}
	if len(jobs) == 0 && list == "" {
		text.WriteString("No jobs in the system\n")
	}
	_, err = io.WriteString(c.out, text.String())
	return errors.Join(append(unknownJobs(f.ids, jobs), err)...)
}

func jobLines(j job) []string {
	array := ""
	if j.index() != "" {
		array = fmt.Sprintf(" ArrayJobId=%d ArrayTaskId=%s", j.Submission, j.index())
	}
	return []string{
		fmt.Sprintf("JobId=%d%s JobName=%s", j.Job, array, j.name()),
		fmt.Sprintf("UserId=%s(%d)", j.User, j.Uid),
		fmt.Sprintf("Priority=%d Account=%s QOS=%s", j.Priority, tag("account", "(null)")(j), tag("qos", defaultQOS)(j)),
		fmt.Sprintf("JobState=%s Reason=%s Dependency=%s", j.state(), j.reason(), j.dependencies()),
		fmt.Sprintf("Restarts=%d BatchFlag=1 ExitCode=%s", max(j.Starts, 1)-1, j.exitCode()),
		fmt.Sprintf("RunTime=%s TimeLimit=%s", longDuration(j.elapsed()), j.limit(0, longDuration)),
		"SubmitTime=" + timeText(j.Submitted, "Unknown"),
		fmt.Sprintf("StartTime=%s EndTime=%s Deadline=%s", timeText(j.Start, "Unknown"), timeText(j.expectedEnd(), "Unknown"), timeText(j.Deadline, "N/A")),
		"Partition=" + j.partition(),
		"NodeList=" + cmp.Or(j.hosts(), "(null)"),
		"BatchHost=" + j.batchHost("(null)"),
		fmt.Sprintf("NumNodes=%d NumCPUs=%d NumTasks=%s", j.nodes(), j.cpus(), tag("ntasks", "1")(j)),
		"TRES=" + j.tres(),
		fmt.Sprintf("MinMemoryNode=%s TresPerNode=%s", memoryText(j.Each.GetMemoryBytes()), resourcesText(j.Each, "(null)")),
		"Command=" + j.command(),
		"WorkDir=" + j.workDir(),
		"Comment=" + tag("comment", "(null)")(j),
		"StdErr=" + j.stderr(),
		"StdOut=" + j.stdout(),
	}
}

// file returns the path that one of the job's patterns names. For several tasks, it remains a pattern.
func (j job) file(pattern []byte) string {
	path := string(pattern)
	if len(j.tasks) == 0 {
		names := batch.Names{Job: j.Job, Name: j.Name, User: j.User, Host: "%N"}
		if j.task != nil {
			names.Array, names.Index = j.Submission, *j.task
		}
		if len(j.Nodes) > 0 {
			names.Host = j.Nodes[0]
		}
		path = batch.Expand(path, names)
	}
	if path == "" || filepath.IsAbs(path) {
		return cmp.Or(path, "(null)")
	}
	return filepath.Join(j.workDir(), path)
}

func (c *call) showNodes(ctx context.Context, names string) error {
	nodes, err := c.nodes(ctx, names)
	if err != nil {
		return err
	}
	var text strings.Builder
	for _, n := range nodes {
		state := strings.ToUpper(nodeState(n).name)
		state = cmp.Or(map[string]string{"DRAINED": "IDLE+DRAIN", "DRAINING": "MIXED+DRAIN"}[state], state)
		text.WriteString(c.record(
			"NodeName="+n.Host,
			fmt.Sprintf("CPUAlloc=%d CPUTot=%d", wholeCPUs(n.Allocated), wholeCPUs(n.Capacity)),
			"AvailableFeatures="+features(n),
			"Gres="+resourcesText(n.Capacity, "(null)"),
			"NodeHostName="+n.Host,
			fmt.Sprintf("RealMemory=%d AllocMem=%d", n.Capacity.GetMemoryBytes()>>20, n.Allocated.GetMemoryBytes()>>20),
			"State="+state,
			"Partitions="+partition))
	}
	_, err = io.WriteString(c.out, text.String())
	return err
}

func (c *call) showPartition(ctx context.Context, name string) error {
	if name != "" && name != partition {
		return fmt.Errorf("partition %s not found: the only one is %s", name, partition)
	}
	nodes, err := c.nodes(ctx, "")
	if err != nil {
		return err
	}
	_, err = io.WriteString(c.out, c.record(
		"PartitionName="+partition,
		"Default=YES DefaultTime=NONE MaxTime=UNLIMITED MaxNodes=UNLIMITED",
		"Nodes="+nodes.hosts(),
		fmt.Sprintf("State=UP TotalCPUs=%d TotalNodes=%d", nodes.cpus().total(), len(nodes))))
	return err
}

func (c *call) showConfig() error {
	text := "Configuration data as of " + time.Now().Format(timeLayout) + "\n"
	for _, setting := range [][2]string{
		{"ClusterName", cluster},
		{"MaxArraySize", number(queuestate.MaxArray)},
		{"MaxJobCount", number(queuestate.MaxSubmissions)},
		{"MinJobAge", number(int(finishedShown.Seconds())) + " sec"},
		{"MpiDefault", "none"},
		{"SLURM_VERSION", slurmopt.Version},
	} {
		text += fmt.Sprintf("%-23s = %s\n", setting[0], setting[1])
	}
	_, err := io.WriteString(c.out, text)
	return err
}
