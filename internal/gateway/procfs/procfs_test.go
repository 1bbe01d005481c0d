package procfs

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/router"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sched/policy"
)

func TestMain(m *testing.M) {
	fusefs.GuardMain() // a mount of a test that dies must not outlive it
	os.Exit(m.Run())
}

// volumesHere is a tree of empty files in one directory.
type volumesHere struct {
	vfs.ReadOnly
	mu    sync.Mutex
	names map[string]ids.Inode
}

func (v *volumesHere) GetAttr(_ context.Context, _ vfs.Request, ino ids.Inode) (vfs.Entry, error) {
	a := meta.Attr{Ino: ino, Mode: file | 0o644, Nlink: 1}
	if ino == ids.RootInode {
		a = meta.Attr{Ino: ino, Mode: dir | 0o755, Nlink: 2, Parent: ino}
	}
	return vfs.Entry{Attr: a}, nil
}

func (v *volumesHere) Lookup(ctx context.Context, req vfs.Request, _ ids.Inode, name string) (vfs.Entry, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if ino, ok := v.names[name]; ok {
		return v.GetAttr(ctx, req, ino)
	}
	return vfs.Entry{}, errs.NotFound.Err()
}

func (v *volumesHere) Rename(_ context.Context, _ vfs.Request, _ ids.Inode, name string, _ ids.Inode, newName string, _ uint32) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.names[name] == 0 {
		return errs.NotFound.Err()
	}
	v.names[newName] = v.names[name]
	delete(v.names, name)
	return nil
}

func (v *volumesHere) Open(context.Context, vfs.Request, ids.Inode, uint32, bool) (vfs.Opened, error) {
	return vfs.Opened{}, nil
}
func (v *volumesHere) Release(ids.Inode, uint64, uint64, bool) {}
func (v *volumesHere) ReleaseDir(ids.Inode, uint64)            {}
func (v *volumesHere) Read(context.Context, vfs.Request, ids.Inode, uint64, uint64, []byte) (int, error) {
	return 0, nil
}
func (v *volumesHere) Write(context.Context, vfs.Request, ids.Inode, uint64, uint64, []byte, vfs.WriteInfo) (int, error) {
	return 0, errs.Permission.Err()
}
func (v *volumesHere) OpenDir(context.Context, vfs.Request, ids.Inode, uint32) (vfs.Opened, error) {
	return vfs.Opened{}, nil
}

func (v *volumesHere) ReadDir(_ context.Context, _ vfs.Request, _ ids.Inode, _, cookie uint64, _ bool, emit func(meta.Dirent, uint64, *vfs.Entry) bool) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	byIno := slices.SortedFunc(maps.Keys(v.names), func(a, b string) int { return int(v.names[a]) - int(v.names[b]) })
	for _, name := range byIno {
		if ino := v.names[name]; uint64(ino) > cookie && !emit(meta.Dirent{Name: name, Ino: ino, Mode: file}, uint64(ino), nil) {
			break
		}
	}
	return nil
}

// table is a process table of jobs that do nothing.
type table struct {
	jobs map[ids.Job]jobstate.Job
	text map[ids.Job][]byte // what they have written
	hang chan struct{}      // closed when somebody waits for what job 3 writes

	mu   sync.Mutex
	sent []string
}

func (t *table) PS(context.Context, bool) (r home.PSResp) {
	for _, j := range t.jobs {
		r.Jobs = append(r.Jobs, proto.JobInfo{Record: j})
	}
	return r
}

func (t *table) Job(_ context.Context, id ids.Job) (proto.JobInfo, error) {
	if j, ok := t.jobs[id]; ok {
		return proto.JobInfo{Record: j}, nil
	}
	return proto.JobInfo{}, errs.NotFound.Err()
}

func (t *table) Kill(_ context.Context, id ids.Job, signal int, uid uint32) error {
	if t.jobs[id].State.Finished() {
		return errs.NotFound.Err()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sent = append(t.sent, fmt.Sprint(id, signal, uid))
	return nil
}

func (t *table) Logs(ctx context.Context, id ids.Job, _ uint32, _ bool, out func(int, []byte) error) error {
	if id == 3 {
		close(t.hang)
		<-ctx.Done()
		return ctx.Err()
	}
	if err := out(0, []byte("a sentence")); err != nil {
		return err
	}
	for rest := t.text[id]; len(rest) > 0; {
		n := min(len(rest), 10_000)
		if err := out(1, rest[:n]); err != nil {
			return err
		}
		rest = rest[n:]
	}
	return nil
}

// computer is a cluster of two nodes with three jobs; n2 is down.
func computer() (Config, *table, *volumesHere) {
	jobs := &table{jobs: map[ids.Job]jobstate.Job{
		1: {ID: 1, Node: 1, State: jobstate.Running, Start: 1e18, Spec: jobstate.Spec{Argv: [][]byte{[]byte("sh"), []byte("-c"), []byte("a b")}, UID: 7, Detached: true}},
		2: {ID: 2, Node: 1, State: jobstate.Exited, Start: 1e18, Spec: jobstate.Spec{Argv: [][]byte{[]byte("true")}, UID: 7}},
		3: {ID: 3, Node: 2, State: jobstate.Running, Start: 1e18, Spec: jobstate.Spec{Argv: [][]byte{[]byte("cat")}, Detached: true}},
	}, text: map[ids.Job][]byte{1: bytes.Repeat([]byte("0123456789\n"), 30_000)}, hang: make(chan struct{})}
	below := &volumesHere{ReadOnly: vfs.ReadOnly{Why: errs.Permission.Err()}, names: map[string]ids.Inode{"a": 2, meta.ProcName: 3}}
	return Config{Jobs: jobs,
		Members: func() []state.Member {
			return []state.Member{{ID: 1, Role: state.RoleStore}, {ID: 2, Role: state.RoleStore}, {ID: 3, Role: state.RoleWitness}}
		},
		Volumes: func() []state.Volume { return []state.Volume{{Name: state.RootVolume}, {ID: 5, Name: "src"}} },
		VolumeNamed: func(name string) (state.Volume, bool) {
			id, ok := map[string]ids.Volume{state.RootVolume: 0, "src": 5}[name]
			return state.Volume{ID: id, Name: name}, ok
		},
		Node: func(_ context.Context, m state.Member) *api.Member {
			return &api.Member{Id: uint64(m.ID), Alive: m.ID != 2}
		},
		Load: func(id ids.Node) (policy.Load, bool) { return policy.Load{CPUs: 4}, id == 1 },
		Volume: func(_ context.Context, v state.Volume) *api.Volume {
			return &api.Volume{Id: uint32(v.ID), Name: v.Name}
		},
	}, jobs, below
}

// up mounts a tree until the test ends.
func up(t *testing.T, tree vfs.Tree) string {
	t.Helper()
	testenv.Root(t, "to mount")
	if _, err := os.Stat("/dev/fuse"); err != nil {
		testenv.Missing(t, "there is no /dev/fuse")
	}
	at := t.TempDir()
	m := fusefs.New(fusefs.Config{Dir: at, Tree: tree, Guard: true, Log: slog.New(slog.NewTextHandler(t.Output(), nil))})
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- m.Run(ctx) }()
	t.Cleanup(func() {
		stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	select {
	case <-m.Ready():
	case err := <-ended:
		ended <- nil
		t.Fatal(err)
	}
	return at
}

func names(t *testing.T, at string) string {
	t.Helper()
	es, err := os.ReadDir(at)
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for _, e := range es {
		out = append(out, e.Name())
	}
	return strings.Join(out, " ")
}

// What stands in /unum/@, what it says, and what cannot be done with it.
func TestFiles(t *testing.T) {
	cfg, jobs, below := computer()
	at := up(t, routed(cfg, below))
	for dir, want := range map[string]string{"": "a", "@": "jobs nodes volumes", "@/nodes": "n1 n2 n3", "@/nodes/n1": "fs load status", "@/nodes/n3": "status",
		"@/jobs": "1 2 3", "@/jobs/1": "cmdline ctl output status", "@/jobs/2": "cmdline ctl status", "@/volumes": "root src"} {
		if got := names(t, filepath.Join(at, dir)); got != want {
			t.Errorf("%s has %q, want %q", dir, got, want)
		}
	}
	says := func(name string, v any) {
		t.Helper()
		b, err := os.ReadFile(filepath.Join(at, "@", name))
		if err == nil {
			err = json.Unmarshal(b, v)
		}
		if err != nil {
			t.Errorf("%s: %v: %s", name, err, b)
		}
	}
	var n view.NodeJSON
	if says("nodes/n2/status", &n); n.ID != "n2" || n.Alive {
		t.Errorf("n2: %+v", n)
	}
	var l policy.Load
	if says("nodes/n1/load", &l); l.CPUs != 4 {
		t.Errorf("load: %+v", l)
	}
	var j view.JobJSON
	if says("jobs/1/status", &j); j.ID != 1 || j.State != "running" || j.Command != `sh -c "a b"` {
		t.Errorf("job 1: %+v", j)
	}
	var v view.VolumeJSON
	if says("volumes/src", &v); v.ID != 5 {
		t.Errorf("volume: %+v", v)
	}
	if b, err := os.ReadFile(at + "/@/jobs/1/cmdline"); err != nil || string(b) != "sh\x00-c\x00a b\x00" {
		t.Errorf("cmdline: %q, %v", b, err)
	}
	if b, err := os.ReadFile(at + "/@/jobs/1/output"); err != nil || !bytes.Equal(b, jobs.text[1]) {
		t.Errorf("output: %d bytes, want %d: %v", len(b), len(jobs.text[1]), err)
	}

	for _, word := range []string{"kill", "TERM\n", "10"} {
		if err := os.WriteFile(at+"/@/jobs/1/ctl", []byte(word), 0); err != nil {
			t.Errorf("ctl, %q: %v", word, err)
		}
	}
	jobs.mu.Lock() // which the kernel orders and the race detector does not see
	sent := slices.Clone(jobs.sent)
	jobs.mu.Unlock()
	if got := strings.Join(sent, ", "); got != "1 9 0, 1 15 0, 1 10 0" {
		t.Errorf("signals: %s", got)
	}

	var st unix.Stat_t
	if err := unix.Stat(at+"/@/jobs/1/ctl", &st); err != nil || st.Uid != 7 || st.Mode != file|0o200 || st.Mtim.Sec != 1e9 {
		t.Errorf("ctl: %+v, %v", st, err)
	}
	read := func(name string) func() error {
		return func() error { _, err := os.ReadFile(filepath.Join(at, "@", name)); return err }
	}
	lock := func() error {
		f, err := os.Open(at + "/@/volumes/src")
		if err != nil {
			return err
		}
		defer f.Close()
		return unix.Flock(int(f.Fd()), unix.LOCK_EX)
	}
	for what, v := range map[string]struct {
		do   func() error
		want error
	}{
		"no such job":          {read("jobs/4/status"), unix.ENOENT},
		"another way to write": {read("jobs/01/status"), unix.ENOENT},
		"no such node":         {read("nodes/n4/status"), unix.ENOENT},
		"its output is gone":   {read("jobs/2/output"), unix.ENOENT},
		"load of a dead node":  {read("nodes/n2/load"), unix.EHOSTDOWN},
		"reading ctl":          {read("jobs/1/ctl"), unix.EPERM},
		"no signal":            {func() error { return os.WriteFile(at+"/@/jobs/1/ctl", []byte("stop it"), 0) }, unix.EINVAL},
		"it has ended":         {func() error { return os.WriteFile(at+"/@/jobs/2/ctl", []byte("kill"), 0) }, unix.ESRCH},
		"make a file":          {func() error { return os.WriteFile(at+"/@/jobs/5", nil, 0o644) }, unix.EPERM},
		"make a directory":     {func() error { return os.Mkdir(at+"/@/d", 0o755) }, unix.EPERM},
		"write what is said":   {func() error { return os.WriteFile(at+"/@/volumes/src", nil, 0o644) }, unix.EPERM},
		"chmod":                {func() error { return os.Chmod(at+"/@/jobs/1/ctl", 0o666) }, unix.EPERM},
		"remove a job":         {func() error { return unix.Rmdir(at + "/@/jobs/1") }, unix.EPERM},
		"remove @":             {func() error { return unix.Rmdir(at + "/@") }, unix.EBUSY},
		"make @":               {func() error { return os.Mkdir(at+"/@", 0o755) }, unix.EEXIST},
		"move out":             {func() error { return unix.Rename(at+"/@/volumes/src", at+"/src") }, unix.EXDEV},
		"link out":             {func() error { return unix.Link(at+"/@/volumes/src", at+"/src") }, unix.EXDEV},
		"lock":                 {lock, unix.ENOLCK},
	} {
		if err := v.do(); !errors.Is(err, v.want) {
			t.Errorf("%s: %v, want %v", what, err, v.want)
		}
	}

	// Who had a file of that name before there was /unum/@ gets it back.
	if err := os.Rename(at+"/@", at+"/old"); err != nil {
		t.Error(err)
	}
	below.mu.Lock()
	old := below.names["old"]
	below.mu.Unlock()
	if got := names(t, at); got != "a old" || old != 3 {
		t.Errorf("afterwards there are %q", got)
	}
	if fi, err := os.Stat(at + "/old"); err != nil || fi.IsDir() {
		t.Errorf("old: %v, %v", fi, err)
	}
	if err := os.Rename(at+"/@", at+"/new"); !errors.Is(err, unix.EBUSY) {
		t.Errorf("moving @: %v", err)
	}
	if got := names(t, at+"/@"); got != "jobs nodes volumes" {
		t.Errorf("@ has %q", got)
	}
}

// A job's output can be read as any file, and who waits for it can be interrupted.
func TestOutput(t *testing.T) {
	cfg, jobs, below := computer()
	at := up(t, routed(cfg, below))
	f, err := os.Open(at + "/@/jobs/1/output")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	want := jobs.text[1]
	for _, off := range []int64{0, 100, 250_000, 3, int64(len(want)) - 5, int64(len(want)) + 1, 7} {
		buf := make([]byte, 1000)
		n, err := f.ReadAt(buf, off)
		if err != nil && err != io.EOF || !bytes.Equal(buf[:n], want[min(int(off), len(want)):min(int(off)+1000, len(want))]) {
			t.Errorf("at %d: %d bytes, %v", off, n, err)
		}
	}

	tree := New(cfg)
	o, err := tree.Open(t.Context(), vfs.Request{}, thing{jobOutput, 3}.inode(), syscall.O_RDONLY, false)
	if err != nil {
		t.Fatal(err)
	}
	ctx, interrupt := context.WithCancel(t.Context())
	go func() {
		<-jobs.hang
		interrupt()
	}()
	if _, err := tree.Read(ctx, vfs.Request{}, thing{jobOutput, 3}.inode(), o.Handle, 0, make([]byte, 10)); !errs.Has(err, errs.Interrupted) {
		t.Error(err)
	}
	tree.Release(thing{jobOutput, 3}.inode(), o.Handle, 0, false)
}

// What the kernel knows from an earlier process means the same to the next, or nothing.
func TestNextProcess(t *testing.T) {
	cfg, _, _ := computer()
	was, is := New(cfg), New(cfg)
	ctx := t.Context()
	var walk func(ino ids.Inode) int
	walk = func(ino ids.Inode) int {
		a, err := was.GetAttr(ctx, vfs.Request{}, ino)
		b, err2 := is.GetAttr(ctx, vfs.Request{}, ino)
		if err != nil || err2 != nil || a != b {
			t.Errorf("inode %x: %+v, %v, and then %+v, %v", ino, a, err, b, err2)
		}
		if a.Attr.Mode&dir == 0 {
			o, err := was.Open(ctx, vfs.Request{}, ino, 0, false)
			if err == nil {
				if _, err := is.Read(ctx, vfs.Request{}, ino, o.Handle, 0, make([]byte, 10)); !errs.Has(err, errs.Stale) {
					t.Errorf("a handle of before: %v", err)
				}
				was.Release(ino, o.Handle, 0, false)
			}
			return 1
		}
		n := 1
		h, err := was.OpenDir(ctx, vfs.Request{}, ino, 0)
		if err != nil {
			t.Fatal(err)
		}
		if err := was.ReadDir(ctx, vfs.Request{}, ino, h.Handle, 0, false, func(d meta.Dirent, _ uint64, _ *vfs.Entry) bool {
			if d.Ino < router.Disks { // TestDisk has the others
				n += walk(d.Ino)
			}
			return true
		}); err != nil {
			t.Error(err)
		}
		if err := is.ReadDir(ctx, vfs.Request{}, ino, h.Handle, 1, false, nil); !errs.Has(err, errs.Stale) {
			t.Errorf("a listing of before: %v", err)
		}
		return n
	}
	if n := walk(thing{kind: top}.inode()); n != 4+3+5+3+11+2 {
		t.Errorf("%d things", n)
	}
	if _, err := is.GetAttr(ctx, vfs.Request{}, ids.Synthetic|63<<kindShift); !errs.Has(err, errs.Stale) {
		t.Errorf("what no version knows: %v", err)
	}
}

func (*table) Shown(j *proto.JobInfo) *api.Job { return home.ToAPI(j) }

// routed places the status files in a tree, as the daemon does.
func routed(cfg Config, volumes vfs.Tree) vfs.Tree {
	return &router.Tree{Volumes: volumes, Disks: cfg.Disks, Status: New(cfg)}
}

// The router has these inode numbers as constants.
func TestInodesAreTheRouters(t *testing.T) {
	if root, disks := (thing{kind: top}).inode(), (thing{kind: nodeDisk}).inode(); root != router.StatusRoot || disks != router.Disks {
		t.Errorf("the root is %x, and the disks begin at %x", root, disks)
	}
}
