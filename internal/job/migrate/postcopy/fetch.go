package postcopy

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// ahead is how many chunks are on their way that nobody waits for: what a stream holds. Within
	// hurried after a process has had to wait there is only one, so that it does not wait behind them.
	ahead   = 8
	hurried = 5 * time.Millisecond
	// chunkLimit is how long the old node may take for a chunk.
	chunkLimit = 20 * time.Second
)

// Keeper is another process that keeps userfaultfds open.
type Keeper interface {
	Keep(id int, f *os.File) error
	Drop(id int)
}

type state uint8

const (
	absent state = iota
	asked
	there
)

// Fetcher is the new node's side.
type Fetcher struct {
	layout *Layout
	conn   net.Conn
	keeper Keeper
	// processes returns the numbers on this node of the job's present ones, by those in the job.
	processes func() map[int]int
	wanted    chan int // chunks to be asked for; it has room for all
	coming    chan int // and those that were, in their order
	ctx       context.Context
	end       context.CancelCauseFunc // with io.EOF when all is there
	wg        sync.WaitGroup

	mu      sync.Mutex // guards what follows, and is held while pages are filled and events are noted
	chunks  []state
	spaces  []*space
	made    int          // counts spaces
	unmet   map[int]bool // the processes that lack memory, and whose userfaultfds have not come
	flying  int          // chunks that are asked for
	next    int          // the chunk that is asked for when nobody waits
	running bool         // the processes are: all chunks are to come
	waited  time.Time
	landed  *sync.Cond // a chunk or a userfaultfd has, or ctx has ended
}

// Fetch begins to serve the restore that connects at l, with chunks from conn. Both are the
// Fetcher's from then on.
func Fetch(layout *Layout, l *net.UnixListener, conn net.Conn, keeper Keeper, processes func() map[int]int) *Fetcher {
	n := layout.chunks()
	f := &Fetcher{layout: layout, conn: conn, keeper: keeper, processes: processes, wanted: make(chan int, n), coming: make(chan int, n), chunks: make([]state, n)}
	f.unmet = map[int]bool{}
	for _, p := range layout.procs {
		if p.size > 0 {
			f.unmet[p.pid] = true
		}
	}
	f.landed = sync.NewCond(&f.mu)
	f.ctx, f.end = context.WithCancelCause(context.Background())
	for _, part := range []func() error{func() error { return f.meet(l) }, f.ask, f.receive} {
		f.wg.Go(func() {
			if err := part(); err != nil {
				f.end(fmt.Errorf("%w", err)) // not io.EOF itself
			}
		})
	}
	f.wg.Go(func() {
		<-f.ctx.Done()
		l.Close()
		conn.SetDeadline(time.Unix(1, 0))
		f.mu.Lock()
		f.landed.Broadcast()
		f.mu.Unlock()
	})
	return f
}

// meet takes the userfaultfds from the restore (criu.LazySocket).
func (f *Fetcher) meet(l *net.UnixListener) error {
	c, err := l.AcceptUnix()
	if err != nil {
		return err
	}
	defer context.AfterFunc(f.ctx, func() { c.Close() })()
	defer c.Close()
	for range f.layout.procs {
		var pid int32
		if err := binary.Read(c, binary.NativeEndian, &pid); err != nil {
			return err
		}
		if pid < 0 {
			continue
		}
		oob := make([]byte, unix.CmsgSpace(4))
		_, n, _, _, err := c.ReadMsgUnix(make([]byte, 1), oob)
		if err != nil {
			return err
		}
		var fds []int
		if ms, _ := unix.ParseSocketControlMessage(oob[:n]); len(ms) == 1 {
			fds, _ = unix.ParseUnixRights(&ms[0])
		}
		if len(fds) != 1 {
			return errs.E(errs.Corrupt, "", "", "CRIU sent no userfaultfd for process %d", pid)
		}
		if err := f.adopt(int(pid), fds[0]); err != nil {
			return err
		}
	}
	<-f.ctx.Done() // the restore has a last word, and fails if nobody is there
	return nil
}

// adopt takes the userfaultfd of a process of the layout.
func (f *Fetcher) adopt(pid, fd int) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, p := range f.layout.procs {
		if p.pid == pid {
			if err := f.open(fd, p.spans, pid); err != nil {
				return err
			}
			delete(f.unmet, pid)
			f.landed.Broadcast()
			return nil
		}
	}
	unix.Close(fd)
	return errs.E(errs.Corrupt, "", "", "CRIU restored process %d, which was not dumped", pid)
}

// want has a chunk asked for. f.mu is held.
func (f *Fetcher) want(i int) {
	if f.chunks[i] == absent {
		f.chunks[i] = asked
		f.flying++
		f.wanted <- i
	}
}

// more asks for chunks that nobody waits for yet, and ends the work when none is needed. f.mu is held.
func (f *Fetcher) more() {
	if !f.running {
		return
	}
	f.dropWhole()
	if len(f.spaces) == 0 {
		f.end(io.EOF)
		return
	}
	most := ahead
	if time.Since(f.waited) < hurried {
		most = 1
	}
	for range f.chunks {
		if f.flying >= most {
			return
		}
		f.want(f.next)
		f.next = (f.next + 1) % len(f.chunks)
	}
}

func (f *Fetcher) ask() error {
	for {
		select {
		case i := <-f.wanted:
			var b []byte
			for ; ; i = <-f.wanted {
				b = binary.BigEndian.AppendUint32(b, uint32(i))
				if f.coming <- i; len(f.wanted) == 0 {
					break
				}
			}
			if _, err := f.conn.Write(b); err != nil {
				return err
			}
		case <-f.ctx.Done():
			return nil
		}
	}
}

func (f *Fetcher) receive() error {
	buf := make([]byte, chunkSize)
	late := time.AfterFunc(chunkLimit, func() { f.end(errs.E(errs.Timeout, "", "", "no page has arrived for %v", chunkLimit)) })
	for {
		late.Stop()
		select {
		case i := <-f.coming:
			late.Reset(chunkLimit)
			_, size := f.layout.chunk(i)
			_, err := io.ReadFull(f.conn, buf[:size])
			if err == nil {
				err = f.land(i, buf[:size])
			}
			if err != nil {
				late.Stop()
				return err
			}
		case <-f.ctx.Done():
			return nil
		}
	}
}

// Guard returns a context that ends also when no more memory will come.
func (f *Fetcher) Guard(ctx context.Context) (context.Context, func() bool) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(f.ctx, func() {
		cancel(errs.E(errs.Busy, "", "", "cannot fetch the job's memory: %s", context.Cause(f.ctx).Error()))
	})
	return ctx, stop
}

// awaitAll returns when each process has its space: a chunk that came before would never be put
// into it. f.mu is held.
func (f *Fetcher) awaitAll() {
	if len(f.unmet) == 0 {
		return
	}
	late := time.AfterFunc(chunkLimit, func() {
		f.end(errs.E(errs.Timeout, "", "", "CRIU did not send all userfaultfds within %v", chunkLimit))
	})
	defer late.Stop()
	for len(f.unmet) > 0 && f.ctx.Err() == nil {
		f.landed.Wait()
	}
}

// Ready is called when the processes are restored. It returns when they may run: what must not come later is there.
func (f *Fetcher) Ready() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.awaitAll()
	for _, p := range f.layout.procs {
		for _, w := range p.wiped { // before there can be a child, which must not get it
			p.spans.split(w.Addr, w.Size, func(s *span) bool {
				for i := s.at / chunkSize; i*chunkSize < s.at+s.size; i++ {
					f.want(int(i))
				}
				return true
			})
		}
	}
	for f.flying > 0 && f.ctx.Err() == nil {
		f.landed.Wait()
	}
	return context.Cause(f.ctx)
}

// Wait is called when the processes run. It returns when all their memory is there, or with
// why it will never be. They must then be dead before Close.
func (f *Fetcher) Wait(ctx context.Context) error {
	defer context.AfterFunc(ctx, func() { f.end(context.Cause(ctx)) })()
	f.mu.Lock()
	f.awaitAll()
	f.running, f.waited = true, time.Now()
	f.more()
	f.mu.Unlock()
	<-f.ctx.Done()
	if err := context.Cause(f.ctx); err != io.EOF {
		return err
	}
	return nil
}

// Close closes all.
func (f *Fetcher) Close() {
	f.end(net.ErrClosed)
	f.mu.Lock()
	for _, s := range f.spaces {
		f.shut(s)
	}
	f.spaces = nil
	f.mu.Unlock()
	f.wg.Wait()
	f.conn.Close()
}
