package frontend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/pipes"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// namedDescriptors returns the inherited descriptors that a command names: as a path, which a shell puts in the place of
// <(...), or in a script that uses them and does not open them.
func namedDescriptors(command []string) (fds []int) {
	for _, word := range command {
		path := word[strings.IndexByte(word, '=')+1:]
		for _, dir := range []string{"/dev/fd/", "/proc/self/fd/"} {
			number, is := strings.CutPrefix(path, dir)
			if fd, err := strconv.Atoi(number); is && err == nil && pipes.Inherited(fd) {
				fds = append(fds, fd)
			}
		}
		for fd := 3; fd <= 9; fd++ {
			n := strconv.Itoa(fd)
			uses := strings.Contains(word, ">&"+n) || strings.Contains(word, "<&"+n)
			if uses && !strings.Contains(word, n+">") && !strings.Contains(word, n+"<") && pipes.Inherited(fd) {
				fds = append(fds, fd)
			}
		}
	}
	return fds
}

// choosePipes gives the command the pipes that it names, and make's job server. Other descriptors have usually leaked,
// and would keep the job from moving.
func (s *session) choosePipes() {
	a, p := &s.o.ask, &s.o.ask.Program
	var env []string
	for _, e := range p.Env {
		env = append(env, string(e))
	}
	set := pipes.NewSet(env)
	if !a.Detach && !s.o.shell { // unum sh runs a recursive make where the job server is
		set.AddJobServer()
	}
	for _, fd := range namedDescriptors(s.o.command[min(1, len(s.o.command)):]) {
		if a.Detach || !set.Add(fd) {
			warnLeftBehind(fd, fmt.Sprintf("besides its standard streams, only an attached command gets descriptors, and only up to %d pipes", jobapi.MaxPipes))
		}
	}
	s.extra.set, p.Pipes, p.Env = set, set.List, byteStrings(set.Env)
}

func warnLeftBehind(fd int, why string) {
	fmt.Fprintf(os.Stderr, "unum: run: the command will not find descriptor %d: %s. Open it inside the command, as in unum run bash -c '...', or use a file in /unum\n", fd, why)
}

// extraPipes carries the pipes of a command.
type extraPipes struct {
	set      *pipes.Set
	cuts     map[int]context.CancelFunc // by index; each ends a pipe's connection
	carrying sync.WaitGroup
}

// start connects the pipes of a command that has started.
func (x *extraPipes) start(started *jobapi.Event, problem func(string)) {
	x.cuts = map[int]context.CancelFunc{}
	for i, f := range x.set.List {
		data := f.Kind != jobapi.PipeTokens // without tokens, a command is only slower
		if !started.Pipes {
			if data {
				warnLeftBehind(f.FD, "pipes are not forwarded from a client")
			}
			continue
		}
		if f.Kind == jobapi.PipeAlias { // the end of the other descriptor must be the pipe's
			unix.Close(f.FD)
			continue
		}
		ctx, cut := context.WithCancel(context.Background())
		req := jobapi.PipeRequest{Job: started.Job, Node: started.Node, Index: i}
		x.cuts[i] = cut
		x.carrying.Go(func() {
			defer cut()
			if err := x.carry(ctx, req); err != nil && data {
				problem(fmt.Sprintf("cannot forward descriptor %d: %s", f.FD, errs.Line(err)))
			}
		})
	}
}

// carry forwards one pipe. Its connection ends with ctx.
func (x *extraPipes) carry(ctx context.Context, req jobapi.PipeRequest) error {
	c, err := socket.Dial(ctx, socket.Path())
	if err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() { c.Close() })
	var files []*os.File
	if err = c.Start(jobapi.VerbPipe, wire.MustMarshal(req)); err == nil {
		_, files, err = c.Recv()
	}
	stop()
	if c.Close(); err != nil || len(files) != 1 {
		ringbuf.Close(files)
		return cmp.Or(err, errors.New("the daemon's answer is malformed"))
	}
	context.AfterFunc(ctx, func() { unix.Shutdown(int(files[0].Fd()), unix.SHUT_RDWR) }) // unlike Close, this ends a read
	return x.set.Forward(req.Index, files[0])
}

// finish returns when all output has passed, and all tokens are back. With lost, the command's node will not end the connections.
func (x *extraPipes) finish(lost bool) {
	for i, cut := range x.cuts {
		if lost || x.set.List[i].Kind == jobapi.PipeTokens {
			cut()
		}
	}
	x.carrying.Wait()
}
