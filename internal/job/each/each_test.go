package each

import (
	"bytes"
	"context"
	"os"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/taskrunner"
	"github.com/unum-os/unum/internal/sched/load"
	"github.com/unum-os/unum/internal/sched/policy"
)

// TestSpool keeps more than may be in memory, of three tasks that write at once, one of
// which has to begin again.
func TestSpool(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	var s spool
	var outs [3]output
	var want [3]bytes.Buffer
	chunk := bytes.Repeat([]byte("0123456789abcdef"), 4096)
	for i := range 3 * spoolMemory / 2 / len(chunk) {
		b := bytes.Clone(chunk[i%100:])
		want[i%3].Write(b)
		if err := s.add(&outs[i%3], 1, b); err != nil {
			t.Fatal(err)
		}
	}
	if s.f == nil || s.used > spoolMemory {
		t.Fatalf("%d bytes are in memory, limit %d", s.used, spoolMemory)
	}
	s.drop(&outs[1])
	s.add(&outs[1], 2, []byte("anew"))
	want[1].Reset()
	for i := range outs {
		var out, errOut bytes.Buffer
		if err := s.print(&out, &errOut, &outs[i]); err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(out.Bytes(), want[i].Bytes()) || (errOut.String() == "anew") != (i == 1) {
			t.Errorf("task %d: %d bytes of %d, or others", i, out.Len(), want[i].Len())
		}
	}
	st, err := s.f.Stat()
	if err != nil || st.Size() != 0 || s.used != 0 || s.left != 0 {
		t.Errorf("all was printed: %d bytes in memory, %d pieces and %v in the file", s.used, s.left, st)
	}
	if es, _ := os.ReadDir(os.Getenv("TMPDIR")); len(es) != 0 {
		t.Errorf("left behind: %v", es)
	}
}

func TestProgress(t *testing.T) {
	for want, got := range map[string]string{
		"[############            ] 50 of 100, 2 failed, 6 on 3 nodes, 5.0/s, 10s left": line(50, 100, true, 2, 6, 3, 50, 10*time.Second),
		"7 done, 1 on 1 nodes": line(7, 9, false, 0, 1, 1, 0, time.Second),
	} {
		if got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

// TestLongLines: no more of the input is read ahead than may be in memory.
func TestLongLines(t *testing.T) {
	line := append(bytes.Repeat([]byte("x"), MaxLine-1), '\n')
	const most = aheadBytes / (MaxLine - 1)
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		s := newRun(Config{})
		go s.input.read(ctx, bytes.NewReader(bytes.Repeat(line, most+8)), false)
		synctest.Wait()
		if n := len(s.input.tasks); n != most {
			t.Errorf("%d lines are ahead, want %d", n, most)
		}
		if err := s.accept(<-s.input.tasks); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if n := len(s.input.tasks); n != most {
			t.Errorf("%d lines are ahead when one was taken, want %d", n, most)
		}
		cancel()
	})
}

// TestNoNode: a job array that no node serves says so, and ends if none ever will.
func TestNoNode(t *testing.T) {
	for _, v := range []struct {
		node        ids.Node // that may be used
		memory      uint64
		fails, says string
	}{
		{2, 0, "is available", ""},
		{1, 5 << 30, "enough memory", ""},
		{1, 3 << 30, "", "unum: each: waiting: no node"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var said strings.Builder
			s := newRun(Config{Err: &said, Demand: policy.Demand{Memory: v.memory, Fits: v.memory > 0}})
			s.placer.allowed = func(n ids.Node) bool { return n == v.node }
			sample := func() {
				s.placer.table.Put(clock.Now(), policy.Load{Node: 1, CPUs: 2, Speed: 1, MemTotal: 4 << 30, MemUsed: 2 << 30})
			}
			sample()
			s.head = &task{n: 1}
			if err := s.fill(t.Context()); err != nil || said.Len() > 0 {
				t.Errorf("%+v: at once: %v, %q", v, err, said.String())
			}
			time.Sleep(idleLimit + 1)
			sample()
			err := s.fill(t.Context())
			if (err == nil) != (v.fails == "") || err != nil && !strings.Contains(err.Error(), v.fails) || !strings.HasPrefix(said.String(), v.says) || (said.Len() == 0) != (v.says == "") {
				t.Errorf("%+v: %v, %q", v, err, said.String())
			}
		})
	}
}

// TestOtherProcessor: a node that has one gets commands only if it is named.
func TestOtherProcessor(t *testing.T) {
	loads := load.ToAPI([]policy.Load{{Node: 1, CPUs: 1, Runnable: 9, Processor: runtime.GOARCH}, {Node: 2, CPUs: 64, Processor: "riscv64"}})
	for want, on := range map[ids.Node][]string{1: nil, 2: {"n1", "n2"}} {
		s := newRun(Config{On: on})
		s.placer.allowed = func(ids.Node) bool { return true }
		s.placer.update(&api.LoadsResponse{Node: 1, Loads: loads})
		if got := s.placer.choose(&task{n: 1}); got != want {
			t.Errorf("--on %v: %v, want %v", on, got, want)
		}
	}
}

// synced is an output that is asked to be safe.
type synced struct {
	bytes.Buffer
	times int
	err   error
}

func (s *synced) Sync() error { s.times++; return s.err }

// TestDoneIsSafe: what a resume file says is done has reached the tree, on the node of the
// job array too, and what it printed the disk.
func TestDoneIsSafe(t *testing.T) {
	for _, v := range []struct {
		resume string
		node   ids.Node
		want   bool
	}{{"", 1, false}, {"", 2, true}, {"done", 1, true}, {"done", 2, true}} {
		s := newRun(Config{Resume: v.resume})
		if got := s.pool.config(v.node != 1).Settle; got != v.want {
			t.Errorf("%+v: %v", v, got)
		}
	}
	b, err := openResumeFile(t.TempDir()+"/done", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer b.close()
	pipe, file, full := &synced{err: unix.EINVAL}, &synced{}, &synced{err: unix.ENOSPC}
	if err := b.sync(pipe, file); err != nil || pipe.times != 1 || file.times != 1 {
		t.Errorf("%v, asked %d and %d times", err, pipe.times, file.times)
	}
	if err := b.sync(full); !errs.Has(err, errs.NoSpace) {
		t.Error(err)
	}
}

// TestLacking: a command that a node does not have goes to the others, and at last to the
// node of the job array, which runs it whatever is missing. That is no try.
func TestLacking(t *testing.T) {
	s := newRun(Config{Err: &bytes.Buffer{}})
	s.placer.self, s.placer.allowed = 1, func(ids.Node) bool { return true }
	for n := ids.Node(1); n <= 3; n++ {
		s.placer.table.Put(clock.Now(), policy.Load{Node: n, CPUs: 8, Speed: 1, MemTotal: 4 << 30})
	}
	one := &task{n: 7}
	asked := map[ids.Node]bool{}
	for range 3 {
		n := s.placer.choose(one)
		if n == 0 || asked[n] || one.last {
			t.Fatalf("%v after %v", n, asked)
		}
		asked[n] = true
		one.tries, one.done, s.out, s.again = 1, func() {}, 1, nil
		w := &worker{node: n, tasks: map[uint64]*task{7: one}}
		if err := s.handle(event{w: w, done: &taskrunner.Done{N: 7, Lacks: true}}); err != nil || len(s.again) != 1 || one.tries != 0 {
			t.Fatalf("%v, %+v", err, one)
		}
	}
	if n := s.placer.choose(one); n != s.placer.self || !one.last {
		t.Errorf("at last it goes to %v, %+v", n, one)
	}
}

// TestLackingOfTheAble: where the node of the job array could never take the command, one that could
// runs it in the end; and what waits for one node holds nothing else up.
func TestLackingOfTheAble(t *testing.T) {
	s := newRun(Config{Err: &bytes.Buffer{}, Demand: policy.Demand{Memory: 16 << 30}})
	s.placer.self, s.placer.allowed = 1, func(ids.Node) bool { return true }
	s.placer.table.Put(clock.Now(), policy.Load{Node: 1, CPUs: 2, Speed: 1, MemTotal: 8 << 30})
	s.placer.table.Put(clock.Now(), policy.Load{Node: 2, CPUs: 64, Speed: 1, MemTotal: 256 << 30})
	one := &task{n: 1, not: []ids.Node{2}}
	if s.again = []*task{one}; s.placer.choose(one) == 0 || !one.last {
		t.Errorf("it waits for ever: %+v", one)
	}

	s = newRun(Config{Err: &bytes.Buffer{}})
	s.placer.self, s.placer.allowed = 1, func(ids.Node) bool { return true }
	s.placer.table.Put(clock.Now(), policy.Load{Node: 1, CPUs: 1, Speed: 1, MemTotal: 8 << 30})
	s.placer.table.Put(clock.Now(), policy.Load{Node: 2, CPUs: 64, Speed: 1, MemTotal: 256 << 30})
	s.pool.workers = []*worker{{node: 1, tasks: map[uint64]*task{9: {n: 9}}}} // and has no room
	s.again, s.head = []*task{{n: 1, not: []ids.Node{2}}}, &task{n: 2}
	if next, n := s.pick(); next != s.head || n != 2 {
		t.Errorf("%+v is for %v", next, n)
	}
}

// TestLines has lists as people save them.
func TestLines(t *testing.T) {
	for _, c := range []struct {
		in, want string // each line in want has a | behind it
		null     bool
	}{
		{in: "", want: ""},
		{in: "a\nb", want: "a|b|"},
		{in: "a\n\nb\n", want: "a||b|"},
		{in: "\na\n\n\n", want: "|a|"},
		{in: "\n\n", want: ""},
		{in: "\ufeffa\n", want: "a|"},
		{in: "\xff\xfea\x00\r\x00\n\x00b\x00\r\x00\n\x00", want: "a|b|"},
		{in: "a\r\nb\r\n\r\nc\r\n\r\n\r\n", want: "a|b||c|"},
		{in: "a\r\n", want: "a|"},
		{in: "a\r\nb", want: "a|b|"},
		{in: "a\r\nb\nc\n", want: "a|b|c|"},
		{in: "a\nb\r\nc\rd\n", want: "a|b|c|d|"},
		{in: "a\rb\r\rc\r", want: "a|b||c|"},
		{in: "\ufeffa\r\x00\x00b\x00\x00", want: "\ufeffa\r||b||", null: true},
	} {
		var got strings.Builder
		for line, err := range lines(iotest.OneByteReader(strings.NewReader(c.in)), c.null) {
			if err != nil {
				t.Errorf("%q: %v", c.in, err)
			}
			got.Write(append(line, '|'))
		}
		if got.String() != c.want {
			t.Errorf("%q: %q, want %q", c.in, got.String(), c.want)
		}
	}
	for line, err := range lines(strings.NewReader("./a\x00./b\x00"), false) {
		if line != nil || err == nil || !strings.Contains(err.Error(), "--null") {
			t.Errorf("the output of find -print0: %q, %v", line, err)
		}
	}
}
