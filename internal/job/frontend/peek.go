package frontend

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/ringbuf"
	"github.com/unum-os/unum/internal/sys/signals"
)

// peeker reads an input that is a pipe or a socket, and leaves in it what the command has not read: it may be the rest of
// the script that has started the command. It gives a copy of what is there, and takes that out when the command has read it.
type peeker struct {
	descriptor
	socket bool
	ring   *ringbuf.Ring
	// onShared, if set, replaces the warning that another reader has got the same bytes as the command.
	onShared func(text string)

	mu    sync.Mutex // guards what follows; nothing waits under it
	own   []int      // a pipe by way of which another is looked at
	seen  []byte     // given to the command, and still in the input
	taken uint64     // bytes before them
	owed  []byte     // taken out in their place, when another reader had them
	plain bool       // all that comes is the command's
	over  bool
	has   bool // its turn
	turn  int  // the descriptor that has the lock then, or -1
}

// newPeeker returns nil for an input that cannot be looked at.
func newPeeker(fd int) *peeker {
	if is(fd, unix.S_IFIFO) {
		return &peeker{descriptor: descriptor{fd: fd}}
	}
	if kind, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE); err == nil && kind == unix.SOCK_STREAM {
		return &peeker{descriptor: descriptor{fd: fd}, socket: true}
	}
	return nil
}

func (k *peeker) Read(p []byte) (int, error) {
	for {
		n, err := k.next(p)
		switch err {
		case errTurn:
			k.awaitTurn()
			continue
		case errPlain:
			n, err = k.descriptor.Read(p)
			k.mu.Lock()
			defer k.mu.Unlock()
			k.endTurn()
			return n, err
		case errUnread:
			err = k.ring.AwaitUse()
		case unix.EAGAIN:
			err = k.wait(unix.POLLIN)
		default:
			return n, err
		}
		if err != nil {
			return 0, err
		}
	}
}

var (
	errPlain  = errors.New("the input does not support peeking")
	errUnread = errors.New("the command has not read its pending input")
	errTurn   = errors.New("it is not this reader's turn")
)

// awaitTurn returns when no other unum run has a copy of what is in the pipe: both commands would get those bytes.
// The lock needs an open file of its own, which a socket or another user's pipe does not give.
func (k *peeker) awaitTurn() {
	turn := -1
	if fd, err := unix.Open("/proc/self/fd/"+strconv.Itoa(k.fd), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0); err == nil {
		signals.Retry(func() error { return unix.Flock(fd, unix.LOCK_EX) })
		turn = fd
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.turn, k.has = turn, true; k.over {
		k.endTurn()
	}
}

// unreadTurn is how long a command that reads nothing keeps others from its input. Most never read.
const unreadTurn = time.Second

func (k *peeker) giveWay() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.over && k.ring.Used() == 0 {
		k.endTurn()
	}
}

func (k *peeker) endTurn() {
	if k.has && k.turn >= 0 {
		unix.Close(k.turn)
	}
	k.has = false
}

// next is Read that does not wait, but says for what.
func (k *peeker) next(p []byte) (n int, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.over {
		return 0, ringbuf.ErrGone
	}
	switch k.takeUsed(); {
	case len(k.owed) > 0:
		n = copy(p, k.owed)
		k.owed = k.owed[n:]
		return n, nil
	case len(k.seen) > 0 && !k.plain:
		return 0, errUnread
	case !k.has:
		return 0, errTurn
	case k.plain:
		return 0, errPlain
	}
	switch n, err = k.get(p, false); err {
	case nil:
		if k.taken == 0 {
			time.AfterFunc(unreadTurn, k.giveWay)
		}
		if k.seen = bytes.Clone(p[:n]); k.allThere(n) { // the end need not wait for the command's word
			err = io.EOF
		}
	case io.EOF, unix.EAGAIN:
		k.endTurn()
	default: // read says what is wrong, if anything is
		k.plain, err = true, errPlain
	}
	return n, err
}

// allThere reports whether the input has n bytes, and will never have more.
func (k *peeker) allThere(n int) bool {
	poll := []unix.PollFd{{Fd: int32(k.fd)}}
	if unix.Poll(poll, 0); poll[0].Revents&unix.POLLHUP == 0 || !nameless(k.fd) {
		return false
	}
	has, err := unix.IoctlGetInt(k.fd, unix.TIOCINQ)
	return err == nil && has == n
}

// takeUsed takes out of the input what the command has read.
func (k *peeker) takeUsed() {
	used := k.ring.Used()
	want := k.seen[:min(used-min(k.taken, used), uint64(len(k.seen)))]
	got := make([]byte, len(want))
	n := 0
	for n < len(got) {
		more, err := k.get(got[n:], true)
		if n += more; err != nil {
			break
		}
	}
	k.seen, k.taken = k.seen[len(want):], k.taken+uint64(len(want))
	if !bytes.Equal(got[:n], want) {
		k.seen, k.owed, k.plain = nil, got[:n], true
		text := fmt.Sprintf("another reader of the command's input received up to %d bytes that the command also received", len(want))
		if k.onShared != nil {
			k.onShared(text)
		} else {
			fmt.Fprintf(os.Stderr, "unum: run: %s\n", text)
		}
	}
	if k.plain = k.plain || used == ringbuf.Uncounted; len(want) > 0 && len(k.seen) == 0 {
		k.endTurn()
	}
}

// get returns the first bytes of the input, and takes them out or not. It does not wait, whatever the caller's
// descriptor says.
func (k *peeker) get(p []byte, take bool) (n int, err error) {
	if k.socket {
		flags := unix.MSG_DONTWAIT
		if !take {
			flags |= unix.MSG_PEEK
		}
		n, _, err = unix.Recvfrom(k.fd, p, flags)
	} else {
		n, err = k.through(p, take)
	}
	if err == nil && n == 0 {
		err = io.EOF
	}
	return max(n, 0), err
}

// through is get for a pipe.
func (k *peeker) through(p []byte, take bool) (int, error) {
	if k.own == nil {
		own := make([]int, 2)
		if err := unix.Pipe2(own, unix.O_CLOEXEC); err != nil {
			return 0, err
		}
		k.own = own
	}
	var n int64
	err := error(unix.EINTR)
	for err == unix.EINTR {
		if take {
			n, err = unix.Splice(k.fd, nil, k.own[1], nil, len(p), unix.SPLICE_F_NONBLOCK)
		} else {
			n, err = unix.Tee(k.fd, k.own[1], len(p), unix.SPLICE_F_NONBLOCK)
		}
	}
	if err != nil {
		return 0, err
	}
	return io.ReadFull(&descriptor{fd: k.own[0], wide: true}, p[:n])
}

// end takes out what the command, which reads no more, has read last.
func (k *peeker) end() {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.over && len(k.seen) > 0 {
		k.takeUsed()
	}
	k.over = true
	k.endTurn()
}
