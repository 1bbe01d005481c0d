package rollback

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func (n *node) look(log ids.Inode) Since {
	n.w.Helper()
	s, err := n.Look(n.w.ctx, log)
	n.w.ok(err)
	return s
}

// putBack ends a job and puts a log back on the other node.
func (p *process) putBack(log ids.Inode, force bool) Back {
	p.w.Helper()
	p.end()
	p.Unfollow(ids.Job(p.Pid))
	back, err := p.w.b.PutBack(p.w.ctx, log, "a test", map[bool]*inproc.Who{true: {}}[force])
	p.w.ok(err)
	return back
}

// Programs in a job change files, and a stranger on the job's node or on the other one does something.
func TestStrangers(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	testenv.Program(t, "unshare")
	w := newWorld(t)
	w.a.mount()
	w.b.mount()
	for i, c := range []struct{ does, doubt, stays string }{
		{does: "ls -lR .; stat out; cat same; echo > his; chmod 755 ."},
		{does: "cat out", doubt: "out was read on node NODE by user 0"},
		{does: "cat new/f", doubt: "new/f was read on node NODE by user 0"},
		{does: "cat moved", doubt: "moved was read on node NODE by user 0"},
		{does: "echo more >> out", doubt: "out was opened on node NODE by user 0"},
		{does: "chmod 600 out", doubt: "out was changed on node NODE by user 0"},
		{does: "mv out his", doubt: "out was removed or renamed by another process", stays: "his"},
		{does: "rm out", doubt: "out was removed or renamed by another process"},
		{does: "rm new/f", doubt: "new/f was removed or renamed by another process"},
		{does: "ln new/f his", doubt: "new/f was given a name by another process", stays: "his"},
		{does: "echo his > gone", doubt: "gone was made or replaced by another process", stays: ".unum-since-*"},
		{does: "echo his > new/his", doubt: "new/his was made by another process, in a directory of the job's", stays: "new/his"},
	} {
		for _, n := range []*node{w.a, w.b} {
			top := fmt.Sprintf("/t%d%v", i, n.cfg.Self)
			job, stranger := w.a.process(), n.process()
			job.sh("mkdir ." + top + "; cd ." + top + "; for f in out same gone old; do echo $f > $f; done")
			was := w.a.picture(top, nil)
			log := job.follow([]string{"/", "/v"}[i%2])
			job.sh("cd ." + top + "; echo later >> out; sed -i s/o/a/ gone; rm gone; unshare -pf mv old moved; mkdir new; cp out new/f; cat out new/f moved")
			stranger.sh("cd ." + top + "; " + c.does)
			stranger.end()
			if c.doubt != "" {
				want := "/unum" + top + "/" + strings.Replace(c.doubt, "NODE", n.cfg.Self.String(), 1)
				w.same(w.b.look(log).Doubt, want)
				later := w.b.picture(top, nil)
				if _, err := w.b.PutBack(w.ctx, log, "a test", nil); err != Doubt(want) {
					t.Errorf("%s: %v", c.does, err)
				}
				w.same(w.b.picture(top, nil), later)
				job.putBack(log, true)
				w.a.process().sh("cd ." + top + "; test $(cat gone) = gone; test $(cat old) = old; ls -d . " + c.stays)
				continue
			}
			s := w.b.look(log)
			if slices.Sort(s.Paths); s.Doubt != "" || s.Files != 5 || fmt.Sprint(s.Paths) != strings.ReplaceAll("[@/gone @/moved @/new @/new/f @/out]", "@", top) {
				t.Errorf("%+v", s)
			}
			back := job.putBack(log, false)
			w.same(fmt.Sprint(w.b.setAside(back.Lost)), fmt.Sprint(map[string]string{top + "/out": "out\nlater\n", top + "/new/f": "out\nlater\n"}))
			n.process().sh("cd ." + top + "; rm his; test $(cat out) = out; test $(cat gone) = gone; test ! -e new")
			w.same(w.a.picture(top, back.Anew), was)
		}
	}
}

// Who has a file open on the job's node reads from the kernel's pages; on another, he comes for them.
func TestReaderOfBefore(t *testing.T) {
	w := newWorld(t)
	w.a.mount()
	w.b.mount()
	for i, n := range []*node{w.a, w.b} {
		name := fmt.Sprint("f", i)
		job, stranger := w.a.process(), n.process()
		job.sh("truncate -s 1M " + name)
		stranger.do("map %s/%s", n.dir, name)
		log := job.follow("/")
		job.sh("echo more >> " + name)
		want := "/unum/f0 was open for reading on node n2, by process "
		if n == w.b {
			w.same(w.b.look(log).Doubt, "")
			stranger.do("store 0 his")
			want = "/unum/f1 was read on node n3"
		}
		if got := w.b.look(log).Doubt; !strings.HasPrefix(got, want) {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

// Pages that a job has changed come back only when another node looks at the file, through the closed gate.
func TestMappingWithRecall(t *testing.T) {
	w := newWorld(t)
	w.a.mount()
	w.b.mount()
	for i, home := range []string{"/", "/v", "/", "/v"} {
		name, old := fmt.Sprint("f", i), strings.Repeat("old ", 1<<18)
		ino, job := w.b.put("/"+name, old), w.a.process()
		var logs []ids.Inode
		if i < 2 {
			logs = append(logs, job.follow(home))
		}
		job.do("map %s/%s", w.a.dir, name)
		logs = append(logs, job.follow(home))
		w.a.Tree.restart()
		w.b.look(logs[0]) // the log's lease is elsewhere too
		for off := 0; off < len(old); off += 100 << 10 {
			job.do("store %d new", off)
		}
		epoch := w.a.client.Standing(ino).Epoch
		later := w.b.content(ino)
		if s := w.b.look(logs[0]); later == old || s.Doubt != "" || s.Files != 1 || w.a.client.Standing(ino).Epoch != epoch {
			t.Fatalf("%+v", s)
		}
		if i%2 == 1 {
			w.b.process().sh("cat " + name + " > /dev/null")
			w.same(w.a.look(logs[0]).Doubt, "/unum/"+name+" was read on node n3 by user 0")
		}
		back := job.putBack(logs[0], i%2 == 1)
		w.same(w.a.content(ino), old)
		w.same(w.b.setAside(back.Lost)["/"+name], later)
	}
}

// restart has a tree know no more than the next daemon would.
func (t *Tree) restart() { t.jobs.all.Store(New(t.cfg).jobs.all.Load()) }

// Another node does not get a job's change before the log has it, and its wait costs no session.
func TestReaderWaitsForAStalledLog(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	w.a.mount()
	old := strings.Repeat("old ", 1<<18)
	ino, job := w.b.put("/f", old), w.a.process()
	job.do("map %s/f", w.a.dir)
	log := job.follow("/v")
	w.b.look(log)
	job.do("store 0 new")
	epoch, held, read := w.a.client.Standing(ino).Epoch, make(chan struct{}), make(chan string, 1)
	w.hub.held.Store(&held)
	go func() { read <- w.b.content(ino) }()
	w.until(func() bool { return len(read) > 0 || w.hub.deferred.Load() > 2 })
	early := len(read) > 0
	close(held)
	if w.same((<-read)[:4], "new "); early || w.a.client.Standing(ino).Epoch != epoch {
		t.Fatalf("read before the log had the change: %v", early)
	}
	job.putBack(log, false)
	w.same(w.a.content(ino), old)
}

// A mapped page cannot wait for the log during an outage, but its file gets the mark before it.
func TestPageInAnOutageIsMarked(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	w.a.mount()
	ino, job := w.b.put("/f", strings.Repeat("old ", 1<<18)), w.a.process()
	job.do("map %s/f", w.a.dir)
	log := job.follow("/v")
	w.b.look(log)
	job.do("store 0 new")
	held := make(chan struct{})
	w.hub.held.Store(&held)
	w.hub.unrenewed.Store(true)
	w.until(func() bool { _, retries := w.a.behind.Load(w.a.jobs.of(job.Pid)); return retries })
	w.hub.unrenewed.Store(false)
	w.until(func() bool { return w.a.client.Standing(ino).Sure })
	w.same(w.b.content(ino)[:4], "new ")
	mark, err := w.b.client.Tag(w.ctx, ino, markName)
	close(held)
	if w.ok(err); !slices.Equal(w.b.untold(mark, ino, nil), []ids.Inode{log}) {
		t.Errorf("the mark is %x", mark)
	}
	w.until(func() bool { return strings.Contains(w.b.look(log).Doubt, "/unum/f could not be noted") })
}

// A write to a file that no checkpoint covers does not fail because the leader is slow to say so while others wait.
func TestSlowLeaderFailsNoWrite(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ino, stranger := w.b.put("/f", "old"), w.a.process()
	o, err := w.a.client.Open(w.ctx, stranger.Request, ino, syscall.O_RDWR, false)
	w.ok(err)
	w.ok(w.b.direct.SetXattr(w.ctx, ino, "user.a", []byte("b"), false)) // so that no lease says that there are none
	read, asked := make(chan string, 1), make(chan struct{})
	w.hub.asking.Store(new(func() {
		defer close(asked)
		go func() { read <- w.b.content(ino) }()
		w.until(func() bool { return w.a.client.Standing(ino).Wanted > pagesWait+4*pagesLook })
	}))
	_, err = w.a.Write(w.ctx, stranger.Request, ino, o.Handle, 0, []byte("new"), vfs.WriteInfo{})
	<-asked
	w.a.Replied(vfs.OpWrite, ino)
	w.ok(err)
	w.same(<-read, "new")
}

// The kernel reads ahead in the background, so a read can be answered after its process has been killed.
func TestReadOutlivesItsProcess(t *testing.T) {
	for _, k := range []struct {
		name              string
		outside, unfollow bool
		doubt             string
	}{
		{name: "tracked job"},
		{name: "ended job", unfollow: true},
		{name: "outside process", outside: true, unfollow: true, doubt: "/unum/v/f was read on node n2 by user 0"},
	} {
		t.Run(k.name, func(t *testing.T) {
			w := newWorld(t)
			w.a.mount()
			ino, job := w.b.put("/v/f", strings.Repeat("old ", 1<<18)), w.a.process()
			reader := job
			if k.outside { // on another node, where the job's change does not notice the handle
				job = w.b.process()
			}
			reader.do("map %s/v/f", w.a.dir)
			log := job.follow("/")
			w.ok(job.write(ino, 0, 0, []byte("new")))
			w.ok(w.b.direct.WriteAt(w.ctx, ino, []byte("new"), 0)) // recalls the lease of the reader's node
			held := make(chan struct{})
			w.hub.held.Store(&held)
			fmt.Fprintln(reader.in, "store 0 late")
			w.until(func() bool { return w.hub.waiting.Load() > 0 })
			reader.end()
			if k.unfollow {
				job.Unfollow(ids.Job(job.Pid))
			}
			w.a.process().follow("/") // empties the cache of threads
			close(held)
			w.until(func() bool { return len(w.a.client.Handles(ino)) == 0 })
			doubt, err := w.b.doubtOf(w.ctx, log)
			w.ok(err)
			w.same(doubt, k.doubt)
		})
	}
}

func TestFollowedOutlivesTheDaemon(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ino, job, ended := w.a.put("/f", "old"), w.a.process(), w.a.process()
	gone, log := job.follow("/"), job.follow("/")
	ended.follow("/")
	ended.end()
	w.ok(w.b.direct.Remove(w.ctx, ids.RootInode, "log1"))
	w.a.restart()
	w.ok(job.write(ino, 0, 0, []byte("new")))
	if got := w.a.Logs(ids.Job(job.Pid)); !slices.Equal(got, []ids.Inode{log}) || w.a.Logs(ids.Job(ended.Pid)) != nil {
		t.Errorf("logs %v", got)
	}
	_, err := w.a.Look(w.ctx, gone)
	w.refused(err, errs.NotFound)
	w.ok(w.a.Relate(w.ctx, log, []ids.Inode{gone}))
	job.putBack(log, false)
	w.same(w.a.content(ino), "old")
}

func TestTwoJobsOnOneFile(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ino, one, two := w.a.put("/f", "old"), w.a.process(), w.b.process()
	first, second := one.follow("/"), two.follow("/")
	w.ok(one.write(ino, 0, 0, []byte("one")))
	w.ok(two.write(ino, 0, 0, []byte("two")))
	if a, b := w.a.look(first).Doubt, w.a.look(second).Doubt; a == "" || b != "" {
		t.Errorf("%q, %q", a, b)
	}
	w.ok(one.write(ino, 0, 0, []byte("one")))
	w.same(w.a.look(second).Doubt, "/unum/f was opened on node n2 by user 1000")
}

// What cannot be noted is a doubt, and the job goes on.
func TestWhatCannotBeNoted(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	large, small, job := w.a.put("/large", "old"), w.a.put("/small", "old"), w.a.process()
	w.ok(w.a.direct.SetAttr(w.ctx, large, vfs.SetAttr{Mask: meta.SetSize, Size: maxSaved + 1}))
	log := job.follow("/")
	w.ok(job.write(large, syscall.O_APPEND, 0, []byte("more")))
	if a, _ := w.a.alive(w.ctx, log); a.Size > 200 {
		t.Errorf("an append has taken %d bytes of the log", a.Size)
	}
	w.ok(job.Unlink(w.ctx, job.Request, ids.RootInode, "large"))
	w.same(w.b.look(log).Doubt, "what the job has changed at /unum/large could not be noted: more than 256 MiB were overwritten or removed at once")

	log = job.follow("/")
	w.free.Store(client.Reserve)
	w.ok(job.Unlink(w.ctx, job.Request, ids.RootInode, "small"))
	if got := w.b.look(log).Doubt; !strings.Contains(got, "could not be noted") {
		t.Errorf("inode %d: %q", small, got)
	}
}

// The log may end anywhere, as the job's node leaves it.
func TestLogEndsBetweenEntries(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	job := w.a.process()
	was, log := w.a.picture("/", nil), job.follow("/")
	w.ok(w.a.append(w.ctx, log, encode(entry{Kind: kindName, At: &place{ids.RootInode, "made"}, New: true}, entry{Kind: kindName, At: &place{ids.RootInode, "not"}, New: true})))
	w.a.put("/made", "")
	job.putBack(log, false)
	w.same(w.a.picture("/", nil), was)

	w.ok(w.a.append(w.ctx, log, []byte("torn")))
	if _, err := w.b.PutBack(w.ctx, log, "a test", nil); !errors.As(err, new(Doubt)) || !strings.Contains(err.Error(), "damaged") {
		t.Error(err)
	}
	job.putBack(log, true)
}

func TestNothingGoesUnlessSetAside(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ino, job, stranger := w.a.put("/f", "old"), w.a.process(), w.a.process()
	log := job.follow("/")
	w.ok(job.write(ino, 0, 0, []byte("new")))
	w.b.cfg.SetAside = func(lostfound.Rest, []lostfound.File) ([]uint64, error) { return nil, errs.NoSpace.Err() }
	_, err := w.b.PutBack(w.ctx, log, "a test", nil)
	w.refused(err, errs.NoSpace)
	w.same(w.a.content(ino), "new")

	w.b.cfg.SetAside = w.b.lost.Put
	w.b.step = func() error { return stranger.write(ino, 0, 0, nil) }
	back, err := w.b.PutBack(w.ctx, log, "a test", nil)
	if err != Doubt("/unum/f was opened on node n2 by user 1000, while the job's files were put back") || len(back.Lost) != 1 {
		t.Errorf("%+v, %v", back, err)
	}
}

func TestMarksAreHidden(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ino, job := w.a.put("/f", "old"), w.a.process()
	job.follow("/")
	w.ok(job.SetXattr(w.ctx, job.Request, ino, "user.a", nil, 0))
	_, err := job.GetXattr(w.ctx, job.Request, ino, markName)
	w.refused(err, errs.NoData)
	w.refused(job.RemoveXattr(w.ctx, job.Request, ino, markName), errs.NoData)
	w.refused(job.SetXattr(w.ctx, job.Request, ino, markName, nil, 0), errs.Permission)
	shown, _ := job.ListXattr(w.ctx, job.Request, ino)
	all, _ := w.b.direct.ListXattr(w.ctx, ino)
	w.same(fmt.Sprint(shown, all), "[user.a] [trusted.unum.undo user.a]")
}

// A file without extended attributes costs a stranger no message and no memory more than it does in fs/client.
func TestOthersPayNothing(t *testing.T) {
	w := newWorld(t)
	ino, stranger := w.a.put("/f", "old"), w.b.process()
	w.b.process().follow("/")
	buf := make([]byte, 3)
	cost := func(tree vfs.Tree) (calls int64, allocs float64) {
		use := func() {
			o, err := tree.Open(w.ctx, stranger.Request, ino, syscall.O_RDWR, false)
			w.ok(err)
			tree.Read(w.ctx, vfs.Request{}, ino, o.Handle, 0, buf)
			tree.Replied(vfs.OpRead, ino)
			tree.Write(w.ctx, stranger.Request, ino, o.Handle, 0, buf, vfs.WriteInfo{})
			tree.Replied(vfs.OpWrite, ino)
			tree.Release(ino, o.Handle, 0, false)
		}
		w.ok(w.a.direct.WriteAt(w.ctx, ino, buf, 0)) // the lease is elsewhere
		calls = w.hub.xattrs.Load()
		allocs = testing.AllocsPerRun(1000, use)
		return w.hub.xattrs.Load() - calls, allocs
	}
	_, below := cost(w.b.client)
	if calls, allocs := cost(w.b.Tree); calls > 0 || allocs > below {
		t.Errorf("%d questions, %v allocations for %v", calls, allocs, below)
	}
}
