package sockets

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/fsuser"
	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/peercred"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func socketPair() (ends [2]*net.UnixConn) {
	for i, fd := range must(unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)) {
		f := os.NewFile(uintptr(fd), "")
		ends[i] = must(net.FileConn(f)).(*net.UnixConn)
		f.Close()
	}
	return ends
}

// relayed returns two programs' ends of a connection through two relays. ended waits for both and returns their errors.
func relayed(t *testing.T) (a, b *net.UnixConn, tunnel net.Conn, ended func() error) {
	self := idmap.IDs{UID: uint32(os.Getuid()), GID: uint32(os.Getgid())}
	near, far, tunnels := socketPair(), socketPair(), socketPair()
	var relays sync.WaitGroup
	var results [2]error
	relays.Go(func() { results[0] = relay(t.Context(), near[1], tunnels[0], self) })
	relays.Go(func() { results[1] = relay(t.Context(), far[1], tunnels[1], self) })
	t.Cleanup(func() { relays.Wait(); near[0].Close(); far[0].Close() })
	return near[0], far[0], tunnels[0], func() error { relays.Wait(); return errors.Join(results[:]...) }
}

func TestHalfClose(t *testing.T) {
	a, b, _, ended := relayed(t)
	data := make([]byte, 1<<20+7)
	rand.NewChaCha8([32]byte{}).Read(data)
	for _, way := range [][2]*net.UnixConn{{a, b}, {b, a}} {
		var writer sync.WaitGroup
		writer.Go(func() { must(way[0].Write(data)); way[0].CloseWrite() })
		if got := must(io.ReadAll(way[1])); !bytes.Equal(got, data) {
			t.Errorf("received %d bytes that differ from the %d sent", len(got), len(data))
		}
		writer.Wait()
	}
	if err := ended(); err != nil {
		t.Error(err)
	}
}

func TestCloseReachesAnIdlePeer(t *testing.T) {
	a, b, _, ended := relayed(t)
	must(a.Write([]byte("last words")))
	a.Close()
	if err := ended(); err != nil {
		t.Error(err)
	}
	if got := must(io.ReadAll(b)); string(got) != "last words" {
		t.Errorf("received %q", got)
	}
	if _, err := b.Write([]byte("x")); !errors.Is(err, unix.EPIPE) {
		t.Errorf("a write after the peer's close: %v", err)
	}
}

func TestWriterLearnsThatNobodyReads(t *testing.T) {
	a, b, _, _ := relayed(t)
	b.CloseRead()
	for {
		if _, err := a.Write(make([]byte, 4096)); errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET) {
			return
		} else if err != nil {
			t.Fatal(err)
		}
	}
}

func TestAbandoned(t *testing.T) {
	ends := socketPair()
	defer ends[1].Close()
	if abandoned(ends[1]) {
		t.Error("an open connection is abandoned")
	}
	must(ends[0].Write([]byte("x")))
	ends[0].Close()
	if abandoned(ends[1]) {
		t.Error("a connection with undelivered data is abandoned")
	}
	must(io.ReadAll(ends[1]))
	testenv.Await(t, "a closed and empty connection is abandoned", func() bool { return abandoned(ends[1]) })
}

func TestBrokenTunnel(t *testing.T) {
	a, b, tunnel, ended := relayed(t)
	tunnel.Close()
	if ended() == nil {
		t.Error("no relay reported the break")
	}
	must(io.ReadAll(a))
	must(io.ReadAll(b))
}

// The sockets here lack SO_PASSRIGHTS, as before Linux 6.16.
func TestDescriptorsEndTheConnection(t *testing.T) {
	a, b, _, ended := relayed(t)
	if _, _, err := a.WriteMsgUnix([]byte("here is a file"), unix.UnixRights(0), nil); err != nil {
		t.Fatal(err)
	}
	if err := ended(); !errors.Is(err, errDescriptors) {
		t.Errorf("the relays ended with %v", err)
	}
	if got := must(io.ReadAll(b)); len(got) > 0 {
		t.Errorf("%q arrived without its descriptor", got)
	}
}

func TestDataBeforeDescriptorsArrives(t *testing.T) {
	for _, size := range []int{1, 100, maxChunk, maxChunk + 100} {
		ends := socketPair()
		before := bytes.Repeat([]byte("x"), size)
		must(ends[0].Write(before))
		if _, _, err := ends[0].WriteMsgUnix([]byte("here is a file"), unix.UnixRights(0), nil); err != nil {
			t.Fatal(err)
		}
		var tunnel bytes.Buffer
		if err := send(&tunnel, ends[1]); !errors.Is(err, errDescriptors) {
			t.Errorf("send ended with %v", err)
		}
		var got []byte
		for buf := make([]byte, maxChunk); tunnel.Len() > 0; {
			chunk, _, err := readChunk(&tunnel, buf)
			got = append(got, must(chunk, err)...)
		}
		if !bytes.Equal(got, before) {
			t.Errorf("%d bytes were sent on, but %d preceded the descriptor", len(got), size)
		}
		ends[0].Close()
		ends[1].Close()
	}
}

func TestConnectAsUser(t *testing.T) {
	testenv.Root(t, "to act as other users")
	dir := must(os.MkdirTemp("", "sockets"))
	defer os.RemoveAll(dir)
	must(0, os.Chmod(dir, 0o777))
	ana, bob := idmap.IDs{UID: 4001, GID: 4002, Groups: []uint32{4003}}, idmap.IDs{UID: 4005, GID: 4005}
	path := filepath.Join(dir, "s")
	s, r := new(Service), &request{Path: []byte(path)}
	expect := func(what string, err error, want answer) {
		t.Helper()
		if got := answerFor(err); got != want {
			t.Errorf("%s: %v (%v), want %v", what, got, err, want)
		}
	}
	expect("no file", s.probe(r, ana), noServer)

	f := must(newSocket())
	defer f.Close()
	fd := int(f.Fd())
	must(0, fsuser.As(ana, func() error { return unix.Bind(fd, &unix.SockaddrUnix{Name: path}) }))
	must(0, os.Chmod(path, 0o600))
	expect("before listen", s.probe(r, ana), noServer)
	must(0, fsuser.Effectively(ana, func() error { return unix.Listen(fd, 8) }))
	expect("listening", s.probe(r, ana), accepted)
	if _, _, err := unix.Accept(fd); err != unix.EAGAIN {
		t.Errorf("the server noticed a probe: %v", err)
	}
	expect("mode 600", s.probe(r, bob), denied)

	defer must(s.dialServer(r, ana)).Close()
	l := must(net.FileListener(f)).(*net.UnixListener)
	defer l.Close()
	c := must(l.AcceptUnix())
	defer c.Close()
	if _, got, err := peercred.Of(c); err != nil || got.UID != ana.UID || got.GID != ana.GID || len(got.Groups) != 1 || got.Groups[0] != 4003 {
		t.Errorf("the server sees %v, %v", got, err)
	}
	held := must(os.Open(dir))
	defer held.Close()
	expect("a link in /proc", s.probe(&request{Path: fmt.Appendf(nil, "/proc/self/fd/%d/s", held.Fd())}, ana), noServer)
	must(0, os.Chmod(path, 0o666))
	_, err := s.dialServer(r, bob)
	expect("forwarding to another user's server", err, denied)
}

func TestForwardingEndsWithItsJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var state atomic.Uint32
		s := &Service{ctx: t.Context(), cfg: Config{JobState: func(ids.Job) (jobstate.State, error) {
			if state.Load() == 0 {
				return 0, errs.NotFound.Err()
			}
			return jobstate.State(state.Load()), nil
		}}}
		await := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), requestLimit)
			defer cancel()
			return s.awaitJob(ctx, 1)
		}
		if err := await(); err != noServer {
			t.Errorf("a job without a record: %v", err)
		}
		time.AfterFunc(time.Second, func() { state.Store(uint32(jobstate.Running)) })
		if err := await(); err != nil {
			t.Errorf("a job that is recorded late: %v", err)
		}
		open, stop := s.untilEnd(1)
		defer stop()
		time.AfterFunc(time.Minute, func() { state.Store(uint32(jobstate.Exited)) })
		<-open.Done()
		if err := await(); err != noServer {
			t.Errorf("after the connection has ended: %v", err)
		}
	})
}

func TestPause(t *testing.T) {
	s := new(Service)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	s.enterMount()
	if s.Pause(ended) == nil {
		t.Error("Pause succeeds while a thread is in the mount")
	}
	s.leaveMount()
	must(0, s.Pause(t.Context()))
	r := &request{Path: []byte(filepath.Join(t.TempDir(), "absent"))}
	if got := answerFor(s.probe(r, idmap.IDs{})); got != tryAgain {
		t.Errorf("a probe during the pause: %v", got)
	}
	if s.Resume(); !s.enterMount() {
		t.Error("the pause outlasts Resume")
	}
}

func TestConnectionLimits(t *testing.T) {
	s := &Service{connections: map[uint32]int{}}
	var leave func()
	for i := range maxConnections {
		uid := uint32(i / maxUserConnections)
		if leave = must(s.admit(uid)); i == maxUserConnections-1 {
			if _, err := s.admit(uid); !errs.Has(err, errs.Busy) {
				t.Errorf("beyond the user's limit: %v", err)
			}
		}
	}
	if _, err := s.admit(9999); !errs.Has(err, errs.Busy) {
		t.Errorf("beyond the node's limit: %v", err)
	}
	leave()
	must(s.admit(9999))
}

func TestEviction(t *testing.T) {
	bridges := map[ids.Inode]*bridge{}
	for i := range ids.Inode(maxBridges) {
		uid := uint32(i / maxUserBridges)
		if b := evictee(bridges, uid); b != nil {
			t.Fatalf("bridge %d is evicted below the limits", b.ino)
		}
		bridges[i] = &bridge{ino: i, opener: uid, used: clock.Instant(i)}
	}
	if b := evictee(bridges, 2); b.ino != 2*maxUserBridges {
		t.Errorf("a user at the limit evicts bridge %d, not their own oldest", b.ino)
	}
	if b := evictee(bridges, 9999); b.ino != 0 {
		t.Errorf("a new user evicts bridge %d, not the oldest", b.ino)
	}
}

func FuzzReadChunk(f *testing.F) {
	for _, seed := range []string{"\x00\x02hi", "\x00\x00", "\xff\xff", "\x7f\x00", "\x00\x05hi"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		chunk, closed, err := readChunk(bytes.NewReader(b), make([]byte, maxChunk))
		if err == nil && !closed && (len(chunk) != int(b[0])<<8|int(b[1]) || !bytes.HasPrefix(b[headerSize:], chunk)) {
			t.Errorf("%x gives %x", b, chunk)
		}
	})
}
