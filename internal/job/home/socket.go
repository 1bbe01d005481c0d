package home

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/imagebuild/userns"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// Register adds the requests that pass file descriptors to the control socket. API serves the others.
func (h *Home) Register(s *socket.Server) {
	run := RunHandler(Confine, h.Run)
	for _, verb := range jobapi.RunVerbs {
		s.Handle(verb, run)
	}
	s.Handle(jobapi.VerbChild, run)
	s.Handle(jobapi.VerbStayed, h.serveStayed)
	s.Handle(jobapi.VerbPipe, h.servePipe)
	s.Handle(jobapi.VerbStep, h.serveStep)
	s.Handle(jobapi.VerbGather, h.serveGather)
	s.Handle(jobapi.VerbImages, h.serveImages)
	s.Handle(userns.VerbCheck, h.buildHandler(false))
	s.Handle(userns.VerbMap, h.buildHandler(true))
}

// RunFunc runs a command, like Home.Run.
type RunFunc func(ctx context.Context, peer socket.Cred, a *jobapi.Ask, set *ringbuf.Set, tells <-chan jobapi.Tell, tell func(jobapi.Event))

// RunHandler returns a handler of jobapi.Verb that runs the requests which accept lets pass.
func RunHandler(accept func(*jobapi.Ask, socket.Cred) error, run RunFunc) socket.Handler {
	return func(ctx context.Context, c *socket.Conn, req []byte) error {
		var a jobapi.Ask
		if err := wire.Unmarshal(req, &a); err != nil {
			return err
		}
		if err := accept(&a, c.Peer); err != nil {
			return err
		}
		return serveRun(ctx, c, &a, run)
	}
}

// Confine checks a request, and lowers its resource limits and priority to what the caller may have.
func Confine(a *jobapi.Ask, caller socket.Cred) error {
	if caller.Client != 0 {
		return confineClient(a)
	}
	if err := check(a); err != nil || caller.Root() {
		return err
	}
	return bound(&a.Program, caller)
}

// serveRun runs one command for a command line.
func serveRun(ctx context.Context, c *socket.Conn, a *jobapi.Ask, run RunFunc) error {
	tell := func(ev jobapi.Event) { c.Send(wire.MustMarshal(ev)) } // a caller that went away ends ctx
	var set *ringbuf.Set
	if !a.Detach {
		var err error
		if set, err = streams(ctx, c, a); err != nil {
			return err
		}
		defer set.Close()
	}
	tells := make(chan jobapi.Tell, 16)
	done := make(chan struct{})
	rctx, cancel := context.WithCancel(ctx)
	go func() {
		defer close(done)
		for {
			b, err := c.Recv(rctx)
			if err != nil {
				return
			}
			var t jobapi.Tell
			if wire.Unmarshal(b, &t) != nil {
				continue
			}
			if t.Ping {
				tell(jobapi.Event{Status: &jobapi.Status{}})
				continue
			}
			if t.Seq != 0 && len(tells) == cap(tells) { // it will be repeated, and pings must not wait behind it
				continue
			}
			select {
			case tells <- t:
			case <-rctx.Done():
				return
			}
		}
	}()
	run(ctx, c.Peer, a, set, tells, tell)
	cancel()
	<-done
	return nil
}

// check refuses what cannot be run, and what is kept while it runs and takes far more memory
// than the request had bytes.
func check(a *jobapi.Ask) error {
	p := &a.Program
	for _, x := range []struct {
		what     string
		n, limit int
	}{
		{"arguments and variables", len(p.Argv) + len(p.Env), maxWords}, {"excluded nodes", len(a.NotOn), maxNamed}, {"labels", len(a.Labels), maxNamed},
		{"resource limits", len(p.Rlimits), maxLimits}, {"ignored signals", len(p.Ignored), proto.MaxSignal},
		{"bytes in its name", len(a.Name), proto.MaxName}, {"bytes in its root path", len(a.Root), proto.MaxName}, {"bytes in its working directory path", len(p.Cwd), proto.MaxName},
	} {
		if x.n > x.limit {
			return errs.E(errs.TooLarge, "", "", "the command has %d %s; the limit is %d", x.n, x.what, x.limit)
		}
	}
	switch {
	case len(p.Argv) == 0:
		return errs.E(errs.Invalid, "", "", "no command")
	case !a.Detach && p.NeedsTTY() && (p.Stdio[0] != jobapi.TTY || p.Stdio[1] != jobapi.TTY):
		return errs.E(errs.Invalid, "", "", "a terminal must be used for both input and output")
	case a.Limit && a.Limits() == jobstate.Limits{}:
		return errs.E(errs.Invalid, "", "", "--limit needs --mem, --cpus or both")
	case a.Detach && a.Again != nil:
		return errs.E(errs.Invalid, "", "", "a detached command cannot be reattached")
	case a.Every != 0 && a.Every < int64(checkpoint.MinEvery):
		return errs.E(errs.Invalid, "", "", "--checkpoint-every must be at least %v", checkpoint.MinEvery)
	case a.Every != 0 && !a.Restart:
		return errs.E(errs.Invalid, "", "", "periodic checkpoints require --restart")
	case a.Restart && (!a.Detach || a.On != "" && a.Every == 0):
		return errs.E(errs.Invalid, "", "", "--restart is for detached commands that may run on more than one node: use it with --detach and without --on")
	}
	return checkSpread(a)
}

// EndStreams tells the keeper of set, which may be nil, that no more input is taken and no more output comes.
func EndStreams(set *ringbuf.Set) {
	if set == nil {
		return
	}
	set.Rings[0].Refuse()
	for _, out := range set.Rings[1:] {
		if !out.Over() {
			out.End(out.At())
		}
	}
}

// streams makes the streams of a command and gives them to the caller, their keeper. One
// who has some from an earlier daemon says when he has moved.
func streams(ctx context.Context, c *socket.Conn, a *jobapi.Ask) (*ringbuf.Set, error) {
	set, files, err := ringbuf.New()
	if err != nil {
		return nil, err
	}
	var greeting jobapi.Event
	if a.Patient {
		greeting.Status = &jobapi.Status{}
	}
	err = c.Send(wire.MustMarshal(greeting), files...)
	ringbuf.Close(files)
	if err == nil && a.Again != nil {
		_, err = c.Recv(ctx)
	}
	if err != nil {
		set.Close()
		return nil, err
	}
	return set, nil
}
