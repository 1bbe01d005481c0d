package pipes

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// rig joins the two sides of one pipe.
type rig struct {
	end            *End
	ended          chan struct{}
	link           *os.File // the node's end of the connection
	caller, served chan error
}

func newPipe(t *testing.T) (r, w *os.File) {
	var p [2]int
	if err := unix.Pipe2(p[:], unix.O_CLOEXEC); err != nil {
		t.Fatal(err)
	}
	r, w = os.NewFile(uintptr(p[0]), "r"), os.NewFile(uintptr(p[1]), "w")
	t.Cleanup(func() { r.Close(); w.Close() })
	return r, w
}

// forward forwards a copy of f.
func forward(t *testing.T, kind uint8, f *os.File) *rig {
	pair, err1 := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	end, err2 := NewEnd(kind, uint32(os.Getuid()), uint32(os.Getgid()))
	fd, err3 := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 3)
	if err := errors.Join(err1, err2, err3); err != nil {
		t.Fatal(err)
	}
	r := &rig{end, make(chan struct{}), os.NewFile(uintptr(pair[0]), "node"), make(chan error, 1), make(chan error, 1)}
	conn := os.NewFile(uintptr(pair[1]), "caller")
	t.Cleanup(func() { end.Close(); r.link.Close(); conn.Close() })
	set := &Set{List: []jobapi.Forwarded{{Kind: kind, FD: fd}}, tokens: "/proc/self/fd/" + strconv.Itoa(fd)}
	go func() { r.caller <- set.Forward(0, conn) }()
	go func() { r.served <- end.Serve(r.link, r.ended) }()
	return r
}

func (r *rig) cut() { unix.Shutdown(int(r.link.Fd()), unix.SHUT_RDWR) }

func TestInputKeepsWhatTheProgramLeaves(t *testing.T) {
	data := bytes.Repeat([]byte("0123456789"), 30_000)
	for _, read := range []int{0, 7, maxChunk, 200_001, len(data)} {
		from, to := newPipe(t)
		go func() { to.Write(data); to.Close() }()
		r := forward(t, jobapi.PipeIn, from)
		got := make([]byte, read)
		if _, err := io.ReadFull(r.end.r, got); err != nil {
			t.Fatal(err)
		}
		close(r.ended)
		if err := errors.Join(<-r.caller, <-r.served); err != nil {
			t.Fatal(err)
		}
		if rest, _ := io.ReadAll(from); !bytes.Equal(append(got, rest...), data) {
			t.Errorf("after %d bytes for the program, the pipe has %d of %d", read, len(rest), len(data))
		}
	}
}

func TestSecondReaderIsAnError(t *testing.T) {
	from, to := newPipe(t)
	to.WriteString("ab")
	r := forward(t, jobapi.PipeIn, from)
	r.end.r.Read(make([]byte, 1))
	from.Read(make([]byte, 1))
	if r.end.r.Read(make([]byte, 1)); !errors.Is(<-r.caller, errShared) {
		t.Error("two readers have got the same byte without an error")
	}
}

func TestBrokenConnectionIsNoEnd(t *testing.T) {
	from, _ := newPipe(t)
	in := forward(t, jobapi.PipeIn, from)
	if in.cut(); <-in.caller == nil || <-in.served == nil {
		t.Error("an input ends without an error on both sides")
	}
	from, to := newPipe(t)
	out := forward(t, jobapi.PipeOut, to)
	out.end.w.WriteString("part")
	from.Read(make([]byte, 4))
	if out.cut(); <-out.caller == nil {
		t.Error("an output ends without an error")
	}
}

func TestTokensReturnWhenTheNodeIsLost(t *testing.T) {
	from, to := newPipe(t)
	to.WriteString("abc")
	r := forward(t, jobapi.PipeTokens, from)
	for range 2 {
		r.end.r.Read(make([]byte, 1))
	}
	r.cut()
	<-r.caller
	tokens := make([]byte, 9)
	n, _ := from.Read(tokens)
	if slices.Sort(tokens[:n]); string(tokens[:n]) != "abc" {
		t.Errorf("the job server has %q", tokens[:n])
	}
}

func TestProgramGetsItsOwnTokenBack(t *testing.T) {
	end, err := NewEnd(jobapi.PipeTokens, uint32(os.Getuid()), uint32(os.Getgid()))
	if err != nil {
		t.Fatal(err)
	}
	defer end.Close()
	end.w.WriteString("+")
	node, server := net.Pipe()
	defer server.Close()
	go end.Serve(node, nil)
	for b, round := make([]byte, 1), 0; round < 3; round++ { // no token is idle
		if server.Read(b); b[0] != borrow {
			t.Fatal("the node gives back a token that it has not borrowed")
		}
		server.Write([]byte{0})
	}
	if left, _ := unix.IoctlGetInt(int(end.r.Fd()), unix.TIOCINQ); left != 1 {
		t.Errorf("the program's job server has %d tokens", left)
	}
}

func TestNamedJobServerBecomesDescriptors(t *testing.T) {
	path := t.TempDir() + "/fifo"
	if err := unix.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	s := NewSet([]string{"MAKEFLAGS= -j4 --jobserver-auth=fifo:" + path + " -- A=b"})
	if s.AddJobServer(); len(s.List) != 1 || jobServerIn(s.Env[0]) != strconv.Itoa(s.List[0].FD)+","+strconv.Itoa(s.List[0].Back) {
		t.Errorf("%v with %q", s.List, s.Env)
	}
	stale := NewSet([]string{"MAKEFLAGS=--jobserver-auth=200,201"})
	if stale.AddJobServer(); len(stale.List) != 0 {
		t.Errorf("closed descriptors become %v", stale.List)
	}
}

func TestOnlyBothEndsOfASocketPairAreALeak(t *testing.T) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pair[0])
	defer unix.Close(pair[1])
	if NewSet(nil).AddLeakedPair(pair[0], pair[:]) {
		t.Error("a pair that blocks, and that the command may thus read, is forwarded as an output")
	}
	unix.SetNonblock(pair[0], true)
	unix.SetNonblock(pair[1], true)
	if unix.CloseOnExec(pair[1]); unnamedSocket(pair[0]) == 0 || NewSet(nil).AddLeakedPair(pair[0], pair[:]) {
		t.Error("a socket that the command may read is not recognized, or is forwarded as an output")
	}
}

func FuzzJobServer(f *testing.F) {
	f.Add("-j2 --jobserver-fds=3,4 --jobserver-auth=fifo:/dev/null -- --jobserver-auth=5,6")
	f.Add("--jobserver-auth=-1,99999999999999999999")
	f.Fuzz(func(t *testing.T, flags string) {
		s := NewSet([]string{"MAKEFLAGS=" + flags})
		s.AddJobServer()
		if server := jobServerIn(flags); !strings.Contains(flags, server) || len(s.List) > 0 && (server == "" || !s.List[0].Valid()) {
			t.Errorf("%q names %q, and adds %v", flags, server, s.List)
		}
	})
}

func FuzzChunk(f *testing.F) {
	f.Add([]byte{0, 0, 0, 1, 'x'})
	f.Add([]byte{255, 0, 0, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		var again bytes.Buffer
		if data, err := readChunk(bytes.NewReader(b), make([]byte, maxChunk)); err == nil && (writeChunk(&again, data) != nil || !bytes.HasPrefix(b, again.Bytes())) {
			t.Errorf("%q becomes %q", b, again.Bytes())
		}
	})
}
