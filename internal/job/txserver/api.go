package txserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/tx"
	"github.com/unum-os/unum/internal/fs/tx/txfs"
)

const (
	// maxAge bounds the time from a transaction's beginning to its commit.
	maxAge = 12 * time.Hour
	// changesPerMessage keeps a response with the longest paths below api.MaxResponse.
	changesPerMessage = 256
)

var errUnsuccessful = errs.E(errs.Invalid, "", "", "the command has not succeeded, or one of its processes ran out of memory")

// call is a call of Run, on this node or another.
type call interface {
	Context() context.Context
	Recv() (*api.TransactionRequest, error)
	Send(*api.TransactionResponse) error
}

// Run holds one transaction.
func (s *Server) Run(stream api.Transactions_RunServer) error {
	req, err := stream.Recv()
	if err != nil {
		return err
	} else if req.Step != api.TransactionRequest_BEGIN {
		return errs.E(errs.Invalid, "", "", "the first step must be BEGIN")
	}
	owner := api.Peer(stream.Context())
	who := caller{UID: owner.UID, Also: owner.Also, Local: api.LocalPeer(stream.Context()).UID, Home: s.cfg.Self}
	if req.Place {
		return s.forward(stream, who, req)
	}
	resp, err := s.hold(stream, who, req)
	if err != nil {
		return err
	}
	return stream.Send(resp) // the caller's next transaction can use this one's slot
}

// hold opens a transaction, and returns the last response when it has released everything.
func (s *Server) hold(stream call, owner caller, begin *api.TransactionRequest) (*api.TransactionResponse, error) {
	t, err := s.add(owner)
	if err != nil {
		return nil, err
	}
	defer s.remove(t)
	txn, err := s.cfg.Engine.Begin(stream.Context(), owner.UID)
	if err != nil {
		return nil, err
	}
	defer txn.Close()
	ctx, cancel := context.WithTimeoutCause(stream.Context(), maxAge, errs.E(errs.Timeout, "", "", "the transaction has run for %v, which is the limit", maxAge))
	defer cancel()
	cfg := s.cfg.View
	cfg.Source, cfg.Memory = txn, func(bytes int) error { return s.resize(t, bytes) }
	cfg.IsOwner = func(uid uint32) bool { return uid == owner.UID || slices.Contains(owner.Also, uid) }
	isolated := (begin.DryRun || begin.Place) && begin.Isolate
	cfg.Journal = s.cfg.Lost.Begin(owner.UID, "transaction "+txn.ID()+": the daemon stopped", isolated)
	if cfg.AcceptLoss = begin.AcceptLoss; begin.AcceptLoss {
		cfg.Journal.AcceptLoss()
	}
	view := txfs.New(ctx, cfg)
	mount, err := fusefs.ServeDetached(fusefs.Config{Dir: s.cfg.Mount, Tree: s.cfg.Local(view), Log: s.cfg.Log, MaxRequests: maxRequests,
		Patience: s.cfg.View.Patience})
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	t.id, t.view, t.mount, t.isolated = txn.ID(), view, mount, isolated
	s.mu.Unlock()
	defer s.unmount(t)
	begun := &api.TransactionResponse{Id: txn.ID(), Isolated: isolated}
	if err := cfg.Journal.Check(); err != nil && !isolated {
		begun.Warning = "an abort would lose the files that the command writes"
		if !begin.AcceptLoss {
			begun.Warning += ", so a change may fail the transaction"
		}
		begun.Warning += ": " + api.Text(errs.Line(err))
	}
	if err := stream.Send(begun); err != nil { // no job knows the ID, so the journal is empty
		return nil, err
	}
	step, compared := awaitStep(ctx, stream), &comparison{s: s, call: stream, t: t, txn: txn}
	for ; compares(step); step = awaitStep(ctx, stream) {
		if err = compared.answer(step); err != nil {
			break
		}
	}
	if begin.DryRun && step == api.TransactionRequest_COMMIT {
		step = api.TransactionRequest_ABORT
	}
	resp := s.conclude(stream, t, txn, step, err)
	view.Close() // no write may succeed after the journal has ended
	if resp.Outcome == api.TransactionResponse_COMMITTED || step == api.TransactionRequest_DISCARD {
		cfg.Journal.Drop()
	} else {
		s.keep(cfg.Journal, resp, begin.DryRun)
	}
	return resp, nil
}

// keep turns the journal of a transaction that has not certainly committed into lost changes.
func (s *Server) keep(journal *lostfound.Journal, resp *api.TransactionResponse, dryRun bool) {
	why, _, _ := strings.Cut(cmp.Or(resp.Reason, "aborted"), "\n")
	if dryRun {
		why = "dry run"
	} else if resp.Outcome == api.TransactionResponse_CONFLICT {
		why = "conflict on " + string(resp.Path)
	}
	var err error
	if resp.Lost, err = journal.Keep("transaction " + resp.Id + ": " + why); err != nil {
		s.cfg.Log.Warn("cannot keep all files of an aborted transaction", "id", resp.Id, "err", err)
		resp.Warning = strings.TrimPrefix(resp.Warning+"; not all that the command wrote could be kept: "+api.Text(errs.Line(err)), "; ")
	}
	if resp.Lost != 0 && s.cfg.Lost.Needs(resp.Id) {
		resp.Warning = strings.TrimPrefix(fmt.Sprintf("%s; the kept files take space in the cluster, which unum lost drop %d frees", resp.Warning, resp.Lost), "; ")
	}
}

// exitLimit is how long the job of an aborted transaction may take to exit.
const exitLimit = 2 * time.Second

// unmount ends a transaction's job and then its mount. The job must not continue with errors in place of its files.
func (s *Server) unmount(t *transaction) {
	t.view.Close()
	s.mu.Lock()
	running, exited := t.sandbox != 0, t.exited
	t.entered = true
	s.mu.Unlock()
	if running {
		select {
		case <-exited:
		case <-time.After(exitLimit):
		}
	}
	if err := t.mount.Close(); err != nil {
		s.cfg.Log.Warn("cannot release a transaction's mount", "err", err)
	}
}

// awaitStep returns the caller's next step, or ABORT if there is none.
func awaitStep(ctx context.Context, stream call) api.TransactionRequest_Step {
	got := make(chan *api.TransactionRequest, 1)
	go func() { req, _ := stream.Recv(); got <- req }() // ends with the call
	select {
	case req := <-got:
		if step := req.GetStep(); step > api.TransactionRequest_BEGIN && step <= api.TransactionRequest_DISCARD {
			return step
		}
	case <-ctx.Done():
	}
	return api.TransactionRequest_ABORT
}

// conclude takes the last step, unless the transaction has failed with err.
func (s *Server) conclude(stream call, t *transaction, txn *tx.Tx, step api.TransactionRequest_Step, err error) *api.TransactionResponse {
	s.mu.Lock()
	resp := &api.TransactionResponse{Id: t.id, Outcome: api.TransactionResponse_ABORTED, InputRead: t.inputRead}
	succeeded := t.succeeded
	s.mu.Unlock()
	if p := t.view.Refused(); p != "" {
		resp.Warning = api.Text(s.shown(p) + " is not available inside a transaction")
	}
	switch err = cmp.Or(t.view.Err(), err); {
	case err != nil, step == api.TransactionRequest_ABORT, step == api.TransactionRequest_DISCARD:
	case !succeeded:
		err = errUnsuccessful
	case step == api.TransactionRequest_DRY_RUN:
		err = s.sendChanges(stream, t.view)
	default:
		resp.Outcome, err = api.TransactionResponse_COMMITTED, commit(stream.Context(), t.view, txn)
	}
	if err != nil {
		s.explain(resp, t.view, err)
	}
	return resp
}

// explain sets the outcome of a transaction that has ended with an error.
func (s *Server) explain(resp *api.TransactionResponse, view *txfs.View, err error) {
	resp.Outcome, resp.Reason = api.TransactionResponse_FAILED, api.Text(err.Error())
	if errors.Is(err, tx.ErrUnknown) {
		resp.Outcome = api.TransactionResponse_UNKNOWN
	} else if c, is := errors.AsType[*tx.Conflict](err); is {
		resp.Outcome, resp.Path = api.TransactionResponse_CONFLICT, []byte(s.shown(view.Path(c.Ino, c.Name)))
		resp.Reason = api.Text(c.Reason) // without the key whose read has found it
	}
}

func commit(ctx context.Context, view *txfs.View, txn *tx.Tx) error {
	if err := view.Freeze(); err != nil {
		return err
	}
	parts, err := view.Parts()
	if err != nil {
		return err
	}
	return txn.Commit(ctx, parts)
}

func (s *Server) sendChanges(stream call, view *txfs.View) error {
	if err := view.Freeze(); err != nil {
		return err
	}
	var batch []*api.TransactionChange
	send := func(least int) (err error) {
		if len(batch) >= least {
			batch, err = nil, stream.Send(&api.TransactionResponse{Changes: batch})
		}
		return err
	}
	if err := view.Changes(func(c txfs.Change) error {
		batch = append(batch, &api.TransactionChange{Kind: c.Kind, Path: []byte(s.shown(c.Path)), From: []byte(s.shown(c.From))})
		return send(changesPerMessage)
	}); err != nil {
		return err
	}
	return send(1)
}

// shown returns a view's path as programs see it. An empty path stays empty.
func (s *Server) shown(p string) string {
	if p == "" {
		return ""
	}
	return path.Join(s.cfg.Mount, p)
}

// Status reports the outcome of an earlier transaction to its owner or to root.
func (s *Server) Status(ctx context.Context, req *api.TransactionStatusRequest) (*api.TransactionResponse, error) {
	resp := &api.TransactionResponse{Id: req.Id, Outcome: api.TransactionResponse_ABORTED}
	p := api.Peer(ctx)
	allowed := func(owner uint32) bool { return p.UID == 0 || p.UID == owner || slices.Contains(p.Also, owner) }
	switch committed, err := s.cfg.Engine.Committed(ctx, req.Id, allowed); {
	case errs.Has(err, errs.Invalid), errs.Has(err, errs.Permission):
		return nil, err
	case err != nil:
		resp.Outcome, resp.Reason = api.TransactionResponse_UNKNOWN, api.Text(errs.Line(err))
	case committed:
		resp.Outcome = api.TransactionResponse_COMMITTED
	}
	return resp, nil
}
