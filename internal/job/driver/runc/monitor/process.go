package monitor

import (
	"errors"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// chunk is the size of one read of output, in bytes.
	chunk = 32 << 10
	// maxLeft bounds the output that is read after a process has ended, in bytes. It is the most that a pipe holds.
	maxLeft = 1 << 20
	// reopenEvery is how often a terminal that nobody has open is read again.
	reopenEvery = 100 * time.Millisecond
)

// process is a process that runc has started.
type process struct {
	*child
	terminal bool
	stdio    [3]*os.File // the monitor's ends, which may be nil; a terminal is both 0 and 1
}

// pipe creates a stream, and returns the process's end.
func (m *monitor) pipe(p *process, fd int) (*os.File, error) {
	mine, theirs, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	if fd == 0 {
		mine, theirs = theirs, mine
	}
	p.stdio[fd] = mine
	return theirs, m.letReopen(theirs)
}

// letReopen lets any user of the container open a pipe again, as /dev/stdout, and lets its root change the owner.
func (m *monitor) letReopen(f *os.File) error {
	if st, err := f.Stat(); err != nil || st.Mode()&os.ModeNamedPipe == 0 {
		return err
	}
	return errors.Join(f.Chown(int(m.User.UID), int(m.User.GID)), f.Chmod(0o666))
}

func (p *process) close() {
	for _, f := range p.stdio {
		f.Close()
	}
}

// relay passes all that the process writes to out, one call at a time, and returns its exit code. It does not wait for
// descendants that keep the streams open.
func (p *process) relay(out func(fd int, data []byte)) int {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for fd, f := range p.stdio {
		if fd > 0 && f != nil {
			wg.Go(func() {
				p.read(f, func(data []byte) {
					mu.Lock()
					defer mu.Unlock()
					out(fd, data)
				})
			})
		}
	}
	<-p.ended
	for _, f := range p.stdio[1:] {
		f.SetReadDeadline(time.Unix(1, 0))
	}
	wg.Wait()
	return p.code
}

// read reads up to the deadline, and then what is left without waiting.
func (p *process) read(f *os.File, out func([]byte)) {
	buf := make([]byte, chunk)
	for {
		if n, err := f.Read(buf); err == nil {
			out(buf[:n])
		} else if errors.Is(err, unix.EIO) {
			time.Sleep(reopenEvery)
		} else {
			break
		}
	}
	for left, n := maxLeft, 1; left > 0 && n > 0; left -= n {
		n = 0
		if control(f, func(fd int) { n, _ = unix.Read(fd, buf) }); n > 0 {
			out(buf[:n])
		}
	}
}

// control calls do with a descriptor, unless the file is closed.
func control(f *os.File, do func(fd int)) {
	if raw, err := f.SyscallConn(); err == nil {
		raw.Control(func(fd uintptr) { do(int(fd)) })
	}
}

// feed delivers input. What the process no longer reads is dropped.
func (p *process) feed(in *Input) {
	stdin := p.stdio[0]
	if w := in.Window; p.terminal && w != (Window{}) {
		control(stdin, func(fd int) { unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Row: w.Rows, Col: w.Columns}) })
	}
	if len(in.Data) > 0 {
		stdin.Write(in.Data)
	}
	if in.End && !p.terminal {
		stdin.Close()
	}
}
