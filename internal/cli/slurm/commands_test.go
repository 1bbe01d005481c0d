package slurm

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sched/queue"
)

var update = flag.Bool("update", false, "rewrite the output in testdata/*.txt")

func run(ctx context.Context, words []string, out, errOut io.Writer) int {
	all := Commands()
	return all[slices.IndexFunc(all, func(c Command) bool { return c.Name == words[0] })].Run(ctx, words[1:], out, errOut)
}

// split divides a command line at blanks outside single quotes.
func split(line string) []string {
	words := regexp.MustCompile(`(?:'[^']*'|[^ '])+`).FindAllString(line, -1)
	for i := range words {
		words[i] = strings.ReplaceAll(words[i], "'", "")
	}
	return words
}

// TestTranscripts runs the lines that begin with $ in each file, and compares the rest with their output, requests (>)
// and exit codes. A $ marks the end of a line with trailing blanks.
func TestTranscripts(t *testing.T) {
	host, _ := os.Hostname()
	variable := regexp.MustCompile(`(?m)^\w{3} \w{3} [ \d]\d [\d:]{8} \d{4}$|as of .*|at ` + regexp.QuoteMeta(host) + ` is`)
	for _, name := range []string{"drivers", "squeue", "sacct", "scancel", "sinfo", "scontrol", "sacctmgr", "site", "update"} {
		t.Run(name, func(t *testing.T) {
			d, path := serve(t, sampleQueue()...), "testdata/"+name+".txt"
			if name == "site" {
				d.locked(func() { d.site = sampleSite() })
			}
			t.Setenv("SLURM_JOB_NODELIST", "n[08-10]")
			want, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			got := ""
			for line := range strings.Lines(string(want)) {
				if strings.HasPrefix(line, "# ") {
					got += line
				}
				if !strings.HasPrefix(line, "$ ") {
					continue
				}
				var out, said strings.Builder
				code := run(t.Context(), split(strings.TrimSpace(line[2:])), &out, &said)
				got += line + strings.ReplaceAll(variable.ReplaceAllString(out.String(), "..."), " \n", " $\n")
				for text := range strings.Lines(said.String()) {
					got += "! " + text
				}
				for _, request := range d.take() {
					got += "> " + request + "\n"
				}
				if code != 0 {
					got += fmt.Sprintf("exit %d\n", code)
				}
				got += "\n"
			}
			if *update {
				err = os.WriteFile(path, []byte(got), 0o644)
			} else if got != string(want) {
				err = fmt.Errorf("the output differs; run the test with -update and read the diff. It is:\n%s", got)
			}
			if err != nil {
				t.Error(err)
			}
		})
	}
}

func TestStepsAreListedInOrder(t *testing.T) {
	j := job{QueueEntry: &api.QueueEntry{Job: 1, State: api.QueueEntry_RUNNING, Nodes: []string{"oak"}, Steps: []*api.Step{{Number: 1}, {Number: 0}}}}
	var ids []string
	for _, row := range j.steps() {
		ids = append(ids, row.id())
	}
	if want := []string{"1.batch", "1.0", "1.1"}; !slices.Equal(ids, want) {
		t.Errorf("got %q, want %q", ids, want)
	}
}

func TestOwnJobsByDefault(t *testing.T) {
	own := &api.QueueEntry{Job: 1, Submission: 1, Name: "x", State: api.QueueEntry_RUNNING, Uid: uint32(os.Getuid())}
	other := &api.QueueEntry{Job: 2, Submission: 2, Name: "x", State: api.QueueEntry_RUNNING, Uid: own.Uid + 1}
	serve(t, own, other)
	lines := map[string]string{"squeue -h -o %i --me": "1\n", "sacct -nP -o jobid": "1\n", "sacct -anP -o jobid": "1\n2\n", "sacct -nP -o jobid -j2": "2\n"}
	if own.Uid == 0 {
		lines["sacct -nP -o jobid"] = "1\n2\n"
	}
	for line, want := range lines {
		var out strings.Builder
		if run(t.Context(), split(line), &out, &out); out.String() != want {
			t.Errorf("%s: %q, want %q", line, &out, want)
		}
	}
}

// TestEveryReasonAndStateHasAName reads the scheduler's source, so that it notices a new reason.
func TestEveryReasonAndStateHasAName(t *testing.T) {
	source, err := os.ReadFile("../../sched/queue/types.go")
	codes := regexp.MustCompile(`\bCode = "(.*?)"`).FindAllSubmatch(source, -1)
	if len(codes) < len(reasonNames) {
		t.Fatalf("found only %d reasons: %v", len(codes), err)
	}
	for _, code := range codes {
		if reasonNames[queue.Code(code[1])] == "" {
			t.Errorf("reasonNames lacks %s", code[1])
		}
	}
	for state, name := range api.QueueEntry_State_name {
		if _, ok := stateNames[api.QueueEntry_State(state)]; !ok && state != 0 {
			t.Errorf("stateNames lacks %s", name)
		}
	}
}

// A job that cancels or requeues itself gets TERM before the daemon answers.
func TestChangeOutlivesItsOwnSignal(t *testing.T) {
	d := serve(t, sampleQueue()...)
	for _, line := range []string{"scontrol requeue 10", "scancel 10"} {
		ctx, terminate := context.WithCancel(t.Context())
		d.locked(func() { d.onChange = terminate })
		var said strings.Builder
		if code := run(ctx, split(line), &said, &said); code != 0 || said.Len() > 0 || ctx.Err() == nil {
			t.Errorf("%s: code %d, %q", line, code, &said)
		}
	}
}

func TestConcurrentChangesOfAccounts(t *testing.T) {
	d := serve(t)
	d.locked(func() {
		d.onChange = func() { d.keys[accountsKey], d.onChange = &api.Key{Value: []byte(`{"other":[]}`), Mod: 1}, nil }
	})
	var out strings.Builder
	run(t.Context(), split("sacctmgr add account lab"), &out, &out)
	if run(t.Context(), split("sacctmgr -nP show accounts"), &out, &out); out.String() != "lab\nother\n" {
		t.Errorf("%q", &out)
	}
}

func TestHelpAndVersion(t *testing.T) {
	for _, c := range Commands() {
		for flag, want := range map[string]string{"--help": `^Usage: ` + c.Name, "--version": `^slurm \d+\.\d+\.\d+\n$`} {
			var out strings.Builder
			if code := c.Run(t.Context(), []string{flag}, &out, io.Discard); code != 0 || !regexp.MustCompile(want).MatchString(out.String()) {
				t.Errorf("%s %s: code %d, %q", c.Name, flag, code, &out)
			}
		}
	}
}

func TestWithoutDaemon(t *testing.T) {
	t.Setenv("UNUM_SOCKET", t.TempDir()+"/none")
	for _, line := range []string{"squeue", "sacct", "scancel 1", "sinfo", "scontrol ping", "scontrol hold 1", "sacctmgr show assoc", "sshare"} {
		var said strings.Builder
		want := split(line)[0] + ": error: "
		if line == "squeue" {
			want = "slurm_load_jobs error: Unable to contact slurm controller (connect failure)\n" + want
		}
		if code := run(t.Context(), split(line), io.Discard, &said); code != 1 || !strings.HasPrefix(said.String(), want) {
			t.Errorf("%s: code %d, %q", line, code, &said)
		}
	}
}

func BenchmarkSqueue(b *testing.B) {
	jobs, sample := make([]job, 10_000), sampleQueue()[6]
	for i := range jobs {
		jobs[i] = job{QueueEntry: &api.QueueEntry{Job: uint64(i + 1), Name: "fit", User: "ada", State: sample.State, Reason: sample.Reason, Each: sample.Each}}
	}
	l, _ := squeueFields.parseLetters(squeueFormat)
	compare, _ := squeueFields.parseOrder("t")
	for b.Loop() {
		slices.SortStableFunc(jobs, compare)
		l.write(io.Discard, true, jobs)
	}
}

func TestDurations(t *testing.T) {
	for d, want := range map[time.Duration]string{
		-time.Second: "0:00 00:00:00 00:00:00", 1500 * time.Millisecond: "0:01 00:00:01 00:01.500", 10 * time.Minute: "10:00 00:10:00 10:00.000",
		time.Hour: "1:00:00 01:00:00 01:00:00", 24 * time.Hour: "1-00:00:00 1-00:00:00 1-00:00:00",
	} {
		if got := shortDuration(d) + " " + longDuration(d) + " " + cpuDuration(d); got != want {
			t.Errorf("%v: %s, want %s", d, got, want)
		}
	}
}
