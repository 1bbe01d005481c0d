package submit

import (
	"context"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
)

var testNow = time.Date(2030, 6, 15, 14, 0, 0, 0, time.FixedZone("CEST", 2*3600))

// fake is the daemon of node n2 in a cluster of three nodes, and a working directory.
type fake struct {
	api.UnimplementedQueueServer
	api.UnimplementedNodeServer
	t *testing.T

	socket, dir string
	local       bool // no directory is shared
	patience    time.Duration
	stdin       string
	nodes       []*api.QueueNode // nil: three
	site        *api.SiteResponse

	mu       sync.Mutex
	requests []*api.SubmitRequest
	failures []error // the answers to the next calls of Submit
	ends     []any   // the answers to the next calls of Wait: errors and jobs
}

func (f *fake) Submit(_ context.Context, r *api.SubmitRequest) (*api.SubmitResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.requests = append(f.requests, r)
	if len(f.failures) > 0 {
		err := f.failures[0]
		f.failures = f.failures[1:]
		return nil, err
	}
	resp := &api.SubmitResponse{Job: 42}
	if r.Name == "remarkable" {
		resp.Remarks = []string{"from the \x1bdaemon"}
	}
	return resp, nil
}

// fakeJobs is a type of its own because two services have a method List.
type fakeJobs struct {
	api.UnimplementedJobsServer
	f *fake
}

func (jobs fakeJobs) Wait(context.Context, *api.WaitRequest) (*api.WaitResponse, error) {
	f := jobs.f
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.ends) == 0 {
		return &api.WaitResponse{Job: &api.Job{State: api.Job_EXITED, Code: 3}}, nil
	}
	end := f.ends[0]
	f.ends = f.ends[1:]
	if err, ok := end.(error); ok {
		return nil, err
	}
	return &api.WaitResponse{Job: end.(*api.Job)}, nil
}

func (*fake) Status(context.Context, *api.StatusRequest) (*api.StatusResponse, error) {
	return &api.StatusResponse{Node: 2, Members: []*api.Member{{}, {}, {}}}, nil
}

func (f *fake) Site(context.Context, *api.SiteRequest) (*api.SiteResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.site, nil
}

func (f *fake) set(site *api.SiteResponse, nodes ...*api.QueueNode) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.site, f.nodes = site, nodes
}

func (f *fake) Nodes(context.Context, *api.QueueNodesRequest) (*api.QueueNodesResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.nodes != nil {
		return &api.QueueNodesResponse{Nodes: f.nodes}, nil
	}
	node := func(id uint64, host, status string, cpus int64, place string) *api.QueueNode {
		return &api.QueueNode{Node: id, Host: host, Status: status, Labels: map[string]string{"place": place},
			Capacity: &api.Amount{MilliCpus: cpus * milli, MemoryBytes: 8 << 30, Resources: map[string]uint32{"gpu": 2}}}
	}
	return &api.QueueNodesResponse{Nodes: []*api.QueueNode{
		node(1, "a1", "up", 4, "attic"), node(2, "a2", "up", 4, "attic"), node(3, "big", "down", 16, "cellar"),
	}}, nil
}

// newFake also changes to an empty directory and a small environment.
func newFake(t *testing.T) *fake {
	run, err := os.MkdirTemp("", "unum-submit-") // t.TempDir can be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	f := &fake{t: t, socket: filepath.Join(run, "sock"), patience: time.Minute, site: &api.SiteResponse{}}
	if f.dir, err = filepath.EvalSymlinks(t.TempDir()); err != nil {
		t.Fatal(err)
	}
	t.Chdir(f.dir)
	for _, e := range os.Environ() {
		name, _, _ := strings.Cut(e, "=")
		t.Setenv(name, "")
		os.Unsetenv(name)
	}
	t.Setenv("PATH", "/usr/bin:/bin")
	t.Setenv("UNUM_EXE", "/opt/unum")

	s, calls := socket.New(socket.Config{Path: f.socket, First: time.Minute, Log: slog.New(slog.DiscardHandler)}), api.NewServer(time.Minute)
	s.HandleHTTP2(calls.Serve)
	api.RegisterQueueServer(calls, f)
	api.RegisterNodeServer(calls, f)
	api.RegisterJobsServer(calls, fakeJobs{f: f})
	done := make(chan error, 1)
	go func() { done <- s.Run(t.Context()) }()
	t.Cleanup(func() {
		if err := <-done; err != nil {
			t.Error(err)
		}
		os.RemoveAll(run)
	})
	testenv.Await(t, "the daemon listens", func() bool {
		c, err := net.Dial("unix", f.socket)
		if err == nil {
			c.Close()
		}
		return err == nil
	})
	return f
}

func (f *fake) write(name, text string) {
	if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
		f.t.Fatal(err)
	}
}

// result is what a command did. The working directory is shown as DIR.
type result struct {
	code           int
	stdout, stderr string
	req            *api.SubmitRequest // the last; nil: none was sent
	attempts       []*api.SubmitRequest
	summary        string // of req, with its variables
}

// run runs sbatch or submit, which is the first argument.
func (f *fake) run(args ...string) (r result) {
	j := newJob(machine{&daemon{socket: f.socket, attempt: time.Minute, patience: f.patience}, testNow, func(string) bool { return !f.local }})
	var stdout, stderr, summary strings.Builder
	if args[0] == "sbatch" {
		r.code = j.sbatch(f.t.Context(), args[1:], strings.NewReader(f.stdin), &stdout, &stderr)
	} else {
		var c Command
		fs := pflag.NewFlagSet("submit", pflag.ContinueOnError)
		c.AddFlags(fs)
		if err := fs.Parse(args[1:]); err != nil {
			f.t.Fatal(err)
		}
		r.code = c.run(f.t.Context(), j, fs.Args(), &stdout, &stderr)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if r.attempts, f.requests = f.requests, nil; len(r.attempts) > 0 {
		r.req = r.attempts[len(r.attempts)-1]
		describe(&summary, r.req, testNow.Location())
		for _, e := range r.req.Env {
			summary.WriteString(string(e) + "\n")
		}
	}
	hide := strings.NewReplacer(f.dir, "DIR").Replace
	r.stdout, r.stderr, r.summary = hide(stdout.String()), hide(stderr.String()), hide(summary.String())
	return r
}

// expect runs a command line, split as a directive is, and looks for each wanted text in the request's summary and in
// stderr, ignoring the amount of white space. A text that begins with ! must be absent.
func (f *fake) expect(line string, code int, want ...string) result {
	f.t.Helper()
	args, err := splitWords(line)
	if err != nil {
		f.t.Fatal(err)
	}
	r := f.run(args...)
	got := strings.Join(strings.FieldsFunc(r.summary+r.stderr, func(r rune) bool { return r == ' ' }), " ")
	if r.code != code {
		f.t.Errorf("%s: exit code %d, want %d\n%s", line, r.code, code, got)
		return r
	}
	for _, w := range want {
		if text, absent := strings.CutPrefix(w, "!"); strings.Contains(got, text) == absent {
			f.t.Errorf("%s: want %q in\n%s", line, w, got)
		}
	}
	return r
}

// refuses is expect for a command that must fail before it sends its request.
func (f *fake) refuses(line string, want ...string) {
	f.t.Helper()
	code := 125
	if strings.HasPrefix(line, "sbatch") {
		code = 1
	}
	if r := f.expect(line, code, want...); r.req != nil || r.stdout != "" {
		f.t.Errorf("%s: it sent a request, or printed %q", line, r.stdout)
	}
}
