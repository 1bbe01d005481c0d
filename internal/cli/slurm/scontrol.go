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

	"github.com/unum-os/unum/internal/base/hostlist"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cli/submit"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/batch"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/slurmopt"
	"github.com/unum-os/unum/internal/job/step"
)

const scontrolCommands = "requeue ID, hold ID, release ID, update JobId=ID KEY=VALUE..., ping, version,\n" +
	"show job|node|partition|reservation|license [NAME], show config, show hostnames [HOSTS], show hostlist HOSTS,\n" +
	"update NodeName=HOSTS State=DRAIN|RESUME [Reason=TEXT],\n" +
	"create|update|delete PartitionName=|ReservationName=|LicenseName=NAME [KEY=VALUE...]"

var scontrolOptions = []option{
	{"clusters", 'M', "NAME", "no effect: there is one cluster"},
	{"details", 'd', "", "no effect: all details are shown"},
	{"oneliner", 'o', "", "one line for each item"},
}

func scontrol(ctx context.Context, c *call) error {
	words := c.operands
	if len(words) == 0 {
		return errors.New("no command; the commands are " + strings.ReplaceAll(scontrolCommands, "\n", " "))
	}
	verb, words := strings.ToLower(words[0]), words[1:]
	if op, ok := api.ChangeSiteRequest_Op_value[strings.ToUpper(verb)]; ok && op != 0 {
		return c.modify(ctx, api.ChangeSiteRequest_Op(op), words)
	}
	if verb == "show" && len(words) > 0 {
		what, value, attached := strings.Cut(words[0], "=")
		what = cmp.Or(keyword(strings.TrimSuffix(strings.ToLower(what), "name"), "partitions", "reservations", "licenses", "nodes"), strings.ToLower(what))
		if verb, words = "show "+what, words[1:]; attached {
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
	case "show nodes":
		return c.showNodes(ctx, argument)
	case "show partitions", "show reservations", "show licenses":
		return c.showSite(ctx, strings.TrimPrefix(verb, "show "), argument)
	case "show config":
		return c.showConfig(ctx)
	case "show hostname", "show hostnames":
		hosts, err := step.ExpandHosts(argument)
		if err == nil {
			_, err = fmt.Fprintln(c.out, strings.Join(hosts, "\n"))
		}
		return err
	case "show hostlist":
		hosts, err := parseHostsOrFile(argument)
		if err == nil {
			_, err = fmt.Fprintln(c.out, hostlist.Format(hosts))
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
		if op == api.ChangeQueueRequest_REQUEUE {
			if err := c.checkRequeue(ctx, id); err != nil {
				faults = append(faults, err)
				continue
			}
		}
		ctx, cancel := changeContext(ctx)
		if err := c.change(ctx, op, id.job, id.indexes); err != nil {
			faults = append(faults, fmt.Errorf("job %s: %w", id.text, err))
		}
		cancel()
	}
	return errors.Join(faults...)
}

// checkRequeue refuses a job that must not run twice.
func (c *call) checkRequeue(ctx context.Context, id jobID) error {
	jobs, err := c.jobs(ctx, &filter{ids: []jobID{id}})
	for _, j := range jobs {
		if j.NoRestart && !j.Interactive && !j.finished() {
			return fmt.Errorf("job %s was submitted with --no-requeue\ntry: scontrol update JobId=%d Requeue=1", j.id(), j.Submission)
		}
	}
	return err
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

// record formats the lines of one item.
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
	if array != "" && j.ArrayLimit > 0 {
		array += " ArrayTaskThrottle=" + number(j.ArrayLimit)
	}
	submitted := "SubmitTime=" + timeText(j.Submitted, "Unknown")
	code, signal := j.scriptExit()
	memory := "MinMemoryNode="
	if j.Tags["mem-per-cpu"] != "" {
		memory = "MinMemoryCPU="
	}
	if j.Begin != nil {
		submitted += " EligibleTime=" + timeText(j.Begin, "")
	}
	lines := []string{
		fmt.Sprintf("JobId=%d%s JobName=%s", j.Job, array, j.name()),
		fmt.Sprintf("UserId=%s(%d)", j.User, j.Uid),
		fmt.Sprintf("Priority=%d Nice=%s Account=%s QOS=%s", j.Priority, j.nice(), tag("account", "(null)")(j), tag("qos", defaultQOS)(j)),
		fmt.Sprintf("JobState=%s Reason=%s Dependency=%s", j.state(), j.reason(), j.dependencies()),
		fmt.Sprintf("Requeue=%s Restarts=%d BatchFlag=%s ExitCode=%d:%d", j.requeue(), max(j.Starts, 1)-1, flagText(!j.Interactive), code, signal),
		fmt.Sprintf("RunTime=%s TimeLimit=%s", longDuration(j.elapsed()), j.limit(0, longDuration)),
		submitted,
		fmt.Sprintf("StartTime=%s EndTime=%s Deadline=%s", timeText(j.Start, "Unknown"), timeText(j.expectedEnd(), "Unknown"), timeText(j.Deadline, "N/A")),
		"Partition=" + j.partition(),
		"ReqNodeList=" + tag("nodelist", "(null)")(j) + " ExcNodeList=" + tag("exclude", "(null)")(j),
		"NodeList=" + cmp.Or(j.hosts(), "(null)"),
		"BatchHost=" + j.batchHost("(null)"),
		fmt.Sprintf("NumNodes=%d NumCPUs=%d NumTasks=%s CPUs/Task=%s", j.nodes(), j.cpus(), tag("ntasks", "1")(j), tag("cpus-per-task", "1")(j)),
		"TRES=" + j.tres(),
		"MinCPUsNode=" + j.minCPUs() + " " + memory + j.minMemory() + " TresPerNode=" + resourcesText(j.Each, "(null)"),
		"Features=" + tag("constraint", "(null)")(j),
		"Licenses=" + j.licenses() + " Reservation=" + j.reservation(),
		"Command=" + j.command(),
		"WorkDir=" + j.workDir(),
		"Comment=" + tag("comment", "(null)")(j),
		"StdErr=" + j.stderr(),
		"StdIn=" + j.file([]byte(tag("input", os.DevNull)(j))),
		"StdOut=" + j.stdout(),
	}
	if len(j.Migrations) > 0 {
		lines = append(lines, "SystemComment="+j.moves())
	}
	if j.Mail != nil {
		lines = append(lines, "MailUser="+cmp.Or(j.Mail.To, j.User)+" MailType="+cmp.Or(submit.MailEvents(j.Mail), "NONE"))
	}
	return lines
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
	site, err := c.site(ctx)
	if err != nil {
		return err
	}
	var text strings.Builder
	loads, all := c.loads(ctx), partitions(site, nodes)
	for _, n := range nodes {
		g := group{nodes: []*api.QueueNode{n}, load: loads[n.Node]}
		state := strings.ToUpper(g.state().name)
		if state = cmp.Or(map[string]string{"DRAINED": "IDLE+DRAIN", "DRAINING": "MIXED+DRAIN"}[state], state); isReserved(site, n) {
			state += "+RESERVED"
		}
		var in []string
		for _, p := range all {
			if slices.Contains(p.Nodes, n.Host) {
				in = append(in, p.Name)
			}
		}
		lines := []string{
			"NodeName=" + n.Host,
			fmt.Sprintf("CPUAlloc=%d CPUTot=%d CPULoad=%s", wholeCPUs(n.Allocated), wholeCPUs(n.Capacity), g.cpuLoad()),
			"AvailableFeatures=" + features(n),
			"Gres=" + resourcesText(n.Capacity, "(null)"),
			"NodeHostName=" + n.Host,
			fmt.Sprintf("RealMemory=%d AllocMem=%d FreeMem=%s", n.Capacity.GetMemoryBytes()>>20, n.Allocated.GetMemoryBytes()>>20, g.freeMemory()),
			"State=" + state,
			"Partitions=" + listText(in, "(null)")}
		if reason := nodeReason(n); reason != "" {
			lines = append(lines, "Reason="+reason)
		}
		text.WriteString(c.record(lines...))
	}
	_, err = io.WriteString(c.out, text.String())
	return err
}

// mpiDefault returns the cluster's default of srun --mpi, and warns if it is invalid.
func (c *call) mpiDefault(ctx context.Context) string {
	var resp *api.GetResponse
	if c.ask(ctx, func(ctx context.Context) (err error) {
		resp, err = c.client.Record.Get(ctx, &api.GetRequest{Key: jobapi.MPIDefaultSetting, Stale: true})
		return err
	}) != nil { // it is unset, or the daemon is down; tools read the other settings in any case
		return "none"
	}
	value := strings.TrimSpace(string(resp.Key.GetValue()))
	if _, err := parseMPI(value); err != nil {
		c.warn(fmt.Sprintf("%s is ignored: %v", jobapi.MPIDefaultSetting, err))
		return "none"
	}
	return value
}

func (c *call) showConfig(ctx context.Context) error {
	text := "Configuration data as of " + time.Now().Format(timeLayout) + "\n"
	for _, setting := range [][2]string{
		{"ClusterName", cluster},
		{"MaxArraySize", number(queuestate.MaxArray)},
		{"MaxJobCount", number(queuestate.MaxSubmissions)},
		{"MinJobAge", number(int(finishedShown.Seconds())) + " sec"},
		{"MpiDefault", c.mpiDefault(ctx)},
		{"SLURM_VERSION", slurmopt.Version},
	} {
		text += fmt.Sprintf("%-23s = %s\n", setting[0], setting[1])
	}
	_, err := io.WriteString(c.out, text)
	return err
}
