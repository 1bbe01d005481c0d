package shim

import (
	"context"
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// A shim is born with both ends of a socket, its door. A daemon takes the outer one out of the
// process, so that one which has adopted a job reaches it as well as that which has started it.
// It sends a socket of its own through it, on which it takes the shim through a move, step by
// step. When that socket closes the shim does what is safe:
//
//	where the job leaves    before Yield it goes on; after that it stands still until a daemon knows more; after Gone it is killed
//	where it arrives        before Whole it is killed
//
// A job that is killed so loses its own /tmp too: no later daemon may know of that.
const (
	outerFD = NumbersFD + 1
	innerFD = NumbersFD + 2
)

// Order is a step of a move: one of its fields is set. All but Keep and Drop get an Answer.
type Order struct {
	// Where the job leaves.
	Dump  *Tool `cbor:"1,keyasint,omitempty"` // hold the streams, and start CRIU
	Pack  bool  `cbor:"2,keyasint,omitempty"` // the processes stand still: put what is in the streams beside the images
	Yield bool  `cbor:"3,keyasint,omitempty"` // it may run elsewhere: keep it still, whatever becomes of CRIU
	Gone  bool  `cbor:"4,keyasint,omitempty"` // it does: keep its memory, without a lease
	Stay  *Stay `cbor:"5,keyasint,omitempty"` // it does not, and never will

	Drain []jobapi.Pty `cbor:"11,keyasint,omitempty"` // after Dump, when the processes are frozen: put what is queued in these beside the images

	LocalUse bool `cbor:"160,keyasint,omitempty"` // at any time

	// Where it arrives.
	Restore *Tool `cbor:"6,keyasint,omitempty"`
	Keep    int   `cbor:"7,keyasint,omitempty"`  // keep the descriptor that comes with it open, by this number
	Drop    int   `cbor:"8,keyasint,omitempty"`  // close it
	Run     *Run  `cbor:"9,keyasint,omitempty"`  // it is this node's, and is about to run
	Whole   bool  `cbor:"10,keyasint,omitempty"` // it runs, and has all its memory
}

// Tool says how CRIU is started. With it come the descriptors of both ends of its socket, of the
// images, and of files that it is to have from FirstGiven on.
type Tool struct {
	Argv   []string          `cbor:"1,keyasint"`
	Mounts map[string]string `cbor:"2,keyasint,omitempty"`   // directories that stand for others in the job, by those
	Ptys   []jobapi.Pty      `cbor:"3,keyasint,omitempty"`   // of a restore: the pseudo-terminals that it creates
	User   string            `cbor:"100,keyasint,omitempty"` // of a dump: UID:GID of the processes; "": the job's
}

const (
	// FirstStream is the descriptor from which on a restore has the job's 0, 1 and 2.
	FirstStream = 6
	// FirstGiven is that from which on it has the files that it was given.
	FirstGiven = FirstStream + ringbuf.Streams
	// MaxGiven is how many files it can be given: the kernel passes 253 descriptors at a time.
	MaxGiven = 250
)

// Stay has a job go on.
type Stay struct {
	Note []byte `cbor:"1,keyasint,omitempty"` // in the place of the spec's
}

// Run has a restored job begin.
type Run struct {
	Program  int     `cbor:"1,keyasint"` // its pid
	Deadline int64   `cbor:"2,keyasint"` // as the spec's
	Note     []byte  `cbor:"3,keyasint"` // likewise
	Streams  Streams `cbor:"4,keyasint"`
}

// Streams says where those of an attached job are. What was on its way is in files beside the images.
type Streams struct {
	At      [ringbuf.Streams]uint64 `cbor:"1,keyasint"`           // the offsets of what the rings held
	Front   int                     `cbor:"2,keyasint,omitempty"` // the process group that has the terminal
	Turn    int                     `cbor:"3,keyasint,omitempty"`
	Metered bool                    `cbor:"4,keyasint,omitempty"` // its caller is still told how much the program reads
}

// UnreadFile is the name, beside the images, of input that the kernel held for the program.
const UnreadFile = "unread"

// Greeting is what a shim says first.
type Greeting struct {
	Job     uint64                  `cbor:"1,keyasint"` // of the spec; 0: it has none now
	Program int                     `cbor:"2,keyasint"` // its pid
	GID     uint32                  `cbor:"3,keyasint"`
	Stdio   [3]uint8                `cbor:"4,keyasint"`
	Pipes   [ringbuf.Streams]uint64 `cbor:"5,keyasint"`           // the inodes of those that are pipes
	Temp    []byte                  `cbor:"6,keyasint,omitempty"` // the program's TMPDIR
	Yielded bool                    `cbor:"7,keyasint,omitempty"` // an earlier daemon has left it in doubt
	Drains  bool                    `cbor:"8,keyasint,omitempty"` // always set: a daemon of 0.5 sends Order.Drain only then
}

// Answer is that to an Order.
type Answer struct {
	Problem string  `cbor:"1,keyasint,omitempty"`
	Tool    int     `cbor:"2,keyasint,omitempty"` // CRIU's pid
	Streams Streams `cbor:"3,keyasint"`           // to Pack

	LocalUse LocalUse `cbor:"160,keyasint,omitzero"`
}

// answerLimit bounds the wait for an answer. The longest is that to Stay, for which CRIU has to
// let go of a process that may sit in the kernel.
const answerLimit = 30 * time.Second

// Door is a daemon's way to a shim during a move.
type Door struct {
	Greeting
	conn *net.UnixConn
	mu   sync.Mutex // one frame at a time

	patient atomic.Bool // see WaitUntil
}

// NewDoor returns the descriptors of a door, for a shim that is started.
func NewDoor() ([]*os.File, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, &os.SyscallError{Syscall: "socketpair", Err: err}
	}
	return []*os.File{os.NewFile(uintptr(pair[0]), "door"), os.NewFile(uintptr(pair[1]), "door")}, nil
}

func isDoor(fd int) bool {
	kind, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	return err == nil && kind == unix.SOCK_SEQPACKET
}

// atDoor calls f with the outer end of a shim's door.
func atDoor(shim *os.Process, f func(fd int) error) (err error) {
	if gone := shim.WithHandle(func(pidfd uintptr) {
		var fd int
		if fd, err = unix.PidfdGetfd(int(pidfd), outerFD, 0); err == nil {
			defer unix.Close(fd)
			err = f(fd)
		}
	}); gone != nil {
		return gone
	}
	return err
}

// Knock sends theirs through the door of a shim, and closes it. mine is its other end, and is
// the Door's, or closed.
func Knock(shim *os.Process, mine *net.UnixConn, theirs *os.File) (*Door, error) {
	err := atDoor(shim, func(fd int) error {
		return unix.Sendmsg(fd, []byte{0}, unix.UnixRights(int(theirs.Fd())), nil, unix.MSG_NOSIGNAL)
	})
	theirs.Close()
	d := &Door{conn: mine}
	if err == nil {
		mine.SetDeadline(time.Now().Add(answerLimit))
		err = Read(mine, &d.Greeting)
	}
	if err != nil {
		mine.Close()
		return nil, unheard(err)
	}
	return d, nil
}

var errEnded = errs.E(errs.NotFound, "", "", "the job has ended")

// unheard says what it means for the job that its shim was not heard.
func unheard(err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) { // somebody may have frozen its control group
		return errs.E(errs.Timeout, "", "", "the job's shim has not answered for %v", answerLimit)
	}
	return errEnded
}

// WaitUntil lifts the time limit of later orders, for a job that a failed order would lose. It closes the door when ctx ends.
func (d *Door) WaitUntil(ctx context.Context) {
	d.patient.Store(true)
	context.AfterFunc(ctx, d.Close)
}

func (d *Door) deadline() time.Time {
	if d.patient.Load() {
		return time.Time{}
	}
	return time.Now().Add(answerLimit)
}

func (d *Door) send(o Order, files ...*os.File) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.conn.SetWriteDeadline(d.deadline())
	if Write(&giver{d.conn, files}, o) != nil {
		return errEnded
	}
	return nil
}

// Do has the shim do a step. The files stay the caller's.
func (d *Door) Do(o Order, files ...*os.File) (a Answer, err error) {
	if err := d.send(o, files...); err != nil {
		return a, err
	}
	d.conn.SetReadDeadline(d.deadline())
	switch err := Read(d.conn, &a); {
	case err != nil:
		return a, unheard(err)
	case a.Problem != "":
		return a, errs.E(errs.Busy, "", "", "%s", a.Problem)
	}
	return a, nil
}

// Keep is of postcopy.Keeper.
func (d *Door) Keep(id int, f *os.File) error { return d.send(Order{Keep: id}, f) }

// Drop is of postcopy.Keeper.
func (d *Door) Drop(id int) { d.send(Order{Drop: id}) }

// Close ends the move, for the shim.
func (d *Door) Close() { d.conn.Close() }

// visits are the sockets that have come through the door, for whichever job the shim has.
var visits = make(chan *os.File)

// openDoor listens at it for good.
func openDoor() {
	if !isDoor(innerFD) {
		return
	}
	door := os.NewFile(innerFD, "door")
	for {
		r := &receiver{link: door}
		if _, err := r.Read(make([]byte, 1)); err != nil {
			return
		}
		for _, f := range r.files() {
			visits <- f
		}
	}
}

// greeting says what a daemon cannot know of a job that it has not started.
func (s *shim) greeting() Greeting {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := &s.spec.Program
	g := Greeting{Job: s.spec.Job, Program: s.program, GID: s.spec.GID, Stdio: p.Stdio, Temp: []byte(p.Getenv("TMPDIR")), Yielded: s.leaving != nil, Drains: true}
	for fd, kind := range p.Stdio {
		if kind == jobapi.Pipe {
			g.Pipes[fd] = s.ends.pipes[fd]
		}
	}
	return g
}
