package agent

import (
	"os"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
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

// transaction runs a job as the command of a transaction (unum tx). Only the job's own goroutine uses it.
type transaction struct {
	j         *job
	view      *os.File // the transaction's files, from enter until the start has ended
	inputRead bool     // see checkInput
}

// enter gives the job the view of its transaction, if it has one, and ends it with that.
func (tx *transaction) enter(spec *driver.Spec) error {
	j := tx.j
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
	tx.view = spec.View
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

// releaseView closes the daemon's descriptor of the view, and tells the transaction if the start has failed.
func (tx *transaction) releaseView(failed bool) {
	if tx.view == nil {
		return
	}
	if failed {
		tx.j.m.cfg.Transactions.Exited(tx.j.l.Transaction, false, false)
	}
	tx.view.Close()
	tx.view = nil
}

// checkInput finds out whether the program may have consumed input that its caller cannot rewind.
func (tx *transaction) checkInput(*exitState) {
	j, p := tx.j, &tx.j.l.Program
	if j.l.Transaction == "" {
		return
	}
	tx.inputRead = p.Stdio[0] == jobapi.Pipe && !p.Rewinds
	if a, attached := j.supervisor.(*attachment); attached && tx.inputRead && p.Peeks {
		a.streams(func(s *ringbuf.Set) { tx.inputRead = s.Rings[0].Used() > 0 })
	}
}

// reportExit tells the transaction whether its command has succeeded. It leaves the end as it is.
func (tx *transaction) reportExit(x *exitState, e *proto.Ending) *proto.Ending {
	if j := tx.j; j.l.Transaction != "" {
		j.m.cfg.Transactions.Exited(j.l.Transaction, e.State == jobstate.Exited && e.Code == 0 && e.Signal == 0 && !x.Starved, tx.inputRead)
	}
	return e
}
