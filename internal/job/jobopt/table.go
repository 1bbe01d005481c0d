// Package jobopt is the table of job options that unum run, each, submit, schedules and services share. It defines each
// option's spellings, syntax and help, and for each command that lacks the option, the reason. What a value means for
// a job is up to the command.
//
// The front end imports this package, so it needs no flag library and no initialization.
package jobopt

// Command is a set of the commands that start jobs.
type Command uint8

// The commands.
const (
	Run Command = 1 << iota
	Each
	Submit
	Schedule
	Service

	queued = Submit | Schedule
	all    = Run | Each | queued | Service
)

// Option is one row of the table.
type Option struct {
	Name  string
	Short string // a letter, or ""
	Value string // the value's name in help; "": it is a switch

	aliases   []string
	aliasedBy Command // the commands whose help shows the first alias
	kind      kind
	cleared   Command // the commands in which an empty value or 0 means none; elsewhere that is a mistake
	help      []text  // for the commands that have the option; without words, it is hidden
	refusals  []text  // for the others, why not
}

// text applies to some commands. In a list, the first that applies counts.
type text struct {
	Command
	words string
}

func find(texts []text, c Command) (string, bool) {
	for _, t := range texts {
		if t.Command&c != 0 {
			return t.words, true
		}
	}
	return "", false
}

// Reasons that several options share.
var (
	onlyQueued   = []text{{all, "only jobs of the queue have it; use unum submit"}}
	onlyOnce     = []text{{Schedule, "the schedule decides when its jobs start"}, {all, "only jobs of the queue have it; use unum submit"}}
	noEachImage  = text{Each, "its commands share one job on each node; use --root with an image file, or unum submit --array --image"}
	noTerminal   = []text{{all, "only the command of unum run can have a terminal"}}
	alwaysReruns = text{Service, "a replica always restarts"}
)

// Options lists the options in the order of the help texts.
var Options = []Option{
	{Name: "cpus", Value: "N", kind: cpus, cleared: Each | Service, help: []text{
		{Run, "number of CPUs that the command keeps busy, used for pricing"},
		{Each, "CPUs that each command keeps busy (default 1)"},
		{queued, "CPUs on each node, such as 4 or 0.5 (default 1)"},
		{Service, "CPUs that a replica keeps busy"}}},
	{Name: "mem", Value: "SIZE", aliases: []string{"memory"}, kind: size, cleared: Each | Service, help: []text{
		{queued, "memory limit on each node, such as 512M or 4G (default: none)"},
		{all, "start only on a node with this much free memory, such as 512MiB or 4GiB; it is not reserved"}}},
	{Name: "limit",
		help: []text{{Run | Service, "enforce --cpus and --mem: throttle the job to that many CPUs, and kill it if it needs more memory (exit code 137)"}},
		refusals: []text{{Each, "the commands on a node share one job; unum submit --array limits each task"},
			{queued, "the queue always enforces --mem and --time"}}},
	{Name: "time", Value: "TIME", aliases: []string{"timeout"}, aliasedBy: Run | Each, kind: duration, cleared: Each,
		help: []text{{Run | Each, "end a command after this time, such as 90s, 2d or 1:30:00 (exit code 124)"},
			{queued, "time limit, such as 90m, 2d, 1:30:00 or 2-12 (default: none)"}},
		refusals: []text{{Service, "a service runs until it is removed"}}},
	{Name: "array", Value: "INDEXES",
		help:     []text{{queued, "run a task for each index, such as 1-100, 0-20:5 or 1,3,7; 1-100%8 runs 8 at a time"}},
		refusals: []text{{Each, "the lines of its input are the array, as in seq 100 | unum each"}, {Service, "use --replicas"}, {Run, "use unum each or unum submit"}}},
	{Name: "out", Value: "FILE", aliases: []string{"output"},
		help:     []text{{queued, "write the output to this file, such as 'logs/%A_%a.log'"}},
		refusals: []text{{Run | Each, "redirect the output in your shell"}, {Service, "unum service logs shows the output"}}},
	{Name: "err", Value: "FILE", aliases: []string{"error"},
		help:     []text{{queued, "write standard error to this file (default: with the output)"}},
		refusals: []text{{Run | Each, "redirect the output in your shell"}, {Service, "unum service logs shows the output"}}},
	{Name: "name", Value: "NAME", aliases: []string{"job-name"}, cleared: Run | Schedule,
		help: []text{{Run, "name to show in unum ps --json"}, {Submit, "name to show in unum queue (default: the command's)"},
			{Schedule, "name of the schedule and its jobs (default: the command's or volume's)"}},
		refusals: []text{{Each, "its commands are not jobs of their own"}, {Service, "the first argument is the name"}}},

	{Name: "on", Value: "NODES", kind: list, cleared: Run | Each,
		help:     []text{{Run, "run on this one node (an ID such as n2, or a host name)"}, {Each | queued, "use only these nodes (IDs such as n2, or host names)"}},
		refusals: []text{{Service, "a replica must be able to restart on another node; select nodes with --label"}}},
	{Name: "not-on", Value: "NODES", kind: list, cleared: Run | Each,
		help:     []text{{Run | Each | queued, "avoid these nodes; repeatable"}},
		refusals: []text{{Service, "select nodes with --label"}}},
	{Name: "label", Value: "KEY=VALUE", kind: pairs, cleared: Service,
		help:     []text{{all &^ Each, "run only on nodes with this label (unum up --labels); processor=arm64 or processor=amd64 selects the architecture; repeatable"}},
		refusals: []text{{Each, "it chooses nodes by their load alone; name them with --on, or use unum submit --array"}}},
	{Name: "spread", Value: "PROGRAMS", kind: list,
		help: []text{{Run, "whenever the command or a descendant executes one of these programs, such as gcc,g++, run that on the cheapest node; " +
			"auto stands for the programs that took long in your earlier runs with auto"},
			{queued, "whenever the job executes one of these programs, such as gcc,g++, run that on a free CPU of its other nodes; see --nodes"}},
		refusals: []text{{Each, "it already runs each command on the cheapest node"}, {Service, "a replica stays on one node; use --replicas"}}},
	{Name: "nodes", Value: "N", refusals: onlyQueued,
		help: []text{{queued, "allocate N nodes; the command runs on the first, and uses the others with srun or mpirun"}}},
	{Name: "resource", Value: "NAME=N", refusals: onlyQueued,
		help: []text{{queued, "a countable resource on each node, such as gpu=1, or gpu:a100=1 for a type; repeatable"}}},
	{Name: "license", Value: "NAME=N", aliases: []string{"licenses"}, refusals: onlyQueued,
		help: []text{{queued, "hold N of the cluster's licences of this name while the job runs; repeatable"}}},
	{Name: "partition", Value: "NAMES", refusals: onlyQueued, help: []text{{queued, "run in one of these partitions (default: the default partition)"}}},
	{Name: "reservation", Value: "NAME", refusals: onlyQueued, help: []text{{queued, "run on the nodes of this reservation, during its time"}}},
	{Name: "exclusive", refusals: onlyQueued, help: []text{{queued, "take all CPUs and memory of the job's nodes"}}},

	{Name: "after", Value: "IDS", refusals: onlyOnce, help: []text{{Submit, "start after these jobs have succeeded; ID_INDEX is one task of an array"}}},
	{Name: "after-any", Value: "IDS", refusals: onlyOnce, help: []text{{Submit, "start after these jobs have ended in any way"}}},
	{Name: "after-failure", Value: "IDS", refusals: onlyOnce, help: []text{{Submit, "start after these jobs have failed"}}},
	{Name: "after-start", Value: "IDS", refusals: onlyOnce, help: []text{{Submit, "start after these jobs have started"}}},
	{Name: "after-task", Value: "IDS", refusals: onlyOnce, help: []text{{Submit, "start each task after the task with its index in these arrays has succeeded"}}},
	{Name: "begin", Value: "WHEN", refusals: onlyOnce, help: []text{{Submit, "do not start before this time"}}},
	{Name: "deadline", Value: "WHEN", refusals: onlyOnce, help: []text{{Submit, "finish by this time, or refuse the job at once; needs --time"}}},
	{Name: "hold", refusals: onlyOnce, help: []text{{Submit, "do not start until unum release"}}},
	{Name: "priority", Value: "N", refusals: onlyQueued, help: []text{{queued, "higher goes first; only administrators may exceed 0"}}},
	{Name: "mail", Value: "ADDRESS", aliases: []string{"mail-user"}, refusals: onlyQueued, help: []text{{queued, "send mail to this address when the job ends"}}},
	{Name: "notify", refusals: onlyQueued, help: []text{{queued, "show a notice on your terminals and console when the job ends, or at the events of --mail-on"}}},
	{Name: "mail-on", Value: "EVENTS", aliases: []string{"mail-type"}, refusals: onlyQueued,
		help: []text{{queued, "send mail at these events instead: begin, end, fail, requeue, time_limit or all"}}},

	{Name: "retries", Value: "N", aliases: []string{"retry"}, kind: count,
		help: []text{{Each, "how many times to retry a command whose node was lost (default 3)"},
			{queued, "run the job again up to N times if it fails"}},
		refusals: []text{alwaysReruns, {Run, "use unum submit, or --detach --restart to survive the loss of a node"}}},
	{Name: "restart",
		help:     []text{{Run, "with --detach: restart the command from the beginning if its node fails"}},
		refusals: []text{alwaysReruns, {all, "a job runs again by default if its node is lost"}}},
	{Name: "no-restart",
		help:     []text{{queued, "fail if the job's node is lost, instead of running again"}},
		refusals: []text{alwaysReruns, {Each, "use --retries 0"}, {Run, "that is the default"}}},
	{Name: "sites", Value: "NAMES", refusals: onlyQueued,
		help: []text{{queued, "if the job finds no room here, it may run at these linked sites, or at any"}}},
	{Name: "preemptible", refusals: onlyQueued, help: []text{{queued, "allow the job to be killed to make room; it then runs again"}}},
	{Name: "movable",
		help:     []text{{Run | queued, "let Unum migrate the job automatically, which restarts its CPU clocks; --movable=no keeps it on its node (default: see unum balance)"}},
		refusals: []text{{Each, "its commands never move"}, {Service, "a replica never moves; it is replaced"}}},
	{Name: "checkpoint-every", Value: "TIME", kind: duration,
		help: []text{{Run, "detach, and checkpoint at this interval, such as 10m. If its node fails, the job resumes from the last checkpoint, " +
			"unless another process has already read its later writes (unum checkpoint --help)"},
			{queued, "checkpoint at this interval, and resume from there after a failure or preemption"}},
		refusals: []text{{Each, "an interrupted command starts again; use --resume, or unum submit --array"}, {Service, "a replica always restarts from the beginning"}}},
	{Name: "patience", Value: "TIME", kind: outage, help: []text{
		{Service, "wait this long for an unresponsive node before its replicas restart elsewhere (default: a few seconds)"},
		{all, "wait at most this long for an outage to pass (default: unum patience)"}}},

	{Name: "root", Value: "WHICH", cleared: Each,
		help: []text{{Run, "files that the command sees: here (the executing node's), home (this machine's), a directory in /unum, or a tar or OCI image file; can also be set with UNUM_ROOT"},
			{Each, "files that the commands see, as in unum run (default: a node's own if COMMAND is the same there or --on is given, else this machine's)"},
			{queued, "files that the job sees: here (its node's), a directory in /unum, or a tar or OCI image"}},
		refusals: []text{{Service, "a replica sees its node's files, or those of --image"}}},
	{Name: "image", Value: "REF", cleared: Service, refusals: []text{noEachImage},
		help: []text{{all &^ Each, "run a container image from a registry, such as nginx:1.27, with its entry point, variables and directory; the command is optional, and replaces its Cmd"}}},
	{Name: "entrypoint", Value: "PROGRAM", cleared: all,
		help:     []text{{Run | queued, `with --image: replace its entry point; "" removes it`}},
		refusals: []text{noEachImage, {Service, "set the entry point in a Compose file (unum apply)"}}},
	{Name: "workdir", Value: "DIR", aliases: []string{"dir"}, aliasedBy: Schedule | Service, cleared: Run | Service,
		help: []text{{Run | Submit, "with --image: start in this directory"},
			{Schedule, "working directory, whose symbolic links are followed at each run (default: the current one, or the image's)"}, {Service, "working directory"}},
		refusals: []text{{Each, "its commands start in the current directory"}}},
	{Name: "mount", Value: "SOURCE:TARGET", cleared: Service, refusals: []text{noEachImage},
		help: []text{{Service, "with --image: mount a named volume or a path, read-only with :ro, or type=tmpfs,target=DIR; repeatable"},
			{Run | queued, "with --image: mount a named volume or a path, read-only with :ro; repeatable"}}},
	{Name: "env", Short: "e", Value: "KEY=VALUE", kind: pair,
		help:     []text{{all &^ Each, "set an environment variable, overriding an image's; repeatable"}},
		refusals: []text{{Each, "its commands inherit your environment, so write KEY=VALUE unum each"}}},
	{Name: "secret", Value: "NAME", kind: list, cleared: Service,
		help:     []text{{queued | Service, "provide this secret as the file /run/secrets/NAME; repeatable"}},
		refusals: []text{{Run | Each, "only queued jobs and services get secrets; use unum submit --wait"}}},
	{Name: "ssh-agent",
		help: []text{{Run, "let the command use your SSH agent ($SSH_AUTH_SOCK) from any node"}},
		refusals: []text{{Each, "its commands inherit the agent of unum run --ssh-agent unum each"},
			{all, "its jobs outlive your login and its agent; provide a key with --secret"}}},
	{Name: "net", Value: "[=IP]", cleared: Run,
		help:     []text{{Run, "give the command its own address on the LAN ($UNUM_ADDRESS), which it keeps when it migrates; only administrators may name the address"}},
		refusals: []text{{Service, "use --port and --address"}, {all, "only a job of unum run can have an address of its own"}}},

	{Name: "detach", Short: "d",
		help:     []text{{Run, "print the job ID and return; see unum logs, wait and kill"}},
		refusals: []text{{Each, "it feeds its commands while they run; use unum submit --array"}, {all, "its jobs are always detached"}}},
	{Name: "wait",
		help:     []text{{Submit, "wait for the job, and exit with its code"}},
		refusals: []text{{Schedule, "unum schedule list shows the result of the last run"}, {all, "it waits by default"}}},
	{Name: "tty", refusals: noTerminal, help: []text{{Run, "give the command a terminal, even if the caller has none"}}},
	{Name: "no-tty", refusals: noTerminal, help: []text{{Run, "give the command no terminal, even if the caller has one"}}},
	{Name: "transaction", Value: "ID", help: []text{{Run, ""}}, refusals: []text{{all, "use unum tx"}}},
}
