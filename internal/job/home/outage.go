package home

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/taskrunner"
)

// maxRetryPause bounds the pause between two attempts during an outage.
const maxRetryPause = 500 * time.Millisecond

// RetryPauses returns the pauses between attempts to start or reach an attached command.
func RetryPauses() backoff.Backoff { return backoff.New(goOn, maxRetryPause) }

// Notice tells a caller what its command waits for, once that has lasted for jobapi.NoticeAfter. A nil Notice is silent.
type Notice struct {
	tell func(jobapi.Event)

	mu    sync.Mutex  // guards what follows, and orders the events
	timer *time.Timer // nil: the command does not wait
	what  string
	told  bool
}

// NewNotice returns a Notice that calls tell, possibly from another goroutine. Its user must call End at last.
func NewNotice(tell func(jobapi.Event)) *Notice { return &Notice{tell: tell} }

// Begin notes that the command has been waiting for some time. During a wait, it only updates the reason.
func (n *Notice) Begin(what string, elapsed time.Duration) {
	if n == nil {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.what = what; n.timer != nil {
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(jobapi.NoticeAfter-elapsed, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		if n.timer == timer {
			n.told = true
			n.tell(jobapi.Event{Status: &jobapi.Status{Waiting: new(n.what)}})
		}
	})
	n.timer = timer
}

// End notes that the command no longer waits.
func (n *Notice) End() {
	if n == nil {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.timer != nil {
		n.timer.Stop()
	}
	if n.told {
		n.tell(jobapi.Event{Status: &jobapi.Status{Waiting: new("")}})
	}
	n.timer, n.told = nil, false
}

// What a command may wait for, besides a certain node.
const (
	aMajority = "a majority of the storage nodes"
	anyNode   = "a node that can run the command"
)

// errUnanswered says that a node may hold a job which it will never start, because the home has not confirmed it.
var errUnanswered = errs.E(errs.Unavailable, "", "", "the node became unresponsive before the command started")

// patienceOf returns how long a request waits for an outage to pass.
func (h *Home) patienceOf(a *jobapi.Ask) time.Duration {
	switch {
	case a.Detach, !a.Patient:
		return 0
	case a.Again != nil:
		return a.Again.Patience.Or(0)
	}
	return a.Patience.Or(h.cfg.Patience())
}

// hindered fails an attempt that has certainly started nothing. If err may pass, Home.Run waits for what and retries.
func (r *run) hindered(err error, what string) jobapi.Event {
	if errs.Transient(err) {
		r.awaits = what
	}
	return failed(err)
}

// commit tells the caller where to find the command. Only then may the node start it.
func (r *run) commit(ctx context.Context) error {
	r.committed = true
	r.status(jobapi.Status{Location: &jobapi.Again{Job: uint64(r.l.Job), Node: uint64(r.node), Patience: r.l.Patience}})
	return ctx.Err()
}

// withdraw undoes commit after a node has refused the command.
func (r *run) withdraw() {
	if r.committed {
		r.committed = false
		r.status(jobapi.Status{Location: &jobapi.Again{}})
	}
}

// confirm tells the caller that it need not repeat a numbered message.
func (r *run) confirm(seq uint64) {
	if seq != 0 {
		r.delivered = max(r.delivered, seq)
		r.status(jobapi.Status{Delivered: seq})
	}
}

func (r *run) status(s jobapi.Status) {
	if r.ask.Patient && !r.ask.Detach {
		r.tell(jobapi.Event{Status: &s})
	}
}

// removed reports whether the command's node has left the cluster.
func (r *run) removed() bool {
	_, err := r.h.cfg.Resolve(r.node.ExactName())
	return errs.Has(err, errs.NotFound)
}

// loseParent tells the job that has started the command that an outage has destroyed the command.
func (r *run) loseParent(why string) {
	if r.ask.Detach {
		return
	}
	step := r.ask.On != "" && string(r.l.Program.Argv[0]) != taskrunner.Name // unum each repeats its tasks
	r.h.cfg.Here.CommandLost(proto.LostCommand{Parent: r.l.Parent, UID: r.l.UID, Node: r.node, Contact: r.contact, MayBeStep: step, Why: why})
}
