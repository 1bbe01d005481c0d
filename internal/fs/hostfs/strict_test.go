package hostfs

import (
	"context"
	"math"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// strictView returns a strict view of a new directory, in which it has created a file with the handle 1.
func strictView(t *testing.T) (*view, *lossy) {
	s, _ := serve(t)
	s.cfg.Patience = func() time.Duration { return time.Hour }
	link := &lossy{s: s}
	disks := New(Config{RPC: link, Down: func(ids.Node) bool { return false }, Patience: func() time.Duration { return 3 * time.Hour }})
	v := newView(disks, 1, Person{}, nil, (*fusefs.Memory)(nil).Log(0))
	v.makeStrict(Boot())
	if _, _, err := v.ask(t.Context(), request{Op: opCreate, At: place{Path: top}, Name: "f", Handle: 1, Mode: 0o600, Flags: syscall.O_RDWR}, nil); err != nil {
		t.Fatal(err)
	}
	return v, link
}

// forgetGuest does to the server what a restart of its daemon does.
func (l *lossy) forgetGuest() { l.s.guest(2, 0) }

func TestStrictViewIsLostBeforeItReportsAnError(t *testing.T) {
	write := request{Op: opWrite, Handle: 1, Flags: syscall.O_APPEND}
	for name, c := range map[string]struct {
		fault func(*view, *lossy)
		q     request
		want  error
	}{
		"a reboot":                 {func(v *view, _ *lossy) { v.boot += 2 }, request{Op: opStat, At: place{Path: top}}, errRebooted},
		"a replaced top directory": {func(*view, *lossy) {}, request{Op: opStat, At: place{Path: "scratch", Is: identity{Ino: 1, Type: syscall.S_IFDIR}}}, errReplaced},
		"a closed file":            {func(_ *view, l *lossy) { l.forgetGuest() }, write, errFileLost},
		"an unanswered append":     {func(_ *view, l *lossy) { l.outage = l.forgetGuest }, write, errUnknown},
	} {
		synctest.Test(t, func(t *testing.T) {
			v, link := strictView(t)
			c.fault(v, link)
			result := make(chan error, 1)
			go func() {
				_, _, err := v.ask(t.Context(), c.q, []byte("x"))
				result <- err
			}()
			time.Sleep(time.Minute)
			synctest.Wait()
			if len(result) > 0 || v.loss.cause != c.want {
				t.Errorf("%s: %d results, and the loss is %v", name, len(result), v.loss.cause)
			}
			close(v.ended)
			if <-result == nil {
				t.Errorf("%s: the request has succeeded", name)
			}
		})
	}
}

func TestStrictViewSurvivesWhatALocalDiskDoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v, link := strictView(t)
		link.outage = func() { time.Sleep(time.Minute) }
		if _, _, err := v.ask(t.Context(), request{Op: opWrite, Handle: 1, Flags: syscall.O_APPEND}, []byte("x")); err != nil {
			t.Errorf("across a short outage: %v", err)
		}
		link.forgetGuest()
		missing := request{Op: opLookup, At: place{Path: top}, Name: "missing"}
		if _, _, err := v.ask(t.Context(), missing, nil); err != syscall.ENOENT || v.loss.cause != nil {
			t.Errorf("%v, and the loss is %v", err, v.loss.cause)
		}
		v.locks.put(7, lockKey{}, locker{})
		link.forgetGuest()
		if v.ask(t.Context(), missing, nil); v.loss.cause != errLocksLost {
			t.Errorf("with a lock, the loss is %v", v.loss.cause)
		}
	})
}

// lostBy returns why a strict view is lost after act, or "".
func lostBy(v *view, act func()) string {
	close(v.ended) // a failed request must not wait
	if act(); v.loss.cause == nil {
		return ""
	}
	return v.loss.cause.Error()
}

func TestSetIDProgramFailsTheView(t *testing.T) {
	for mode, fails := range map[uint32]bool{0o755: false, 0o4755: true, 0o2755: true, 0o2745: false} {
		v, _ := strictView(t)
		why := lostBy(v, func() {
			v.checkPrivileges(t.Context(), vfs.Request{Uid: 7, Gid: 7}, ids.RootInode, &meta.Attr{Mode: mode})
		})
		if strings.Contains(why, "set-ID program") != fails {
			t.Errorf("mode %o: %q", mode, why)
		}
	}
}

func TestOnlyMountsWithFilesAreUnserved(t *testing.T) {
	s, _ := serve(t)
	s.mounts.state()
	for line, want := range map[string]string{
		"nfs4 server:/data rw":              "/data",
		"fuse.sshfs host: rw,user_id=7":     "/data",
		"fuse.gvfsd-fuse gvfs rw,user_id=8": "",
		"rpc_pipefs sunrpc rw":              "",
		"tmpfs tmpfs rw":                    "",
	} {
		s.mounts.at = parseMounts([]byte("24 21 0:22 / /data rw - " + line + "\n"))
		if got := s.unserved(&request{Op: opLookup, At: place{Path: "data"}, Name: "input", As: &idmap.IDs{UID: 7}}); got != want {
			t.Errorf("%s: %q", line, got)
		}
	}
}

func TestFailedWriteBackFailsTheView(t *testing.T) {
	v, _ := strictView(t)
	file, opened, err := v.Create(t.Context(), vfs.Request{}, ids.RootInode, "g", 0o600, syscall.O_RDWR)
	if err != nil {
		t.Fatal(err)
	}
	why := lostBy(v, func() {
		v.Write(t.Context(), vfs.Request{}, file.Attr.Ino, opened.Handle, math.MaxInt64, []byte("x"), vfs.WriteInfo{FromCache: true})
	})
	if !strings.Contains(why, "mapped file") {
		t.Errorf("%q", why)
	}
}

func TestChangeWaitsForAPlannedRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v, link := strictView(t)
		resume := link.s.Pause(t.Context())
		time.AfterFunc(time.Minute, func() {
			link.forgetGuest()
			resume()
			v.try(t.Context(), request{Op: opStatFS, At: place{Path: top}}, nil) // as follow does
		})
		began := time.Now()
		_, _, err := v.ask(t.Context(), request{Op: opUnlink, At: place{Path: top}, Name: "f"}, nil)
		if err != nil || time.Since(began) < time.Minute {
			t.Errorf("%v after %v", err, time.Since(began))
		}
	})
}

func TestOnlyASentChangeIsInDoubt(t *testing.T) {
	memory, err := fusefs.NewMemory()
	if err != nil {
		t.Fatal(err)
	}
	defer memory.Close()
	for _, want := range []bool{false, true} { // the first daemon has only read the request
		v, _ := strictView(t)
		resent, _ := memory.Request(1, true)
		if why := lostBy(v, func() { v.Unlink(t.Context(), resent, ids.RootInode, "f") }); (why != "") != want {
			t.Errorf("sent before: %v; the loss is %q", want, why)
		}
	}
}

// slowDisk times out a number of requests.
type slowDisk struct {
	*lossy
	times int
}

func (d *slowDisk) Call(ctx context.Context, n ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	out, err := d.lossy.Call(ctx, n, method, req, data, resp)
	if d.times--; d.times >= 0 {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return out, err
}

func TestStrictViewOutwaitsASlowDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v, link := strictView(t)
		v.cfg.RPC, v.cfg.Patience = &slowDisk{link, 10}, noPatience
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour) // a lost view holds its error back
		defer cancel()
		if _, _, err := v.ask(ctx, request{Op: opUnlink, At: place{Path: top}, Name: "f"}, nil); err != nil {
			t.Error(err, v.loss.cause)
		}
	})
}

// The kernel reads ahead in several requests at once.
func TestConcurrentReadsReopenOnce(t *testing.T) {
	v, link := strictView(t)
	file, _, err := v.Create(t.Context(), vfs.Request{}, ids.RootInode, "g", 0o600, syscall.O_RDWR)
	if err != nil {
		t.Fatal(err)
	}
	close(v.ended) // a failed read must not wait
	fh := v.handlesOf(file.Attr.Ino)[0]
	for range 200 {
		link.forgetGuest()
		var reads sync.WaitGroup
		for range 4 {
			reads.Go(func() { v.Read(t.Context(), vfs.Request{}, file.Attr.Ino, fh, 0, make([]byte, 1)) })
		}
		reads.Wait()
	}
	if v.loss.cause != nil {
		t.Error(v.loss.cause)
	}
}

func TestBorrowersLastAsLongAsTheirViews(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := serve(t)
		s.cfg.Patience = func() time.Duration { return time.Hour }
		want := func(when string, nodes ...ids.Node) {
			t.Helper()
			if got := s.Borrowers(); !slices.Equal(got, nodes) {
				t.Errorf("%s: %v", when, got)
			}
		}
		for _, n := range []ids.Node{2, 3} {
			g := s.guest(n, 1)
			g.views.Store(true)
			s.notePresence(t.Context(), g, 9)
		}
		want("at first", 2, 3)
		s.release(s.guest(3, 1), 9)
		s.onPeer(2, false)
		time.Sleep(time.Minute)
		want("after a close and a short outage", 2)
		time.Sleep(2 * time.Hour)
		want("after the patience")
	})
}
