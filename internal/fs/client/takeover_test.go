package client

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// lines carry raft's messages between the hosts of one process, as the hub does calls.
type lines struct {
	*hub
	self  ids.Node
	hosts *sync.Map
}

func (l lines) Send(to ids.Node, msg []byte) error {
	h, ok := l.hosts.Load(to)
	if cut := ids.Node(l.cut.Load()); !ok || cut == to || cut == l.self {
		return errs.Unavailable.Err()
	}
	return h.(*multiraft.Host).Receive(l.self, msg)
}

func (l lines) Dial(context.Context, ids.Node, string) (net.Conn, error) {
	return nil, errs.Unavailable.Err()
}

// stubborn is a replica that at times does not notice that it leads no more.
type stubborn struct {
	*multiraft.Group
	term atomic.Uint64 // which it believes to lead; 0: it knows better
	self ids.Node
	host *multiraft.Host
}

func (s *stubborn) Leader() (ids.Node, uint64) {
	if t := s.term.Load(); t != 0 {
		return s.self, t
	}
	return s.Group.Leader()
}

// newTrio is a world with three replicas, each with its server.
func newTrio(t *testing.T) (w *world, reps map[ids.Node]*stubborn) {
	ctx, cancel := context.WithCancel(context.Background())
	w = &world{t: t, ctx: ctx, hub: &hub{h: map[ids.Node]map[string]func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error){}}, b: &blocks{}, lead: []ids.Node{1, 2, 3}}
	reps = map[ids.Node]*stubborn{}
	var hosts, runs = sync.Map{}, sync.WaitGroup{}
	var open []*multiraft.Host
	t.Cleanup(func() {
		cancel()
		runs.Wait()
		w.hub.end()
		for _, h := range open {
			h.Close()
		}
	})
	for _, n := range w.lead {
		h, err := multiraft.New(multiraft.Config{Self: n, Dir: t.TempDir(), FS: logDisk(t), Transport: lines{w.hub, n, &hosts}, Tick: 40 * time.Millisecond, Log: slog.New(slog.DiscardHandler)})
		w.ok(err)
		open = append(open, h)
		w.ok(h.Bootstrap(ids.RootGroup, w.lead))
		g, err := h.Open(ids.RootGroup, &meta.Machine{})
		w.ok(err)
		reps[n] = &stubborn{Group: g, self: n, host: h}
		v := server.New(server.Config{Self: n, Group: ids.RootGroup, Replica: reps[n], State: server.NewState(h.State(), g.Space()), Peers: port{w.hub, n}, Log: slog.New(slog.DiscardHandler)})
		server.Serve(port{w.hub, n}, func(ids.Group) *server.Server { return v })
		g.Watch(func(multiraft.Status) { v.Nudge() })
		hosts.Store(n, h)
		runs.Go(func() { h.Run(ctx) })
		runs.Go(func() { v.Run(ctx) })
	}
	return w, reps
}

// When the leader is gone with its node, the others wait for what that node may hold,
// and for nothing else; and it is told nothing that they have changed.
func TestOthersGoOnWithoutTheLeader(t *testing.T) {
	t.Parallel()
	w, reps := newTrio(t)
	var first ids.Node
	w.until(func() bool { first, _ = reps[1].Leader(); return first != 0 })
	a, b := w.client(first), w.client(first%3+1)
	held, fh := w.file(a, "held")
	w.write(a, held, fh, 0, []byte("old"))
	shared, bfh := w.file(b, "shared")
	w.write(b, shared, bfh, 0, []byte("old"))
	w.ok(b.Fsync(w.ctx, who, shared, bfh, false))
	for i := range 64 { // what is made together is told together
		_, err := b.Mknod(w.ctx, who, ids.RootInode, fmt.Sprint(i), syscall.S_IFREG|0o644, 0)
		w.ok(err)
	}
	d, err := b.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	w.until(func() bool { l, _ := reps[first].Leader(); return l == first })
	w.until(func() bool { // the log knows that a does nothing in the root any more
		r, _, err := meta.NewView(reps[first].host.State(), reps[first].Space()).Reach()
		return err == nil && !r.Leases.Names(ids.RootInode)
	})
	w.until(func() bool { // and holds it for reading
		_, err := a.GetAttr(w.ctx, who, ids.RootInode)
		a.Replied(vfs.OpOther, ids.RootInode)
		root := a.inodes.get(ids.RootInode)
		root.mu.Lock()
		defer root.mu.Unlock()
		return err == nil && root.holds(a.sess, server.Read)
	})
	before, _ := a.sess.Current()

	_, term := reps[first].Leader()
	reps[first].term.Store(term)
	w.hub.cut.Store(uint64(first))
	_, err = b.Mknod(w.ctx, who, d.Attr.Ino, "new", syscall.S_IFREG|0o644, 0)
	w.ok(err)
	w.ok(b.Rename(w.ctx, who, d.Attr.Ino, "new", d.Attr.Ino, "newer", 0))
	if _, err := w.client(6-first-first%3-1).Lookup(w.ctx, who, ids.RootInode, "d"); err != nil { // where names are only held for reading
		t.Error(err)
	}
	if !a.sess.Alive() {
		t.Error("it took as long as the session of the leader's node lasted")
	}
	seen, made := make(chan string, 1), make(chan error, 1)
	go func() {
		buf := make([]byte, 10)
		o, err := b.Open(w.ctx, who, held, syscall.O_RDONLY, false)
		n := 0
		if err == nil {
			n, err = b.Read(w.ctx, who, held, o.Handle, 0, buf)
		}
		if err != nil {
			t.Error(err)
		} else {
			b.Replied(vfs.OpRead, held)
		}
		seen <- string(buf[:n])
	}()
	go func() {
		_, err := b.Mknod(w.ctx, who, ids.RootInode, "another", syscall.S_IFREG|0o644, 0)
		made <- err
	}()
	// The old leader believes that it leads. Its node's client may go on with what it
	// holds, and hears nothing of the rest.
	w.write(a, held, fh, 0, []byte("new"))
	// It asks for what another has changed since, under a lease that the next leader knows.
	w.write(b, shared, bfh, 0, []byte("new"))
	w.ok(b.Fsync(w.ctx, who, shared, bfh, false))
	ctx, cancel := context.WithTimeout(w.ctx, 300*time.Millisecond)
	defer cancel()
	if o, err := a.Open(ctx, who, shared, syscall.O_RDONLY, false); err == nil {
		buf := make([]byte, 3)
		if _, err := a.Read(ctx, who, shared, o.Handle, 0, buf); err == nil {
			a.Replied(vfs.OpRead, shared)
			if string(buf) != "new" {
				t.Errorf("the old leader gave a lease on a file as it was: %s", buf)
			}
		}
	}
	ctx, cancel = context.WithTimeout(w.ctx, 300*time.Millisecond)
	defer cancel()
	if e, err := a.GetAttr(ctx, who, d.Attr.Ino); err == nil && e.Attr.Size == 0 {
		t.Error("the old leader told of a directory as it was")
	}
	if len(seen)+len(made) > 0 && a.sess.Alive() {
		t.Error("what the leader's node holds was given to another")
	}
	reps[first].term.Store(0)
	w.hub.cut.Store(0)
	w.ok(<-made)
	got := <-seen
	if now, _ := a.sess.Current(); now.ID == before.ID && got != "new" {
		t.Errorf("read %q, and new was written before", got)
	}
}

// A node that holds more than one message can name keeps its session, and all of it, when
// another leads, however long that takes.
func TestTakeoverOfManyLeases(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	const many, first = 200_000, ids.Inode(1 << 32)
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	session := a.sess.ID()
	for i := range many {
		in := a.inodes.get(first + ids.Inode(i))
		in.mu.Lock()
		in.hold.Grant(server.Read, 1)
		in.open.count = 1
		in.mu.Unlock()
	}
	pages := 0
	slow := func(from ids.Node, m string) error {
		if from != 2 || m != server.MethodTakeover {
			return nil
		}
		if pages++; pages == 2 {
			until := a.sess.Expires()
			for a.sess.Expires() == until && a.sess.Alive() { // until it is renewed
				time.Sleep(time.Millisecond)
			}
		}
		return nil
	}
	w.hub.late.Store(&slow)
	w.halt()
	var wg sync.WaitGroup
	w.serve(&wg)
	_, err := b.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	if now := a.sess.ID(); now != session {
		t.Errorf("session %d is now %d", session, now)
	}
	recalls := w.hub.calls(server.MethodRecall)
	for _, ino := range []ids.Inode{first, first + many/2, first + many - 1} {
		before := recalls.Load()
		if _, err := b.Open(w.ctx, who, ino, syscall.O_WRONLY, false); !errs.Has(err, errs.NotFound) {
			t.Errorf("inode %d, which does not exist: %v", ino, err)
		}
		if recalls.Load() == before {
			t.Errorf("inode %d: the leader does not know the lease", ino)
		}
	}
	w.halt()
	wg.Wait()
}
