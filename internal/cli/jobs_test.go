package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/control/view"
)

// jobs is a daemon that has these answers.
type jobs struct {
	api.UnimplementedJobsServer
	queue api.QueueServer // nil: the node has none
	list  []*api.ListJobsResponse
	kills chan *api.KillRequest
	ends  map[uint64]*api.Job
	waits chan struct{}
}

func (j *jobs) List(_ *api.ListJobsRequest, out grpc.ServerStreamingServer[api.ListJobsResponse]) error {
	for _, p := range j.list {
		if err := out.Send(p); err != nil {
			return err
		}
	}
	return nil
}

func (j *jobs) Kill(_ context.Context, req *api.KillRequest) (*api.KillResponse, error) {
	j.kills <- req
	switch req.Job {
	case 8:
		return nil, errs.E(errs.Unavailable, "", "", "node n2 is silent")
	case 9:
		return nil, errs.E(errs.NotFound, "", "", "no job 9").WithRemedy("unum ps")
	}
	return &api.KillResponse{}, nil
}

func (j *jobs) Forget(_ context.Context, req *api.ForgetRequest) (*api.ForgetResponse, error) {
	if req.Job == 9 {
		return nil, errs.E(errs.Busy, "", "", "job 9 is running").WithRemedy("unum kill 9")
	}
	return &api.ForgetResponse{}, nil
}

func (j *jobs) Wait(ctx context.Context, req *api.WaitRequest) (*api.WaitResponse, error) {
	if j.waits != nil { // the job runs as long as this daemon does
		j.waits <- struct{}{}
		<-ctx.Done()
		return nil, ctx.Err()
	}
	if j.ends[req.Job] == nil {
		return nil, errs.E(errs.NotFound, "", "", "no job %d", req.Job)
	}
	return &api.WaitResponse{Job: j.ends[req.Job]}, nil
}

func (j *jobs) Logs(req *api.LogsRequest, out grpc.ServerStreamingServer[api.LogsResponse]) error {
	switch {
	case req.Job == 9:
		return errs.E(errs.NotFound, "", "", "no job 9").WithRemedy("unum ps")
	case req.Job == 7 && j.waits != nil:
		if err := out.Send(&api.LogsResponse{Fd: 1, Data: []byte("out"), Incarnation: 2}); err != nil {
			return err
		}
		j.waits <- struct{}{}
		<-out.Context().Done()
		return out.Context().Err()
	case req.Job == 7: // the next daemon has the rest
		rest := fmt.Sprintf(" after %d and %d bytes of %d", req.Stdout, req.Stderr, req.Incarnation)
		return out.Send(&api.LogsResponse{Fd: 1, Data: []byte(rest), Incarnation: 2})
	}
	return errors.Join(out.Send(&api.LogsResponse{Fd: 1, Data: []byte("out")}), out.Send(&api.LogsResponse{Fd: 2, Data: []byte("err")}))
}

func (j *jobs) Why(context.Context, *api.WhyRequest) (*api.WhyResponse, error) {
	return &api.WhyResponse{Text: "because\n"}, nil
}

func serveJobs(t *testing.T, j *jobs) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "unum-cli-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	path := filepath.Join(dir, "s")
	t.Cleanup(serveJobsAt(t, path, j))
	return path
}

// serveJobsAt is a daemon's life, which the function it returns ends.
func serveJobsAt(t *testing.T, path string, j *jobs) (stop func()) {
	t.Helper()
	s := socket.New(socket.Config{Path: path, Log: slog.New(slog.NewTextHandler(io.Discard, nil))})
	calls := api.NewServer(0)
	s.HandleHTTP2(calls.Serve)
	api.RegisterJobsServer(calls, j)
	if j.queue != nil {
		api.RegisterQueueServer(calls, j.queue)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	stop = func() { cancel(); <-done }
	for end := time.Now().Add(5 * time.Second); ; time.Sleep(time.Millisecond) {
		if c, err := socket.Dial(ctx, path); err == nil {
			c.Close()
			return stop
		} else if time.Now().After(end) {
			t.Fatal(err)
		}
	}
}

func TestPS(t *testing.T) {
	start := time.Date(2024, 5, 6, 7, 8, 9, 0, time.Local)
	path := serveJobs(t, &jobs{list: []*api.ListJobsResponse{
		{Jobs: []*api.Job{{Id: 7, Incarnation: 1, Home: 1, Node: 2, Argv: [][]byte{[]byte("make"), []byte("-j8"), []byte("a b")}, State: api.Job_RUNNING,
			Start: timestamppb.New(start), Cpu: durationpb.New(1500 * time.Millisecond), RssBytes: 3 << 20, Movable: true}}},
		{Jobs: []*api.Job{{Id: 8, Incarnation: 1, Home: 1, Node: 3, Uid: 4294967, Argv: [][]byte{[]byte("x\x1b[2J\xff")}, State: api.Job_EXITED, Code: 3,
			Start: timestamppb.New(start), End: timestamppb.New(start.Add(5))},
			{Id: 9, Parent: 7, Home: 2, Node: 1, Argv: [][]byte{[]byte("cc")}, State: api.Job_RUNNING, Start: timestamppb.New(start)},
			{Id: 10, Parent: 9, Home: 1, Node: 1, Argv: [][]byte{[]byte("as")}, State: api.Job_RUNNING, Start: timestamppb.New(start)},
			{Id: 11, Parent: 11, Home: 1, Node: 1, Argv: [][]byte{[]byte("liar")}, State: api.Job_RUNNING, Incarnation: 3, Moves: 2, Obstacle: "it has /dev/kvm open", Start: timestamppb.New(start)},
			{Id: 12, Incarnation: 2, Home: 1, Node: 1, Argv: [][]byte{[]byte("shot")}, State: api.Job_EXITED, Signal: 15, Start: timestamppb.New(start)},
			{Id: 13, Home: 1, Node: 1, Argv: [][]byte{[]byte("slow")}, State: api.Job_KILLED, Code: 124, Start: timestamppb.New(start)},
			{Id: 14, Home: 1, Node: 1, Argv: [][]byte{[]byte("well")}, State: api.Job_EXITED, Start: timestamppb.New(start)},
			{Id: 15, Home: 1, Node: 1, Argv: [][]byte{[]byte("vi")}, State: api.Job_RUNNING, Stopped: true, Start: timestamppb.New(start)}}, Silent: []uint64{4}},
	}})
	var out, errOut bytes.Buffer
	if code := runPS(context.Background(), path, &out, &errOut, false, true); code != 0 {
		t.Error(code)
	}
	want := `ID  NODE  HOME  STATE              USER     CPU    RSS   STARTED       MOVABLE  COMMAND
7   n2    n1    running            root     1.50s  3.0M  May 06 07:08  yes      make -j8 "a b"
9   n1    n2    running            root     0.00s  -     May 06 07:08  -        \_ cc
10  n1    n1    running            root     0.00s  -     May 06 07:08  -          \_ as
8   n3    n1    exited:3           4294967  0.00s  -     May 06 07:08  -        "x\x1b[2J\xff"
11  n1    n1    running            root     0.00s  -     May 06 07:08  no       liar
12  n1    n1    exited(2):SIGTERM  root     0.00s  -     May 06 07:08  -        shot
13  n1    n1    killed:124         root     0.00s  -     May 06 07:08  -        slow
14  n1    n1    exited             root     0.00s  -     May 06 07:08  -        well
15  n1    n1    stopped            root     0.00s  -     May 06 07:08  -        vi
`
	if out.String() != want {
		t.Errorf("got\n%swant\n%s", out.String(), want)
	}
	if !strings.Contains(errOut.String(), "node n4 does not answer") {
		t.Errorf("%q", errOut.String())
	}
	out.Reset()
	runPS(context.Background(), path, &out, &errOut, true, true)
	var rows []map[string]any
	if err := json.Unmarshal(out.Bytes(), &rows); err != nil || len(rows) != 9 {
		t.Fatalf("%v: %s", err, out.String())
	}
	for _, k := range []string{"id", "node", "home", "state", "incarnation", "user", "command", "cpu_seconds", "rss_bytes", "started"} {
		if _, ok := rows[0][k]; !ok {
			t.Errorf("no %s in %v", k, rows[0])
		}
	}
	if rows[0]["id"] != 7.0 || rows[0]["cpu_seconds"] != 1.5 || rows[1]["parent"] != 7.0 || rows[3]["exit_code"] != 3.0 || rows[8]["state"] != "running" || rows[8]["stopped"] != true {
		t.Errorf("%v", rows)
	}
}

// TestNewestLast: the job that was started last is the last line, wherever its number and
// the job that started it would have it; nodes take their numbers by the thousand.
func TestNewestLast(t *testing.T) {
	job := func(id, parent uint64, at int) *api.Job {
		return &api.Job{Id: id, Parent: parent, Home: 1, Node: 1, Argv: [][]byte{{'c'}}, State: api.Job_RUNNING, Start: timestamppb.New(time.Unix(int64(at), 0))}
	}
	path := serveJobs(t, &jobs{list: []*api.ListJobsResponse{{Jobs: []*api.Job{job(5, 0, 40), job(7, 0, 10), job(8, 7, 60), job(9, 7, 20), job(1001, 0, 30), job(2001, 0, 50)}}}})
	order := func(asJSON bool) string {
		var out, errOut bytes.Buffer
		if code := runPS(context.Background(), path, &out, &errOut, asJSON, true); code != 0 {
			t.Fatal(code, errOut.String())
		}
		var ids []string
		var rows []view.JobJSON
		if asJSON {
			if err := json.Unmarshal(out.Bytes(), &rows); err != nil {
				t.Fatal(err)
			}
			for _, r := range rows {
				ids = append(ids, fmt.Sprint(r.ID))
			}
		} else {
			for line := range strings.Lines(out.String()) {
				ids = append(ids, strings.Fields(line)[0])
			}
		}
		return strings.Join(ids, " ")
	}
	if got, want := order(false), "ID 1001 5 2001 7 9 8"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if got, want := order(true), "5 7 8 9 1001 2001"; got != want {
		t.Errorf("JSON: got %s, want %s", got, want)
	}
}

func TestVerbs(t *testing.T) {
	j := &jobs{kills: make(chan *api.KillRequest, 8), ends: map[uint64]*api.Job{
		1: {State: api.Job_EXITED, Code: 4}, 2: {State: api.Job_EXITED, Signal: 15},
		3: {State: api.Job_LOST, Text: "node n2 died"}, 4: {State: api.Job_KILLED, Signal: 9, Text: "its home was silent"},
	}}
	path := serveJobs(t, j)
	ctx := context.Background()
	var out, errOut bytes.Buffer
	check := func(name string, code, want int, wantOut, wantErr string) {
		t.Helper()
		if code != want || out.String() != wantOut || errOut.String() != wantErr {
			t.Errorf("%s: code %d, %q, %q", name, code, out.String(), errOut.String())
		}
		out.Reset()
		errOut.Reset()
	}
	check("forget", runForget(ctx, path, &errOut, []string{"1"}), 0, "", "")
	check("forget one that runs", runForget(ctx, path, &errOut, []string{"9", "1"}), 1, "", "unum: ps --forget: job 9 is running\ntry: unum kill 9\n")
	check("kill", runKill(ctx, path, &errOut, "usr1", []string{"%5"}), 0, "", "")
	if killed := <-j.kills; killed.Job != 5 || killed.Signal != 10 {
		t.Errorf("%+v", killed)
	}
	check("kill none", runKill(ctx, path, &errOut, "9", []string{"9"}), 1, "", "unum: kill: no job 9\ntry: unum ps; for a process, unum kill --pid 9\n")
	check("kill the rest", runKill(ctx, path, &errOut, "9", []string{"8", "9", "7"}), 125, "", "unum: kill: node n2 is silent\nunum: kill: no job 9\ntry: unum ps; for a process, unum kill --pid 9\n")
	if n := len(j.kills); n != 4 {
		t.Errorf("%d jobs of 4 were to be killed", n)
	}
	check("kill what", runKill(ctx, path, &errOut, "NOSUCH", []string{"5"}), 125, "", "unum: kill: unknown signal \"NOSUCH\"\n")
	check("wait 1", runWait(ctx, path, &errOut, []string{"1"}), 4, "", "")
	check("wait 2", runWait(ctx, path, &errOut, []string{"2"}), 143, "", "")
	check("wait 3", runWait(ctx, path, &errOut, []string{"3"}), 125, "", "unum: wait: job 3 is lost: node n2 died\n")
	check("wait 4", runWait(ctx, path, &errOut, []string{"4"}), 125, "", "unum: wait: job 4 was ended by Unum: its home was silent\n")
	check("wait x", runWait(ctx, path, &errOut, []string{"x"}), 125, "", "unum: wait: job \"x\": want a number, as unum ps shows them\n")
	check("wait for all", runWait(ctx, path, &errOut, []string{"x", "3", "1"}), 4, "",
		"unum: wait: job \"x\": want a number, as unum ps shows them\nunum: wait: job 3 is lost: node n2 died\n")
	check("logs", runLogs(ctx, path, &out, &errOut, true, "1"), 0, "out", "err")
	check("attach", runAttach(ctx, path, &out, &errOut, nil, "1"), 4, "out", "err")
	check("attach lost", runAttach(ctx, path, &out, &errOut, nil, "3"), 125, "out", "errunum: attach: job 3 is lost: node n2 died\n")
	check("attach none", runAttach(ctx, path, &out, &errOut, nil, "9"), 125, "", "unum: attach: no job 9\ntry: unum ps\n")
	check("why", runWhy(ctx, path, &out, &errOut, false, "1"), 0, "because\n", "")
	code := runPS(ctx, "/nonexistent/s", &out, &errOut, false, false)
	check("no daemon", code, 125, "", "unum: ps: no daemon is running on this machine (socket /nonexistent/s)\ntry: "+socket.RemedyStart+"\n")
}

type unreadableQueue struct{ api.UnimplementedQueueServer }

func (unreadableQueue) List(*api.ListQueueRequest, grpc.ServerStreamingServer[api.ListQueueResponse]) error {
	return errs.E(errs.IO, "", "", "bad disk")
}

func TestWaitReportsEarlierJob(t *testing.T) {
	failed := &api.Job{State: api.Job_EXITED, Code: 4}
	ends := map[uint64]*api.Job{1: {State: api.Job_EXITED}, 7: failed, 20: failed}
	for name, c := range map[string]struct {
		queue api.QueueServer
		job   string
		code  int
		says  string
	}{
		"unknown":          {&queueDaemon{}, "9", 125, "no job 9"},
		"malformed":        {&queueDaemon{}, "x", 125, "want a number"},
		"submitted":        {&queueDaemon{}, "20", 4, "job 20 failed"},
		"unreadable queue": {unreadableQueue{}, "20", 125, "bad disk"},
		"not submitted":    {&queueDaemon{}, "7", 0, ""},
		"no queue":         {nil, "7", 0, ""},
	} {
		var errOut bytes.Buffer
		code := runWait(t.Context(), serveJobs(t, &jobs{queue: c.queue, ends: ends}), &errOut, []string{c.job, "1"})
		if code != c.code || !strings.Contains(errOut.String(), c.says) {
			t.Errorf("%s: code %d, want %d: %s", name, code, c.code, &errOut)
		}
	}
}

// TestWaitOutlivesDaemon: a detached job does, and who waits for it.
func TestWaitOutlivesDaemon(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	j := &jobs{waits: make(chan struct{}, 1)}
	stop := serveJobsAt(t, path, j)
	var errOut bytes.Buffer
	code := make(chan int, 1)
	go func() { code <- runWait(context.Background(), path, &errOut, []string{"7"}) }()
	<-j.waits
	stop()
	defer serveJobsAt(t, path, &jobs{ends: map[uint64]*api.Job{7: {State: api.Job_EXITED, Code: 4}}})()
	if n := <-code; n != 4 || errOut.Len() > 0 {
		t.Errorf("code %d, %q", n, errOut.String())
	}
}

// TestLogsOutliveDaemon: who follows a job's output has the rest of the next daemon.
func TestLogsOutliveDaemon(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	j := &jobs{waits: make(chan struct{}, 1)}
	stop := serveJobsAt(t, path, j)
	var out, errOut bytes.Buffer
	code := make(chan int, 1)
	go func() { code <- runAttach(context.Background(), path, &out, &errOut, nil, "7") }()
	<-j.waits
	stop()
	defer serveJobsAt(t, path, &jobs{ends: map[uint64]*api.Job{7: {State: api.Job_EXITED, Code: 4}}})()
	if n := <-code; n != 4 || errOut.Len() > 0 || out.String() != "out after 3 and 0 bytes of 2" {
		t.Errorf("code %d, %q, %q", n, out.String(), errOut.String())
	}
}
