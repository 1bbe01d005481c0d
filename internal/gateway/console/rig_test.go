package console

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/inproc"
)

// rig is a console with a real control socket. The services behind that only give prepared answers.
type rig struct {
	*Server
	t        *testing.T
	clock    clock.Shifted
	elapsed  time.Duration
	disabled atomic.Bool
	daemon   daemon
	stop     func()
}

func (r *rig) Account(c socket.Cred) (Account, error) {
	if r.disabled.Load() {
		return Account{}, errs.E(errs.Unauthorized, "", "", "the user is disabled")
	}
	return Account{Name: r.Name(c.UID)}, nil
}

func (r *rig) Who(_ context.Context, c socket.Cred) (inproc.Who, error) {
	return inproc.Who{UID: c.UID, GID: c.GID}, nil
}

func (r *rig) Name(uid uint32) string { return strconv.Itoa(int(uid)) }

type daemon struct {
	jobs    jobsService
	queue   queueService
	volumes volumesService
	exec    execService
}

type jobsService struct {
	api.UnimplementedJobsServer
	list []*api.Job
}

func (s *jobsService) List(_ *api.ListJobsRequest, out grpc.ServerStreamingServer[api.ListJobsResponse]) error {
	return out.Send(&api.ListJobsResponse{Jobs: s.list})
}

// Logs sends the caller's UID, and then waits like a silent job.
func (s *jobsService) Logs(_ *api.LogsRequest, out grpc.ServerStreamingServer[api.LogsResponse]) error {
	out.Send(&api.LogsResponse{Fd: 1, Data: []byte(strconv.Itoa(int(api.Peer(out.Context()).UID)))})
	<-out.Context().Done()
	return out.Context().Err()
}

type queueService struct {
	api.UnimplementedQueueServer
	list []*api.QueueEntry
}

func (s *queueService) List(_ *api.ListQueueRequest, out grpc.ServerStreamingServer[api.ListQueueResponse]) error {
	return out.Send(&api.ListQueueResponse{Entries: s.list})
}

type volumesService struct {
	api.UnimplementedVolumesServer
	snapshots []*api.Snapshot
}

func (s *volumesService) ListSnapshots(context.Context, *api.ListSnapshotsRequest) (*api.ListSnapshotsResponse, error) {
	return &api.ListSnapshotsResponse{Snapshots: s.snapshots}, nil
}

func newRig(t *testing.T, adjust ...func(*Config)) *rig {
	r, log := &rig{t: t}, slog.New(slog.DiscardHandler)
	control, calls := socket.New(socket.Config{Path: filepath.Join(t.TempDir(), "s"), Log: log}), api.NewServer(0)
	api.RegisterJobsServer(calls, &r.daemon.jobs)
	api.RegisterQueueServer(calls, &r.daemon.queue)
	api.RegisterVolumesServer(calls, &r.daemon.volumes)
	api.RegisterServicesServer(calls, &r.daemon.exec)
	control.HandleHTTP2(calls.Serve)
	cfg := Config{Addr: "127.0.0.1:0", Mount: "/unum", Hostname: ids.Node.String, Users: r, Clock: &r.clock, Log: log,
		Connect: func(c socket.Cred) (*api.Client, error) {
			return api.Over(func(ctx context.Context) (net.Conn, error) { return control.Pipe(ctx, c) })
		}}
	for _, f := range adjust {
		f(&cfg)
	}
	r.Server = New(cfg)
	for _, run := range []func(context.Context) error{control.Run, r.Run} {
		ctx, cancel := context.WithCancel(context.Background())
		var wg sync.WaitGroup
		wg.Go(func() { r.must(run(ctx)) })
		r.stop = func() { cancel(); wg.Wait() }
		t.Cleanup(r.stop)
	}
	return r
}

func (r *rig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) advance(d time.Duration) {
	r.elapsed += d
	r.must(r.clock.Set(r.elapsed, r.elapsed))
}

// visitor is a browser with a token.
type visitor struct {
	*rig
	base, token string
	client      *http.Client
}

// invite returns a visitor who has the token of a login link.
func (r *rig) invite(uid uint32) *visitor {
	r.t.Helper()
	link, _, err := r.Login(r.t.Context(), socket.Cred{UID: uid, GID: uid})
	r.must(err)
	base, token, _ := strings.Cut(link, "/#login=")
	return &visitor{r, base, token, &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}}
}

func (r *rig) visitor(uid uint32) *visitor {
	r.t.Helper()
	v := r.invite(uid)
	var session struct{ Token string }
	v.call("POST /api/login", &session)
	v.token = session.Token
	return v
}

// request builds a request from a line such as "GET /api/session".
func (v *visitor) request(line string, body io.Reader) *http.Request {
	method, path, _ := strings.Cut(line, " ")
	req, err := http.NewRequestWithContext(v.t.Context(), method, v.base+path, body)
	v.must(err)
	req.Header.Set("Authorization", "Bearer "+v.token)
	return req
}

func (v *visitor) do(req *http.Request) (*http.Response, string) {
	v.t.Helper()
	resp, err := v.client.Do(req)
	v.must(err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	v.must(err)
	return resp, string(body)
}

// want sends a request that must end with a status, and returns the response's body.
func (v *visitor) want(status int, line, body string) string {
	v.t.Helper()
	resp, got := v.do(v.request(line, strings.NewReader(body)))
	if resp.StatusCode != status {
		v.t.Fatalf("%s: status %d, want %d: %s", line, resp.StatusCode, status, got)
	}
	return got
}

func (v *visitor) call(line string, result any) {
	v.t.Helper()
	v.must(json.Unmarshal([]byte(v.want(http.StatusOK, line, "")), result))
}
