package engine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/service/logmerge"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// The jobs of newRig. Ana's proxy and root's monitor have the socket, and run on node 1.
const (
	proxyJob ids.Job = iota + 1
	webJob
	bobJob
	rootJob
	ana, bob = 1000, 1001
)

// hostile is a label's value or a line of output that must arrive as the same text.
const hostile = "<script>\"}\x1b]0;x\a\x01\x00\x00\x00\x00\x00\x00\x09"

// rig runs a Server on real sockets, and is the rest of its cluster.
type rig struct {
	*testing.T
	dir     string
	changed notify.Broadcast

	mu       sync.Mutex
	services []*servicestate.Service
	jobs     map[ids.Job]jobstate.Job
	health   map[ids.Job]container.Condition
	output   map[ids.Job][]logmerge.Piece
	silent   ids.Node
	asked    int // how often the silent node was sampled
	measured int
	logError error // follows the last piece of any output
}

func newRig(t *testing.T) *rig {
	t.Parallel()
	dir, err := os.MkdirTemp("", "engine") // the path of a socket must be short
	if err != nil {
		t.Fatal(err)
	}
	r := &rig{T: t, dir: dir, jobs: map[ids.Job]jobstate.Job{}, health: map[ids.Job]container.Condition{}, output: map[ids.Job][]logmerge.Piece{}}
	r.add(ana, "edge", "proxy", proxyJob, 1).Spec.Container.EngineSockets = []string{"/s"}
	r.add(0, "ops", "monitor", rootJob, 1).Spec.Container.EngineSockets = []string{"/s"}
	r.add(bob, "diary", "web", bobJob, 1)
	web := r.add(ana, "shop", "web", webJob, 2)
	web.Ports, web.Spec.Env, web.Spec.Secrets = []servicestate.Port{{Public: 8080, Target: 80}}, [][]byte{[]byte("A=b")}, []string{"shop.password"}
	web.Spec.Metadata = &servicestate.Metadata{Exposed: []string{"53/udp", "nonsense"}, ImageExposed: []string{"80/tcp", "9000-9001/tcp"},
		Labels:      map[string]string{"note": hostile, "tier": "front", composeLabel + "project": "forged"},
		ImageLabels: map[string]string{"tier": "any", "vendor": "acme"}}
	var running sync.WaitGroup
	running.Go(func() { (&Server{Self: 1, Cluster: r, Log: slog.Default()}).Run(t.Context()) })
	t.Cleanup(func() { running.Wait(); os.RemoveAll(dir) })
	for _, job := range []ids.Job{proxyJob, rootJob} {
		testenv.Await(t, "the socket", func() bool {
			conn, err := net.Dial("unix", r.path(job))
			return err == nil && conn.Close() == nil
		})
	}
	return r
}

// add records a service with one running replica, in the networks APP_default and shared.
func (r *rig) add(owner uint32, app, name string, job ids.Job, node ids.Node) *servicestate.Version {
	s := &servicestate.Service{Name: app + "-" + name, Owner: owner, Wanted: 1, Replicas: []servicestate.Replica{{Job: job, Version: 1}},
		Current: servicestate.Version{Number: 1, Network: jobstate.Member{Address: fmt.Sprintf("172.17.192.%d", job)},
			Spec: servicestate.Spec{Image: name + ":1", Container: container.Options{Hostname: name}},
			App:  servicestate.Membership{Name: app, Service: name, Networks: []servicestate.Attachment{{Name: app + "_default"}, {Name: "shared"}}}}}
	r.services = append(slices.Clip(r.services), s)
	r.jobs[job] = jobstate.Job{ID: job, Incarnation: 1, Node: node, State: jobstate.Running, Start: time.Now().UnixNano() + int64(job)}
	return &s.Current
}

func (r *rig) change(edit func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	edit()
	r.changed.Notify()
}

// changeWeb edits the records of shop-web and its first job.
func (r *rig) changeWeb(edit func(*servicestate.Service, *jobstate.Job)) {
	r.change(func() {
		i := slices.IndexFunc(r.services, func(s *servicestate.Service) bool { return s.Name == "shop-web" })
		s, j := r.services[i].Clone(), r.jobs[webJob]
		edit(s, &j)
		r.services = slices.Clone(r.services)
		r.services[i], r.jobs[webJob] = s, j
	})
}

func (r *rig) print(job ids.Job, fd int, second int64, text string) {
	r.change(func() {
		r.output[job] = append(r.output[job], logmerge.Piece{FD: fd, Time: second * int64(time.Second), Data: []byte(text)})
	})
}

func (r *rig) path(job ids.Job) string { return fmt.Sprintf("%s/%d", r.dir, job) }

func (r *rig) Changed() <-chan struct{} { return r.changed.Wait() }

func (r *rig) Services() ([]*servicestate.Service, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.services, nil
}

func (r *rig) Job(id ids.Job) (jobstate.Job, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.jobs[id], nil
}

func (r *rig) Listen(_ context.Context, job ids.Job) (net.Listener, error) {
	return net.Listen("unix", r.path(job))
}

// Sample reports a container that uses half of one of four processors.
func (r *rig) Sample(_ context.Context, node ids.Node, req SampleRequest) (map[ids.Job]Sample, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if node == r.silent {
		r.asked++
		return nil, errors.New("no answer")
	}
	if req.Usage {
		r.measured++
	}
	all, uptime := map[ids.Job]Sample{}, time.Duration(r.measured)*time.Second
	for _, job := range req.Jobs {
		all[job] = Sample{Health: r.health[job], CPU: uptime / 2, Memory: 5 << 20, Processes: 3, NodeUptime: uptime, NodeCPUs: 4, NodeMemory: 1 << 30}
	}
	return all, nil
}

type jobOutput struct {
	*rig
	job  ids.Job
	next int
}

func (r *rig) Output(job ids.Job, _ *uint32) Output { return &jobOutput{rig: r, job: job} }

func (o *jobOutput) Read(ctx context.Context, follow bool, out func(int, int64, []byte) error) error {
	for {
		o.mu.Lock()
		changed, pieces, ended, failure := o.changed.Wait(), o.output[o.job], o.jobs[o.job].State.Finished(), o.logError
		o.mu.Unlock()
		for ; o.next < len(pieces); o.next++ {
			if p := pieces[o.next]; out(p.FD, p.Time, p.Data) != nil {
				return errors.New("the reader has left")
			}
		}
		if !follow || ended {
			return failure
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (r *rig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// open sends a request such as "GET /info" through the socket of a job.
func (r *rig) open(job ids.Job, request string) *http.Response {
	r.Helper()
	method, path, _ := strings.Cut(request, " ")
	req, err := http.NewRequestWithContext(r.Context(), method, "http://docker"+path, nil)
	r.must(err)
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{DisableKeepAlives: true,
		DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", r.path(job)) }}}
	resp, err := client.Do(req)
	r.must(err)
	r.Cleanup(func() { resp.Body.Close() })
	return resp
}

// ask returns the status and the body of a response.
func (r *rig) ask(job ids.Job, request string) string {
	r.Helper()
	resp := r.open(job, request)
	body, err := io.ReadAll(resp.Body)
	r.must(err)
	return fmt.Sprintf("%d %s", resp.StatusCode, body)
}

// get decodes the answer that Ana's proxy gets.
func get[T any](r *rig, path string) (value T) {
	r.Helper()
	body, ok := strings.CutPrefix(r.ask(proxyJob, "GET "+path), "200 ")
	if !ok {
		r.Fatalf("%s: %s", path, body)
	}
	r.must(json.Unmarshal([]byte(body), &value))
	return value
}

func (r *rig) same(what string, got any, want string) {
	r.Helper()
	if text := fmt.Sprint(got); text != want {
		r.Errorf("%s:\ngot  %q\nwant %q", what, text, want)
	}
}
