package home

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/proto"
)

// Wish says what move is wanted.
type Wish struct {
	Job     ids.Job
	To      ids.Node // 0: the cheapest other node that takes it
	UID     uint32   // who asks
	Method  migrate.Method
	Reason  string // for unum why: "root asked for it"
	Receipt []byte // by which To was chosen, if it was
	// Unasked says that nobody has named this job. Then it keeps its node's files, unless Drains is set, and stays if
	// anything shows that it may miss its machine (JobInfo.Tied).
	Unasked bool
	// Drains says that it is to need nothing of its node afterwards, not its files either.
	Drains bool
}

// migrateLimit bounds the wait for a move, whose steps have bounds of their own: memory of some
// hundred GB at 1 Gbit/s.
const migrateLimit = time.Hour

// Migrate moves a job. Unless the error is of class IO or Unavailable, it then runs where it did.
// Class NotSupported: as the job or that node is, it cannot.
func (h *Home) Migrate(ctx context.Context, w Wish) (migrate.Moved, error) {
	ctx, cancel := context.WithTimeout(ctx, migrateLimit)
	defer cancel()
	var moved migrate.Moved
	err := h.at(ctx, w.Job, func(rec *jobstate.Job) (err error) {
		if rec.State != jobstate.Running {
			return errs.E(errs.NotFound, "", "", "the job is %v", rec.State)
		}
		if w.To != 0 {
			if moved, err = h.migrateWithRoom(ctx, rec, w); errors.As(err, new(migrate.TargetError)) {
				return errs.Wrap(err, "", "node "+h.nodeName(w.To))
			}
			return err
		}
		moved, err = h.cheapest(ctx, w)
		return err
	})
	return moved, errs.Wrap(err, fmt.Sprintf("cannot move %d", w.Job), "")
}

// cheapest offers a job to one node after the other, as at its start.
func (h *Home) cheapest(ctx context.Context, w Wish) (migrate.Moved, error) {
	info, err := h.Job(ctx, w.Job)
	if err != nil {
		return migrate.Moved{}, err
	}
	r := &info.Record
	var d jobstate.Demand
	if r.Local.Wants != nil {
		d = *r.Local.Wants
	}
	d.UID, d.Argv, d.Cwd, d.Not, d.Memory = r.Spec.UID, r.Spec.Argv, r.Spec.Cwd, []ids.Node{r.Node}, max(d.Memory, uint64(info.RSS))
	d.Processor = proto.ProcessorOf(&d)
	var declined []string
	if h.cfg.NoRoom != nil {
		d.Not = append(d.Not, h.cfg.NoRoom(ctx, w.Job)...)
	}
	for range maxOffers {
		if w.To, w.Receipt, err = h.cfg.Place(ctx, d); err != nil {
			break
		}
		moved, err := h.migrateWithRoom(ctx, r, w)
		if !errors.As(err, new(migrate.TargetError)) {
			return moved, err
		}
		d.Not, declined = append(d.Not, w.To), append(declined, fmt.Sprintf("%s: %s", h.nodeName(w.To), errs.Line(err)))
	}
	if len(declined) == 0 {
		return migrate.Moved{}, errs.E(errs.Busy, "", "", "there is no other node that could take it").WithRemedy("unum nodes")
	}
	return migrate.Moved{}, errs.E(errs.Busy, "", "", "no other node accepted it (%s)", strings.Join(declined, "; "))
}

// migrateWithRoom is migrate within the queue's allocations. The job's node refuses a user who may not move the job.
func (h *Home) migrateWithRoom(ctx context.Context, r *jobstate.Job, w Wish) (migrate.Moved, error) {
	if h.cfg.KeepRoom == nil || w.To == r.Node || w.UID != 0 && w.UID != r.Spec.UID {
		return h.migrate(ctx, r.Node, w)
	}
	done, err := h.cfg.KeepRoom(ctx, w.Job, w.To)
	if errs.Has(err, errs.Exists) { // no other target would do better
		return migrate.Moved{}, errs.E(errs.Busy, "", "", "%s", errs.Line(err))
	} else if err != nil {
		return migrate.Moved{}, migrate.TargetError{Err: err}
	}
	moved, err := h.migrate(ctx, r.Node, w)
	done(err)
	return moved, err
}

func (h *Home) migrate(ctx context.Context, from ids.Node, w Wish) (migrate.Moved, error) {
	var resp migrate.Response
	req := migrate.Request{Job: w.Job, To: w.To, UID: w.UID, Method: w.Method, Receipt: w.Receipt, Reason: w.Reason, Unasked: w.Unasked, Drains: w.Drains}
	_, err := h.cfg.RPC.Call(ctx, from, migrate.MethodMigrate, req, nil, &resp)
	if errs.Has(err, errs.Unavailable) {
		return migrate.Moved{}, errs.E(errs.Unavailable, "", "", "it is unknown whether the job has left node %s (%s)", h.nodeName(from), errs.Line(err)).WithRemedy("unum ps")
	}
	if err != nil {
		return migrate.Moved{}, err
	}
	if resp.Refused != nil {
		return migrate.Moved{}, migrate.TargetError{Err: resp.Refused.Err()}
	}
	return resp.Moved, nil
}

// at calls f with a job's record, and again while f finds that the job has just moved (class Stale).
func (h *Home) at(ctx context.Context, id ids.Job, f func(*jobstate.Job) error) error {
	for began := clock.Now(); ; {
		c, cancel := context.WithTimeout(ctx, locateFor+proto.AskTimeout)
		rec, err := h.locate(c, id)
		cancel()
		if err == nil {
			err = f(&rec)
		}
		if !errs.Has(err, errs.Stale) || clock.Now().Sub(began) > locateFor {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(proto.RetryPause):
		}
	}
}

// errGone says that an attached job has moved, and run.node is where to.
var errGone = errors.New("the job has moved")

// follows has a command be looked for where it has moved, if that is news.
func (r *run) follows(ctx context.Context, to *proto.Location) bool {
	if to.Incarnation <= r.l.Incarnation {
		return false
	}
	r.node, r.l.Incarnation, r.good = to.Node, to.Incarnation, clock.Awake()
	if r.ask.Patient {
		r.commit(ctx) // the next offer notices the end of ctx
	} else if r.begun {
		r.tell(jobapi.Event{Job: uint64(r.l.Job), Node: uint64(r.node)}) // for the next daemon
	}
	return true
}

// found asks the record whether a command has moved, whose node may have died before it could say so.
func (r *run) found(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, proto.RecordTimeout)
	defer cancel()
	rec, err := r.h.cfg.Registry.Get(ctx, r.l.Job)
	return err == nil && rec.Moves > 0 && rec.Node != r.node && r.follows(ctx, &proto.Location{Node: rec.Node, Incarnation: rec.Incarnation})
}

// MoveAway migrates a job to the cheapest other node, unless a move that its user has not asked for could harm it.
func (h *Home) MoveAway(ctx context.Context, job ids.Job, reason string) error {
	_, err := h.Migrate(ctx, Wish{Job: job, Reason: reason, Unasked: true})
	return err
}

// AddMigrationsToJSON adds the key "moves" to an answer of unum why --json, if the job has moved.
func AddMigrationsToJSON(answer string, moves []jobstate.Migration) (string, error) {
	if len(moves) == 0 {
		return answer, nil
	}
	var list []view.MigrationJSON
	for _, m := range moves {
		list = append(list, view.MigrationJSON{Number: m.Number, From: m.From.String(), To: m.To.String(), Time: view.Stamp(m.Time), Reason: m.Why})
	}
	var object map[string]json.RawMessage
	err := json.Unmarshal([]byte(answer), &object)
	if err == nil {
		object["moves"], err = json.Marshal(list)
	}
	if err != nil {
		return "", err
	}
	b, err := json.MarshalIndent(object, "", "  ")
	return string(b) + "\n", err
}
