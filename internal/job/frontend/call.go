package frontend

import (
	"cmp"
	"context"
	"io"
	"os"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// callAgain is the pause before a daemon is looked for again.
const callAgain = 100 * time.Millisecond

var errCanceled = errs.E(errs.Interrupted, "", "", "the command was canceled")

// Call is a command that this process has asked its daemon to run. An attached one
// goes on when the daemon dies and the next one comes within the patience.
type Call struct {
	// Streams are an attached command's; this process is their keeper. They may be replaced until it has started.
	Streams *ringbuf.Set

	ctx    context.Context // ends, with a cause, when the command is given up
	cancel context.CancelCauseFunc
	news   chan struct{} // wakes watch

	mu      sync.Mutex // guards what follows; one Send at a time. Only Begin and Next write the first four.
	ask     *jobapi.Ask
	c       *socket.Client
	ready   bool // c has accepted the request
	patient bool // its daemon sends jobapi.Status

	due     bool          // the daemon owes an answer
	silence time.Duration // for so long
	awaited string        // what the daemon waits for
	pending []jobapi.Tell // not yet delivered
	seq     uint64
}

// Begin asks for a command. The end of ctx ends only this.
func Begin(ctx context.Context, a *jobapi.Ask) (*Call, error) {
	if err := ResolveRoot(ctx, a); err != nil {
		return nil, err
	}
	k := &Call{ask: a, news: make(chan struct{}, 1)}
	k.ctx, k.cancel = context.WithCancelCause(context.Background())
	defer context.AfterFunc(ctx, k.Close)()
	if a.Patient = !a.Detach; a.Patient {
		go k.watch()
	}
	described := false
	err := k.connect(func() error {
		if !described {
			began := time.Now()
			described = true
			k.heard(&jobapi.Event{})
			describe(a)                        // only now: it may look into the tree, which waits while there is no daemon
			if time.Since(began) > callAgain { // the daemon does not wait long for who says nothing
				if err := k.dial(); err != nil {
					return err
				}
			}
		}
		return k.open()
	})
	if err != nil {
		k.Close()
		return nil, err
	}
	return k, nil
}

// patience returns how long the command waits for a daemon.
func (k *Call) patience() time.Duration {
	switch a := k.ask; {
	case a.Detach, a.Again != nil && a.Again.Patience == 0:
		return 0
	case a.Again != nil:
		return socket.Patience(socket.Path(), a.Again.Patience)
	}
	return socket.Patience(socket.Path(), k.ask.Patience)
}

// connect dials the daemon and calls open, until that succeeds or the patience ends. It counts pauses, so that a caller
// that was stopped or frozen still tries.
func (k *Call) connect(open func() error) error {
	for waited := time.Duration(0); ; waited += callAgain {
		err := k.dial()
		if err == nil {
			if err = open(); err == nil {
				return nil
			}
		}
		runs, patience := k.ask.Again != nil, k.patience()
		switch {
		case k.ctx.Err() != nil:
			return context.Cause(k.ctx)
		case !errs.Transient(err) && !(runs && errs.Has(err, errs.Busy)), !runs && (waited >= patience || k.ask.Program.Child != nil): // a child can stay
			return err
		case waited >= jobapi.GiveUpAfter(patience):
			return errs.E(errs.Unavailable, "", "", "the daemon went away and did not come back within %v, so the command is killed", waited.Truncate(time.Second))
		}
		time.Sleep(callAgain)
	}
}

// dial replaces the connection to the daemon.
func (k *Call) dial() error {
	c, err := socket.Dial(k.ctx, socket.Path())
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.c != nil {
		k.c.Close()
	}
	if k.c, k.ready, k.due = c, false, true; c != nil && k.ctx.Err() != nil {
		c.Close()
	}
	return err
}

// open asks the daemon for the command, or to go on with it, and has its streams go
// where that one carries them. If it fails, that daemon has not started an attached command.
func (k *Call) open() error {
	req, err := wire.Marshal(k.ask)
	if err != nil {
		return err
	}
	verb := jobapi.VerbFrontEnd
	if k.ask.Program.Child != nil {
		verb = jobapi.VerbChild
	}
	k.mu.Lock()
	k.due = true
	k.mu.Unlock()
	if err := k.c.Start(verb, req); err != nil || k.ask.Detach {
		return err
	}
	b, files, err := k.c.Recv()
	if err != nil {
		return err
	}
	var greeting jobapi.Event
	if err := cmp.Or(k.takeStreams(files), wire.Unmarshal(b, &greeting)); err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.ready, k.patient, k.due, k.silence, k.awaited = true, greeting.Status != nil, false, 0, ""
	k.flushLocked()
	return nil
}

func (k *Call) takeStreams(files []*os.File) error {
	if k.ask.Again != nil {
		if err := k.Streams.Move(files); err != nil {
			return err
		}
		return k.c.Send(nil)
	}
	set, err := ringbuf.Open(files)
	if err != nil {
		return errs.E(errs.IO, "", "", "%w", err) // not transient, because the daemon has the request
	}
	if k.Streams != nil {
		k.Streams.Close()
	}
	k.Streams = set
	return nil
}

// Next returns what is heard next of the command: an Event that is not Ended says that
// it has started. After an error its streams are over.
func (k *Call) Next() (ev jobapi.Event, err error) {
	for err == nil {
		var b []byte
		ev = jobapi.Event{}
		if b, _, err = k.c.Recv(); err == nil {
			err = wire.Unmarshal(b, &ev)
		}
		switch {
		case err == nil:
			if k.heard(&ev); ev.Ended {
				k.cancel(errCanceled)
			}
			if ev.Status == nil {
				return ev, nil
			}
		case k.ctx.Err() != nil:
			err = context.Cause(k.ctx)
		case err == io.EOF:
			err = errs.E(errs.Corrupt, "", "", "the daemon's answer is malformed")
		case errs.Has(err, errs.Unavailable) && (k.ask.Again != nil || k.patient && k.patience() > 0):
			err = k.connect(k.open)
		}
	}
	if k.Close(); k.Streams != nil {
		k.Streams.Rings[0].Refuse()
		for _, out := range k.Streams.Rings[1:] {
			out.End(out.At())
		}
	}
	return ev, err
}

// certainlyUnstarted reports whether an error of Next is that of a daemon which has gone before any node could start the command.
func (k *Call) certainlyUnstarted(err error) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return errs.Transient(err) && k.patient && k.ask.Again == nil && k.patience() > 0
}

// Close gives the command up; the daemon kills it if it runs.
func (k *Call) Close() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.closeLocked(errCanceled)
}

func (k *Call) closeLocked(cause error) {
	if k.cancel(cause); k.c != nil {
		k.c.Close()
	}
}
