package agent

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/proto"
)

// unumBin is the light binary, built once.
var unumBin string

func TestMain(m *testing.M) {
	if os.Getenv(greedyEnv) != "" {
		os.Exit(greedy())
	}
	if os.Getenv(aloneEnv) != "" {
		os.Exit(alone())
	}
	if os.Getenv(tenantEnv) != "" {
		os.Exit(tenant())
	}
	// What ignores HUP, as nohup does, would start commands that cannot but do so too.
	signal.Notify(make(chan os.Signal, 1), unix.SIGHUP)
	dir, err := os.MkdirTemp("", "unum-proc-test-")
	if err != nil {
		panic(err)
	}
	os.Chmod(dir, 0o755)
	unumBin = filepath.Join(dir, "unum")
	entry := "" // as the Makefile has it
	if runtime.GOARCH == "amd64" {
		entry = "-E unum_entry"
	}
	b := exec.Command("go", "build", "-tags=embedcore", "-ldflags", entry, "-o", unumBin, "github.com/unum-os/unum/cmd/unum")
	b.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := b.CombinedOutput(); err != nil {
		fmt.Fprintf(os.Stderr, "build: %v\n%s", err, out)
		os.Exit(1)
	}
	threads, _ := os.ReadDir("/proc/self/task")
	for _, t := range threads { // as a node's daemon (package node), so that beats are answered on a busy machine
		tid, _ := strconv.Atoi(t.Name())
		unix.Setpriority(unix.PRIO_PROCESS, tid, -10)
	}
	code := m.Run()
	os.RemoveAll(dir)
	os.Exit(code)
}

// fabric joins endpoints in this process by socket pairs, which can be cut: then
// what is sent is lost and nobody is told.
type fabric struct {
	mu    sync.Mutex
	nodes map[ids.Node]*endpoint
	cut   atomic.Bool
	down  atomic.Bool // dial is refused
}

type endpoint struct {
	f        *fabric
	self     ids.Node
	handlers map[string]func(context.Context, ids.Node, []byte, []byte) (any, []byte, error)
	streams  map[string]func(context.Context, ids.Node, net.Conn)
	ctx      context.Context
	wg       *sync.WaitGroup
	dials    atomic.Int64
}

func (f *fabric) endpoint(ctx context.Context, wg *sync.WaitGroup, n ids.Node) *endpoint {
	f.mu.Lock()
	defer f.mu.Unlock()
	e := &endpoint{f: f, self: n, ctx: ctx, wg: wg, handlers: map[string]func(context.Context, ids.Node, []byte, []byte) (any, []byte, error){}, streams: map[string]func(context.Context, ids.Node, net.Conn){}}
	f.nodes[n] = e
	return e
}

func (f *fabric) get(n ids.Node) *endpoint {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.nodes[n]
}

func (e *endpoint) Handle(m string, h func(context.Context, ids.Node, []byte, []byte) (any, []byte, error)) {
	e.f.mu.Lock() // a node that has recovered its jobs may already call this one
	defer e.f.mu.Unlock()
	e.handlers[m] = h
}

func (e *endpoint) HandleStream(s string, h func(context.Context, ids.Node, net.Conn)) {
	e.streams[s] = h
}

func (e *endpoint) Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	p := e.f.get(to)
	if p == nil || (to != e.self && (e.f.down.Load() || e.f.cut.Load())) {
		return nil, errs.E(errs.Unavailable, "call", to.String(), "not reachable")
	}
	e.f.mu.Lock()
	handler := p.handlers[method]
	e.f.mu.Unlock()
	if handler == nil {
		return nil, errs.E(errs.Unavailable, "call", to.String(), "still starting")
	}
	r, d, err := handler(ctx, e.self, wire.MustMarshal(req), data)
	if err != nil {
		return nil, err
	}
	if resp != nil {
		return d, wire.Unmarshal(wire.MustMarshal(r), resp)
	}
	return d, nil
}

func (e *endpoint) Dial(ctx context.Context, to ids.Node, service string) (net.Conn, error) {
	e.dials.Add(1)
	p := e.f.get(to)
	if p == nil || (to != e.self && e.f.down.Load()) {
		return nil, errs.E(errs.Unavailable, "dial", to.String(), "not reachable")
	}
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	var cs [2]net.Conn
	for i, fd := range fds {
		f := os.NewFile(uintptr(fd), "pair")
		c, err := net.FileConn(f)
		f.Close()
		if err != nil {
			return nil, err
		}
		cs[i] = &cuttable{Conn: c, f: e.f, remote: to != e.self, closed: make(chan struct{})}
	}
	p.wg.Add(1)
	go func() {
		defer p.wg.Done()
		defer cs[1].Close()
		p.streams[service](p.ctx, e.self, cs[1])
	}()
	return cs[0], nil
}

type cuttable struct {
	net.Conn
	f      *fabric
	remote bool
	once   sync.Once
	closed chan struct{}
}

func (c *cuttable) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

func (c *cuttable) Write(b []byte) (int, error) {
	if c.remote && c.f.cut.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (c *cuttable) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		if c.remote && c.f.cut.Load() {
			if err == nil {
				continue // lost
			}
			if err == io.EOF { // the other end closed; a cut hides that too, but no deadline
				select {
				case <-c.closed:
				case <-time.After(time.Millisecond):
					continue
				}
			}
		}
		return n, err
	}
}

func (c *cuttable) CloseWrite() error {
	if c.remote && c.f.cut.Load() {
		return nil
	}
	return c.Conn.(*net.UnixConn).CloseWrite()
}

// registry is the record, in memory.
type registry struct {
	mu   sync.Mutex
	next ids.Job
	jobs map[ids.Job]jobstate.Job

	pages []ids.Node // owners of the pages of process numbers
}

// nodePIDs grants one node pages as the cluster state does.
type nodePIDs struct {
	r *registry
	n ids.Node
}

func (r *registry) numbers(n ids.Node) nodePIDs { return nodePIDs{r, n} }

func (nodePIDs) PIDShare() int { return 8 }

func (nodePIDs) ReturnPIDs(context.Context, []uint32) error { return nil } // they stay the node's

func (p nodePIDs) GrantPIDs(_ context.Context, pages, _ uint32) (own []uint32, err error) {
	const first = 8 // the lower ones are the machines'
	p.r.mu.Lock()
	defer p.r.mu.Unlock()
	for i, owner := range p.r.pages {
		if owner == p.n {
			own = append(own, uint32(first+i))
		}
	}
	for len(own) < int(pages) {
		own = append(own, uint32(first+len(p.r.pages)))
		p.r.pages = append(p.r.pages, p.n)
	}
	return own, nil
}

func (r *registry) NewID(context.Context) (ids.Job, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.next++
	return r.next, nil
}

func (r *registry) Put(j jobstate.Job) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.put(j)
}

// put is what the record does: of a job that is to run again the loss of one incarnation
// makes the next.
func (r *registry) put(j jobstate.Job) error {
	old, ok := r.jobs[j.ID]
	switch {
	case !ok && j.State == jobstate.Running && j.Spec.Restart && j.Spec.Again == nil && j.Move == 0 && !j.Local.Queued:
		return errs.E(errs.Invalid, "", "", "job %d has no launch specification", j.ID)
	case !ok || !old.Spec.Restart:
		if !ok || j.Supersedes(&old) {
			r.jobs[j.ID] = j
		}
		return nil
	case old.State.Finished() || j.Incarnation != old.Incarnation || j.Node != old.Node && old.Node != 0:
		return errs.E(errs.Stale, "", "", "job %d is in incarnation %d", j.ID, old.Incarnation)
	}
	j.Spec.Restart, j.Spec.Again, j.Past, j.Before = true, old.Spec.Again, old.Past, old.Before
	if j.State == jobstate.Lost {
		j.Incarnation, j.State, j.Past, j.Text, j.Before, j.Node = j.Incarnation+1, jobstate.Waiting, j.Text, "", append(j.Before, old.Node), 0
	}
	r.jobs[j.ID] = j
	return nil
}

func (r *registry) Commit(_ context.Context, j jobstate.Job) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.put(j)
}

func (r *registry) Forget(_ context.Context, id ids.Job) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.jobs, id)
	return nil
}

func (r *registry) Get(_ context.Context, id ids.Job) (jobstate.Job, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	j, ok := r.jobs[id]
	if !ok {
		return j, errs.E(errs.NotFound, "", "", "no job %d", id)
	}
	return j, nil
}

func (r *registry) GetWithOffer(ctx context.Context, id ids.Job) (jobstate.Job, error) {
	return r.Get(ctx, id)
}

func (r *registry) List(context.Context) ([]jobstate.Job, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []jobstate.Job
	for _, j := range r.jobs {
		out = append(out, j)
	}
	return out, nil
}

// homeLinks is what the rig's home talks to. A test may replace each while no command runs.
type homeLinks struct {
	proto.RPC
	proto.Registry
	proto.LocalJobs
}

// noLocalJobs returns the jobs of a node that has none, and expects none from an earlier daemon.
func noLocalJobs() proto.LocalJobs {
	return (&Manager{recovered: true, strays: strays{born: map[int]uint64{}}}).LocalJobs()
}

// rig is two nodes; n1 is the home, everything goes to n2 unless said otherwise.
type rig struct {
	configure func(*ManagerConfig) // applies from the next call of up

	t      testing.TB
	f      *fabric
	reg    *registry
	sock   string
	server *socket.Server
	mgrs   map[ids.Node]*Manager
	home   *home.Home
	at     ids.Node // of home
	accept atomic.Pointer[func(jobstate.Demand) error]
	secure atomic.Pointer[func() error]
	dirs   map[ids.Node]string
	cgroup string
	stop   func()

	homeConfig home.Config
	links      *homeLinks

	dead atomic.Bool // the home takes n2 for that

	silent atomic.Bool  // no node's session is renewed
	until  atomic.Int64 // then: when the last ends
	gone   atomic.Int64 // the node that has no session
	asked  atomic.Int64 // how often somebody wanted to know that

	sessions atomic.Int64 // how often somebody wanted to know when a session ends

	placed atomic.Pointer[func(ids.Node)] // hears where a command is to go; 0: no node is left
}

func (r *rig) place(n ids.Node) {
	if f := r.placed.Load(); f != nil {
		(*f)(n)
	}
}

// session is when a node's session with the tree ends.
func (r *rig) session() clock.Instant {
	r.sessions.Add(1)
	if !r.silent.Load() {
		r.until.Store(int64(clock.Now().Add(time.Second)))
	}
	return clock.Instant(r.until.Load())
}

func newRig(t testing.TB) *rig { return newRigAt(t, 1) }

// newRigAt returns a rig with another home. Only n2, as the home, knows the jobs in which commands are typed.
func newRigAt(t testing.TB, at ids.Node) *rig {
	t.Helper()
	testenv.Root(t, "jobs are started in namespaces of their own")
	r := &rig{t: t, at: at, f: &fabric{nodes: map[ids.Node]*endpoint{}}, reg: &registry{jobs: map[ids.Job]jobstate.Job{}}, mgrs: map[ids.Node]*Manager{}, dirs: map[ids.Node]string{}}
	dir, err := os.MkdirTemp("", "unum-rig-")
	if err != nil {
		t.Fatal(err)
	}
	os.Chmod(dir, 0o755)
	t.Cleanup(func() { os.RemoveAll(dir) })
	r.sock = filepath.Join(dir, "sock")
	r.cgroup = "unum-test-" + filepath.Base(dir)
	r.dirs[1], r.dirs[2] = filepath.Join(dir, "n1"), filepath.Join(dir, "n2")
	r.up()
	t.Cleanup(func() {
		r.mgrs[2].Evict("the test is over") // else detached ones go on
		r.mgrs[1].Evict("the test is over") // and those that have restarted here stay frozen
		r.stop()
	})
	return r
}

func (r *rig) up() {
	log := slog.New(slog.NewTextHandler(testWriter{r.t}, nil))
	ctx, cancel := context.WithCancel(context.Background())
	var wg, streams sync.WaitGroup
	wg.Go(func() { clock.Watch(ctx) }) // as a node does
	for n := ids.Node(1); n <= 2; n++ {
		e := r.f.endpoint(ctx, &streams, n)
		cfg := ManagerConfig{Self: n, RPC: e, Registry: r.reg, Log: log, Dir: r.dirs[n], Output: logs.Bound{Most: 16 << 20}, Exe: unumBin, Cgroup: r.cgroup + "/" + n.String(), Socket: r.sock,
			Stores: func() []ids.Node { return []ids.Node{1, 2} },
			Accept: func(d jobstate.Demand) error {
				if f := r.accept.Load(); f != nil {
					return (*f)(d)
				}
				return nil
			},
			Secure: func(context.Context, clock.Instant) error {
				if f := r.secure.Load(); f != nil {
					return (*f)()
				}
				return nil
			},
			Numbers: r.reg.numbers(n), Session: r.session, Fence: func(ctx context.Context, of ids.Node, _ ids.Job, _ ids.Incarnation) bool {
				return r.mgrs[n].cfg.Gone(ctx, of)
			}, Gone: func(_ context.Context, n ids.Node) bool {
				r.asked.Add(1)
				return ids.Node(r.gone.Load()) == n
			}}
		if r.configure != nil {
			r.configure(&cfg)
		}
		m, err := NewManager(cfg)
		if err != nil {
			r.t.Fatal(err)
		}
		r.mgrs[n] = m
		wg.Add(1)
		go func() { defer wg.Done(); m.Run(ctx) }()
	}
	for n := ids.Node(1); n <= 2; n++ {
		for {
			r.mgrs[n].mu.Lock()
			ok := r.mgrs[n].base != nil
			r.mgrs[n].mu.Unlock()
			if ok {
				break
			}
			time.Sleep(time.Millisecond)
		}
	}
	resolve := func(s string) (ids.Node, error) {
		n, err := ids.ParseNode(strings.TrimPrefix(strings.TrimPrefix(s, ids.IDPrefix), "host-"))
		if err != nil || n > 2 {
			return 0, errs.E(errs.NotFound, "", "", "no node %s", s)
		}
		return n, nil
	}
	r.links = &homeLinks{r.f.get(r.at), r.reg, noLocalJobs()}
	if r.at == 2 {
		r.links.LocalJobs = r.mgrs[2].LocalJobs()
	}
	r.homeConfig = home.Config{Self: r.at, Here: r.links, RPC: r.links, Registry: r.links, Log: log, Resolve: resolve,
		Place: func(_ context.Context, d jobstate.Demand) (ids.Node, []byte, error) {
			for _, n := range []ids.Node{2, 1} {
				ok := true
				for _, x := range slices.Concat(d.Not, d.NotOn) {
					ok = ok && x != n
				}
				if ok {
					r.place(n)
					return n, []byte("receipt"), nil
				}
			}
			r.place(0)
			return 0, nil, errs.E(errs.Busy, "", "", "no node left")
		},
		Members: func() []ids.Node {
			if r.dead.Load() {
				return []ids.Node{1}
			}
			return []ids.Node{1, 2}
		},
		Host:    func(n ids.Node) string { return "host" + n.String()[1:] },
		Explain: func(b []byte, json bool) (string, error) { return string(b), nil },
	}
	r.home = home.New(r.homeConfig)
	s := socket.New(socket.Config{Path: r.sock, Log: log})
	r.server = s
	calls := api.NewServer(0)
	s.HandleHTTP2(calls.Serve)
	r.home.Register(s)
	api.RegisterJobsServer(calls, r.home.API())
	wg.Add(1)
	ready := make(chan struct{})
	go func() {
		defer wg.Done()
		close(ready)
		s.Run(ctx)
	}()
	<-ready
	for {
		if c, err := socket.Dial(ctx, r.sock); err == nil {
			c.Close()
			break
		}
		time.Sleep(time.Millisecond)
	}
	r.stop = func() {
		cancel()
		wg.Wait()
		streams.Wait()
		// The base of this rig's groups, shared by its nodes.
		for _, h := range []string{"cpuacct", "memory", "pids", "freezer", "unified", ""} {
			os.Remove(filepath.Join("/sys/fs/cgroup", h, r.cgroup))
		}
	}
}

type testWriter struct{ t testing.TB }

func (w testWriter) Write(b []byte) (int, error) {
	fmt.Fprint(os.Stderr, strings.TrimRight(string(b), "\n")+"\n")
	return len(b), nil
}

// cmd makes the command line for `unum ARGS...`.
func (r *rig) cmd(args ...string) *exec.Cmd {
	if r.server != nil {
		// This takes the server's lock. The race detector cannot see that the command follows a test's changes to the rig.
		r.server.Connections()
	}
	c := exec.Command(unumBin, args...)
	c.Env = append(os.Environ(), "UNUM_SOCKET="+r.sock)
	c.Dir = "/"
	return c
}

type result struct {
	code     int
	out, err string
}

func (r *rig) run(stdin io.Reader, args ...string) result {
	r.t.Helper()
	return r.finish(r.cmd(args...), stdin)
}

func (r *rig) finish(c *exec.Cmd, stdin io.Reader) result {
	r.t.Helper()
	var out, errb strings.Builder
	c.Stdin, c.Stdout, c.Stderr = stdin, &out, &errb
	err := c.Run()
	if _, ok := err.(*exec.ExitError); err != nil && !ok {
		r.t.Fatalf("%v: %v", c.Args, err)
	}
	code := c.ProcessState.ExitCode()
	if ws := c.ProcessState.Sys().(syscall.WaitStatus); ws.Signaled() {
		code = -int(ws.Signal())
	}
	return result{code, out.String(), errb.String()}
}
