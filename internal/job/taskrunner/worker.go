package taskrunner

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/deps"
)

const (
	// copyBuf is the size of one read of a task's output, in bytes.
	copyBuf = 32 << 10
	// stray is how long output may still come, after a task and its process group have
	// ended, from a process that was given the descriptor.
	stray = 50 * time.Millisecond
	// killAfter is how long a task whose time is up has between TERM and KILL.
	killAfter = 2 * time.Second
	// settleLimit bounds the wait for what tasks wrote to be safe; settleAgain is the pause
	// within it while there is no daemon.
	settleLimit = 25 * time.Second
	settleAgain = 100 * time.Millisecond
)

type worker struct {
	conf Config
	null *os.File
	env  [][]byte // of the commands
	cwd  string
	bufs sync.Pool

	out  sync.Mutex // one frame at a time
	w    *bufio.Writer
	wake chan struct{} // something is in w

	tasks  sync.WaitGroup
	settle chan ended

	mu   sync.Mutex // guards what follows
	pids map[int]bool
	last int // the signal that all tasks were sent last; those that start later get it too
}

// ended is a task that is over, but for what it wrote.
type ended struct {
	Done
	began time.Time
}

func newWorker(out io.Writer) *worker {
	return &worker{w: bufio.NewWriterSize(out, copyBuf), wake: make(chan struct{}, 1), settle: make(chan ended, 64), pids: map[int]bool{},
		bufs: sync.Pool{New: func() any { b := make([]byte, copyBuf); return &b }}}
}

// Work is the worker's whole life; it returns its exit code.
func Work() int {
	in := bufio.NewReaderSize(os.Stdin, copyBuf)
	f, err := wire.ReadFrame(in, wire.MaxFrame)
	w := newWorker(os.Stdout)
	if err == nil && f.Type == FrameConfig {
		err = wire.Unmarshal(f.Header, &w.conf)
	}
	if err != nil || w.conf.Version == 0 {
		return failed("this internal command is started by unum each; do not run it directly")
	}
	if w.conf.Version != Version {
		return failed("this node runs another version of unum than the node that started unum each")
	}
	if w.null, err = os.Open(os.DevNull); err != nil {
		return failed(err.Error())
	}
	for _, e := range os.Environ() {
		w.env = append(w.env, []byte(e))
	}
	w.cwd, _ = os.Getwd() // if it has gone there is nothing in it
	told := make(chan os.Signal, 8)
	signal.Notify(told, unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGQUIT)
	go func() {
		for s := range told {
			w.send(FrameTold, Signal{int(s.(syscall.Signal))}, nil) // the client tells all workers, this one too
		}
	}()
	go func() {
		for range w.wake {
			w.flush()
		}
	}()
	settled := make(chan struct{})
	go func() {
		defer close(settled)
		w.settler()
	}()
	for {
		f, err := wire.ReadFrame(in, wire.MaxFrame)
		if err != nil {
			break // nothing comes any more
		}
		switch f.Type {
		case FrameTask:
			var t Task
			if wire.Unmarshal(f.Header, &t) == nil {
				w.tasks.Go(func() { w.run(t, f.Body) })
			}
		case FrameSignal:
			var s Signal
			if wire.Unmarshal(f.Header, &s) == nil {
				if w.signal(s.Signal); s.Signal == int(unix.SIGTSTP) {
					w.send(FramePaused, s, nil)
				}
			}
		}
	}
	w.tasks.Wait()
	close(w.settle)
	<-settled
	w.flush()
	return 0
}

func failed(text string) int {
	fmt.Fprintf(os.Stderr, "%s: %s\n", Name, text)
	return jobapi.CodeFailed
}

// send puts a frame in the way to the client. Frames that come close together travel
// together.
func (w *worker) send(typ byte, header any, body []byte) {
	h := wire.MustMarshal(header)
	w.out.Lock()
	defer w.out.Unlock()
	wire.WriteFrame(w.w, typ, h, body) // an error stays with w; the client's end is the job's
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

func (w *worker) flush() {
	w.out.Lock()
	defer w.out.Unlock()
	w.w.Flush()
}

// signal sends sig to all tasks, and to those that are being started.
func (w *worker) signal(sig int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.last = sig
	for pid := range w.pids {
		unix.Kill(-pid, syscall.Signal(sig))
	}
}

// Line returns the command for a line: the template with the line in the place of each
// {}, or behind it if it has none; without a template what a shell makes of the line.
func Line(template [][]byte, line []byte) []string {
	if len(template) == 0 {
		return []string{"/bin/sh", "-c", string(line)}
	}
	argv := make([]string, 0, len(template)+1)
	there := false
	for _, a := range template {
		there = there || bytes.Contains(a, []byte("{}"))
		argv = append(argv, string(bytes.ReplaceAll(a, []byte("{}"), line)))
	}
	if !there {
		argv = append(argv, string(line))
	}
	return argv
}

// run runs one task to its end.
func (w *worker) run(t Task, line []byte) {
	d := Done{N: t.N}
	began := time.Now()
	argv := Line(w.conf.Argv, line)
	if !t.Last && w.lacks(argv) {
		d.Lacks = true
		w.send(FrameDone, d, nil)
		return
	}
	if err := w.start(&d, argv); err != nil {
		d.Code, d.Failed, d.Text = jobapi.CodeFailed, true, err.Error()
	}
	d.Took = time.Since(began)
	if (w.conf.Settle || w.conf.Check) && !d.Failed {
		w.settle <- ended{d, began}
		return
	}
	w.send(FrameDone, d, nil)
}

// lacks reports whether this node does not have what a command needs.
func (w *worker) lacks(argv []string) bool {
	p := jobapi.Program{Env: w.env, Cwd: []byte(w.cwd)}
	for _, a := range argv {
		p.Argv = append(p.Argv, []byte(a))
	}
	return deps.Missing(&p, w.conf.Away) != nil
}

// start runs the command and fills in how it ended; an error is the node's, not the
// command's.
func (w *worker) start(d *Done, argv []string) error {
	path, err := exec.LookPath(argv[0])
	if errors.Is(err, exec.ErrDot) {
		err = nil // as execvp has it
	}
	switch {
	case errors.Is(err, exec.ErrNotFound):
		d.Code, d.Text = jobapi.CodeNotFound, argv[0]+": command not found"
		return nil
	case errors.Is(err, unix.ENOENT):
		d.Code, d.Text = jobapi.CodeNotFound, argv[0]+": No such file or directory"
		return nil
	case err != nil:
		d.Code, d.Text = jobapi.CodeNotExecutable, argv[0]+": Permission denied"
		return nil
	}
	var ours, theirs [2]*os.File
	defer func() {
		for _, f := range append(ours[:], theirs[:]...) {
			if f != nil {
				f.Close()
			}
		}
	}()
	streams := ours[:]
	if w.conf.Same {
		streams = ours[:1]
	}
	for i := range streams {
		if ours[i], theirs[i], err = os.Pipe(); err != nil {
			return err
		}
	}
	attr := &os.ProcAttr{Files: []*os.File{w.null, theirs[0], theirs[len(streams)-1]}, Sys: &syscall.SysProcAttr{Setpgid: true}}
	p, err := os.StartProcess(path, argv, attr)
	if errors.Is(err, unix.ENOEXEC) { // a script without #!: the shell reads it
		p, err = os.StartProcess("/bin/sh", append([]string{"sh", path}, argv[1:]...), attr)
	}
	switch {
	case errors.Is(err, unix.EAGAIN), errors.Is(err, unix.ENOMEM), errors.Is(err, unix.EMFILE), errors.Is(err, unix.ENFILE):
		return err
	case err != nil:
		var en syscall.Errno
		errors.As(err, &en)
		d.Code, d.Text = jobapi.CodeNotExecutable, argv[0]+": "+en.Error()
		return nil
	}
	for i := range streams {
		theirs[i].Close()
		theirs[i] = nil
	}
	w.mu.Lock()
	w.pids[p.Pid] = true
	if w.last != 0 {
		unix.Kill(-p.Pid, syscall.Signal(w.last))
	}
	w.mu.Unlock()
	over := w.limit(p.Pid)

	var outs sync.WaitGroup
	for i, f := range streams {
		outs.Go(func() { w.output(d.N, uint8(i+1), f) })
	}
	// It stays a zombie, and its number its own, until its group has gone.
	for unix.Waitid(unix.P_PID, p.Pid, nil, unix.WEXITED|unix.WNOWAIT, nil) == unix.EINTR {
	}
	w.mu.Lock()
	delete(w.pids, p.Pid)
	unix.Kill(-p.Pid, unix.SIGKILL)
	w.mu.Unlock()
	late := over()
	st, err := p.Wait()
	for _, f := range streams {
		f.SetReadDeadline(time.Now().Add(stray))
	}
	outs.Wait()
	if err != nil {
		return err
	}
	ws := st.Sys().(syscall.WaitStatus)
	d.CPU = st.UserTime() + st.SystemTime()
	switch {
	case late:
		d.Code = jobapi.CodeTimeout
	case ws.Signaled():
		d.Signal, d.Code = int(ws.Signal()), jobapi.CodeSignal+int(ws.Signal())
	default:
		d.Code = ws.ExitStatus()
	}
	return nil
}

// limit ends a process group when its time is up. The function it returns says whether
// it was, and must be called when the group has gone.
func (w *worker) limit(pid int) func() bool {
	if w.conf.Timeout <= 0 {
		return func() bool { return false }
	}
	send := func(sigs ...syscall.Signal) {
		w.mu.Lock()
		defer w.mu.Unlock()
		for _, s := range sigs {
			if w.pids[pid] {
				unix.Kill(-pid, s)
			}
		}
	}
	kill := time.AfterFunc(time.Duration(w.conf.Timeout)+killAfter, func() { send(unix.SIGKILL) })
	term := time.AfterFunc(time.Duration(w.conf.Timeout), func() { send(unix.SIGTERM, unix.SIGCONT) })
	return func() bool {
		kill.Stop()
		return !term.Stop()
	}
}

// output sends what a task writes, until nobody can write to the pipe any more or its
// read deadline is over.
func (w *worker) output(n uint64, fd uint8, f *os.File) {
	b := w.bufs.Get().(*[]byte)
	defer w.bufs.Put(b)
	var from io.Reader = f
	for {
		k, err := from.Read(*b)
		if k > 0 {
			w.send(FrameOutput, Output{n, fd}, (*b)[:k])
		}
		if errors.Is(err, os.ErrDeadlineExceeded) {
			from, err = rest(f)
		}
		if err != nil {
			return
		}
	}
}

// rest returns what a pipe holds whose read deadline is over: send may have waited for
// longer than that. What comes later is left, as it may never end.
func rest(f *os.File) (io.Reader, error) {
	c, err := f.SyscallConn()
	if err != nil {
		return nil, err
	}
	n := 0
	cerr := c.Control(func(fd uintptr) { n, err = unix.IoctlGetInt(int(fd), unix.TIOCINQ) })
	return io.LimitReader(f, int64(n)), errors.Join(cerr, err, f.SetReadDeadline(time.Time{}))
}

// settler asks the node's daemon, for all tasks at once that have ended meanwhile, to
// make safe what they wrote, and tells their ends then.
func (w *worker) settler() {
	for e := range w.settle {
		batch, first := []Done{e.Done}, e.began
		for more := true; more; {
			select {
			case e, ok := <-w.settle:
				if more = ok; ok {
					batch = append(batch, e.Done)
					if e.began.Before(first) {
						first = e.began
					}
				}
			default:
				more = false
			}
		}
		err := settle(first, !w.conf.Settle)
		for _, d := range batch {
			if err != nil {
				d.Text = fmt.Sprintf("the command ended with code %d, but what it wrote may be lost: %v", d.Code, err)
				d.Code, d.Signal, d.Failed = jobapi.CodeFailed, 0, true
			}
			w.send(FrameDone, d, nil)
		}
	}
}

// settle makes safe what was written since then. If the daemon goes away it asks the next
// one, which has what the last had.
func settle(since time.Time, checkOnly bool) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), settleLimit+socket.Patience(socket.Path(), 0))
	defer cancel()
	for {
		if err = ask(ctx, since, checkOnly); !errs.Has(err, errs.Unavailable) {
			return err
		}
		if !clock.Sleep(ctx, settleAgain) {
			return err
		}
	}
}

func ask(ctx context.Context, since time.Time, checkOnly bool) error {
	c, err := socket.Dial(ctx, socket.Path())
	if err != nil {
		return err
	}
	defer c.Close()
	_, err = c.Call(ctx, jobapi.VerbSettle, wire.MustMarshal(jobapi.Settle{Ago: int64(time.Since(since)), CheckOnly: checkOnly}))
	return err
}
