package agent

import (
	"cmp"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// Transactions connects jobs with the open transactions of this node.
type Transactions interface {
	// Enter makes a sandbox the only job of a transaction that the user uid of the node home has begun.
	// It sets spec.View and spec.Isolated, and returns a channel that is closed when the transaction can no longer commit.
	Enter(id string, home ids.Node, uid uint32, sandbox int, spec *driver.Spec) (aborted <-chan struct{}, err error)
	// Exited says that all processes of that job have ended. It must not block.
	Exited(id string, succeeded, inputRead bool)
}

// pinTransaction keeps the command of a transaction on the node that holds that: by default this one.
func (r *run) pinTransaction() error {
	switch a := r.ask; {
	case a.Transaction == "":
		return nil
	case a.Detach || a.Root != jobapi.RootHere || r.l.Client != 0:
		return errs.E(errs.Invalid, "", "", "the command of a transaction runs attached, on the node that holds the transaction, with that node's files")
	case r.h.cfg.Here.rootOf(r.l.Parent, r.l.UID) != nil:
		return errs.E(errs.NotSupported, "", "", "a job with another root file system cannot start a transaction").WithRemedy("start the job with --root here")
	}
	r.ask.On, r.l.Pinned, r.l.Transaction = cmp.Or(r.ask.On, r.h.cfg.Self.String()), true, r.ask.Transaction
	return nil
}

// enterTransaction gives the job the view of its transaction, if it has one, and ends it with that.
func (j *job) enterTransaction(spec *driver.Spec) error {
	if j.l.Transaction == "" {
		return nil
	}
	if j.m.cfg.Transactions == nil {
		return errs.E(errs.NotSupported, "", "", "it has no transactions")
	}
	aborted, err := j.m.cfg.Transactions.Enter(j.l.Transaction, j.home, j.l.As.Home.UID, j.task.PID(), spec)
	if err != nil {
		return err
	}
	go func() {
		select {
		case <-aborted:
			if !closed(j.over) {
				j.kill(j.m.killed("its transaction was aborted"))
			}
		case <-j.left:
		}
	}()
	return nil
}

// inputRead reports whether the program may have consumed input that its caller cannot rewind.
func (j *job) inputRead() bool {
	p := &j.l.Program
	read := p.Stdio[0] == jobapi.Pipe && !p.Rewinds
	if a, attached := j.supervisor.(*attachment); attached && read && p.Peeks {
		a.streams(func(s *ringbuf.Set) { read = s.Rings[0].Used() > 0 })
	}
	return read
}
