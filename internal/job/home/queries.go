package home

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sort"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/proto"
)

// nextPoll is how often a follower of a job's output looks whether the job runs again.
const nextPoll = 200 * time.Millisecond

// PSResp are the jobs of the cluster.
type PSResp struct {
	Jobs   []proto.JobInfo
	Silent []ids.Node // whose jobs may be others by now: they did not answer
	Record string     // why the record could not be read, if so
}

// PS collects the jobs of all live nodes and what the record knows beside them.
func (h *Home) PS(ctx context.Context, all bool) PSResp { return h.ps(ctx, all, proto.ListReq{}) }

// ps is PS, or with a job asks the nodes for that one, also if it has ended.
func (h *Home) ps(asked context.Context, all bool, req proto.ListReq) PSResp {
	ctx, cancel := context.WithTimeout(asked, proto.AskTimeout)
	defer cancel()
	var (
		resp PSResp
		mu   sync.Mutex
		wg   sync.WaitGroup
		seen = map[ids.Job]ids.Incarnation{}
	)
	nodes := h.cfg.Members()
	live := map[ids.Node]bool{}
	for _, n := range nodes {
		wg.Add(1)
		go func() {
			defer wg.Done()
			var r proto.ListResp
			_, err := h.cfg.RPC.Call(ctx, n, proto.MethodList, proto.ListReq{Job: req.Job}, nil, &r)
			if err == nil && req.Moves && len(r.Jobs) > 0 {
				r = h.surveyed(asked, n, req, r)
			}
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				resp.Silent = append(resp.Silent, n)
				return
			}
			live[n] = true
			for _, j := range r.Jobs {
				seen[j.Record.ID] = max(seen[j.Record.ID], j.Record.Incarnation)
				if all || !j.Record.State.Finished() {
					resp.Jobs = append(resp.Jobs, j)
				}
			}
		}()
	}
	rs, err := h.cfg.Registry.List(ctx)
	wg.Wait()
	if err != nil {
		resp.Record = err.Error()
	}
	for _, r := range rs {
		switch {
		case seen[r.ID] != 0 && seen[r.ID] >= r.Incarnation:
		case r.State.Finished() && !all:
		case r.State == jobstate.Running && live[r.Node] && r.Moves == 0: // else it may be about to run there
			// It ended between the two answers; the record will hear.
		default:
			resp.Jobs = append(resp.Jobs, proto.JobInfo{Record: r, CPU: r.CPU})
			if r.State == jobstate.Running && !live[r.Node] && !slices.Contains(resp.Silent, r.Node) { // it is dead, and the record cannot be told
				resp.Silent = append(resp.Silent, r.Node)
			}
		}
	}
	slices.SortFunc(resp.Jobs, func(a, b proto.JobInfo) int {
		return cmp.Or(cmp.Compare(a.Record.ID, b.Record.ID), cmp.Compare(b.Record.Incarnation, a.Record.Incarnation))
	})
	// An incarnation that is given up may be there yet.
	resp.Jobs = slices.CompactFunc(resp.Jobs, func(a, b proto.JobInfo) bool { return a.Record.ID == b.Record.ID })
	sort.Slice(resp.Silent, func(a, b int) bool { return resp.Silent[a] < resp.Silent[b] })
	return resp
}

// surveyed asks a node that has answered whether its jobs can move. That takes longer than a node may take to count
// as responsive. If it fails, the plain answer stands.
func (h *Home) surveyed(ctx context.Context, n ids.Node, req proto.ListReq, plain proto.ListResp) (r proto.ListResp) {
	ctx, cancel := context.WithTimeout(ctx, proto.ObstacleTime+proto.AskTimeout)
	defer cancel()
	if _, err := h.cfg.RPC.Call(ctx, n, proto.MethodList, req, nil, &r); err != nil {
		return plain
	}
	return r
}

// locateFor is how long a job is looked for that nobody knows, while a node does not answer
// that is believed to live: its daemon may have been killed, and the next one knows the job.
const locateFor = 5 * time.Second

// locate finds the node of a job: by the record, else by asking the nodes, for a
// job so young that the record has not heard of it, or so old that it has forgotten it.
func (h *Home) locate(ctx context.Context, id ids.Job) (jobstate.Job, error) {
	var r jobstate.Job
	var err error
	for began := clock.Now(); ; {
		if r, err = h.cfg.Registry.Get(ctx, id); err == nil {
			return r, nil
		}
		now := h.ps(ctx, true, proto.ListReq{Job: id})
		for _, j := range now.Jobs {
			if j.Record.ID == id {
				return j.Record, nil
			}
		}
		if len(now.Silent) == 0 || clock.Now().Sub(began) > locateFor || ctx.Err() != nil {
			break
		}
		select {
		case <-ctx.Done():
		case <-time.After(proto.RetryPause):
		}
	}
	if errs.Has(err, errs.NotFound) {
		return r, errs.E(errs.NotFound, "", "", "no job %d", id).WithRemedy("unum ps --all")
	}
	return r, err
}

// Job returns a job: while it runs, as its node sees it now, if that answers.
func (h *Home) Job(ctx context.Context, id ids.Job) (proto.JobInfo, error) {
	return h.job(ctx, proto.ListReq{Job: id})
}

func (h *Home) job(ctx context.Context, req proto.ListReq) (proto.JobInfo, error) {
	id := req.Job
	ctx, cancel := context.WithTimeout(ctx, locateFor+proto.AskTimeout)
	defer cancel()
	rec, err := h.locate(ctx, id)
	if err != nil {
		return proto.JobInfo{}, err
	}
	if rec.State == jobstate.Running {
		var r proto.ListResp
		if _, err := h.cfg.RPC.Call(ctx, rec.Node, proto.MethodList, req, nil, &r); err == nil {
			for _, j := range r.Jobs {
				if j.Record.ID == id && j.Record.Incarnation >= rec.Incarnation {
					return j, nil
				}
			}
		}
	}
	return proto.JobInfo{Record: rec, CPU: rec.CPU}, nil
}

// Kill signals a job for a user.
func (h *Home) Kill(ctx context.Context, id ids.Job, signal int, uid uint32) error {
	var last jobstate.Job
	var frozen bool
	try := func() error {
		ctx, cancel := context.WithTimeout(ctx, locateFor+proto.AskTimeout)
		defer cancel()
		return h.at(ctx, id, func(rec *jobstate.Job) error {
			last, frozen = *rec, h.frozenOutOfReach(rec)
			return h.kill(ctx, last, signal, uid)
		})
	}
	err := try()
	// Its lease may have lapsed meanwhile. A node that is present may have got the signal, and must not get a second.
	if err != nil && !frozen && h.frozenOutOfReach(&last) && !h.present(ctx, last.Node) {
		return try()
	}
	return err
}

func (h *Home) kill(ctx context.Context, rec jobstate.Job, signal int, uid uint32) error {
	id := rec.ID
	// A lost one may live: its node was perhaps only cut off.
	if rec.State.Finished() && rec.State != jobstate.Lost {
		return errs.E(errs.NotFound, "", "", "job %d has ended (%v)", id, rec.State)
	}
	if rec.State == jobstate.Waiting && signal != 0 && !proto.IsLethal(signal) {
		return errs.E(errs.Busy, "", "", "job %d is waiting to restart; until then it accepts only signals that terminate it, such as TERM", id)
	}
	if rec.State == jobstate.Waiting && rec.Node == 0 {
		switch {
		case uid != 0 && uid != rec.Spec.UID:
			return errs.E(errs.Permission, "", "", "job %d belongs to another user", id)
		case signal == 0:
			return nil
		}
		rec.State, rec.End, rec.Text = jobstate.Killed, h.cfg.Clock.Wall().UnixNano(), "the job was killed while waiting to restart"
		return h.cfg.Registry.Commit(ctx, rec)
	}
	if h.frozenOutOfReach(&rec) && !h.present(ctx, rec.Node) {
		return h.killOutOfReach(ctx, rec, syscall.Signal(signal), uid)
	}
	_, err := h.cfg.RPC.Call(ctx, rec.Node, proto.MethodKill, proto.KillReq{Job: id, Signal: signal, UID: uid}, nil, nil)
	if signal == 0 && errs.Unanswered(err) { // a probe's error must not mention a kill
		return errs.E(errs.ClassOf(err), "", "", "node %v is unresponsive", rec.Node)
	}
	return errs.Wrap(err, "", "")
}

// waitMost bounds the pause, which doubles, before Wait asks an unresponsive node again.
const waitMost = time.Second

// Wait returns the final record of a job. A node that falls silent is asked
// again until the record says what became of the job. That a job is lost is a
// guess: its node is asked first. Of one that may run again its node's word is not the
// last: the record's is.
func (h *Home) Wait(ctx context.Context, id ids.Job) (jobstate.Job, error) {
	rec, err := h.locate(ctx, id)
	if err != nil {
		return rec, err
	}
	ask := func() (w proto.WaitResp, err error) {
		wctx, cancel := context.WithTimeout(ctx, proto.WaitPoll+proto.AskTimeout)
		defer cancel()
		_, err = h.cfg.RPC.Call(wctx, rec.Node, proto.MethodWait, proto.WaitReq{Job: id}, nil, &w)
		return w, err
	}
	if rec.State == jobstate.Lost {
		if w, err := ask(); err == nil && w.Known {
			rec = w.Record
		}
	}
	pauses := backoff.New(proto.RetryPause, waitMost)
	for !rec.State.Finished() {
		w, err := ask()
		switch {
		case ctx.Err() != nil:
			return rec, ctx.Err()
		case err != nil || !w.Known || w.Record.Incarnation < rec.Incarnation: // what it remembers is of before a move
		case w.Record.Node != rec.Node:
			rec = w.Record
			continue
		case w.Record.State.Finished() && !rec.Spec.Restart:
			return w.Record, nil
		case !w.Record.State.Finished():
			pauses.Reset()
			continue // it asked long enough by itself
		}
		if now, err := h.cfg.Registry.Get(ctx, id); err == nil {
			rec = now
		} else if rec.Spec.Restart && errs.Has(err, errs.NotFound) { // it was there before it began: it has ended, and is forgotten
			if rec, err = h.locate(ctx, id); err != nil {
				return rec, err
			}
		}
		if rec.State.Finished() {
			break
		}
		t := time.NewTimer(pauses.Next())
		select {
		case <-t.C:
		case <-ctx.Done():
			t.Stop()
			return rec, ctx.Err()
		}
	}
	return rec, nil
}

// Forget forgets a job that has ended, for the user it belongs to: what it has printed, and
// that it was.
func (h *Home) Forget(ctx context.Context, id ids.Job, uid uint32) error {
	ctx, cancel := context.WithTimeout(ctx, locateFor+proto.AskTimeout)
	defer cancel()
	rec, err := h.locate(ctx, id)
	switch {
	case err != nil:
		return err
	case uid != 0 && uid != rec.Spec.UID:
		return errs.E(errs.Permission, "", "", "job %d belongs to another user", id)
	case !rec.State.Finished():
		return errs.E(errs.Busy, "", "", "job %d is %v", id, rec.State).WithRemedy("unum kill %d", id)
	}
	if rec.Node != 0 {
		_, err := h.cfg.RPC.Call(ctx, rec.Node, proto.MethodForget, proto.ForgetReq{Job: id}, nil, nil)
		if _, left := h.cfg.Resolve(rec.Node.ExactName()); err != nil && !errs.Has(left, errs.NotFound) { // who left for good has taken it along
			return errs.Wrap(err, "", "")
		}
	}
	if rec.Spec.Detached {
		h.uncopy(ctx, id)
	}
	if err := h.cfg.Registry.Forget(ctx, id); err != nil && !errs.Has(err, errs.NotFound) {
		return err
	}
	return nil
}

// Logs gives what a detached job has written, piece by piece (fd is 1 or 2), to
// the user it belongs to; with follow until the job ends. A piece with fd 0 is a sentence
// about the output. Data is out's until it returns.
func (h *Home) Logs(ctx context.Context, id ids.Job, uid uint32, follow bool, out func(fd int, data []byte) error) error {
	return h.output(ctx, id, uid, follow, &seen{}, out)
}

// seen is how much of a job's output somebody has: of an incarnation so many bytes of
// stdout and of stderr.
type seen struct {
	incarnation ids.Incarnation
	at          [2]int64
	view        logView
}

// reconnectWait is how long a follower keeps asking a node that has reported the job's end. After a partition, that
// report can arrive through the leader before this node has a connection again.
const reconnectWait = 10 * time.Second

// output is Logs for one who has seen some of it, of which it keeps count. Who follows a
// job whose node falls silent has the rest when it answers again, unless the record says
// by then that the job is lost.
func (h *Home) output(ctx context.Context, id ids.Job, uid uint32, follow bool, has *seen, out func(fd int, data []byte) error) error {
	rec, err := h.locateOutput(ctx, id)
	if err != nil {
		return err
	}
	if !rec.Spec.Detached {
		return errs.E(errs.NotFound, "", "", "job %d was not detached: its output went to its caller", id)
	}
	followed := !rec.State.Finished() || has.incarnation != 0 // since before the job's end
	var giveUp time.Time
	for {
		switch {
		case rec.State == jobstate.Waiting:
			err = errs.E(errs.Unavailable, "", "", "job %d is waiting to restart: %s", id, rec.Past)
		case rec.Node == 0:
			err = errs.E(errs.Unavailable, "", "", "%s", rec.Text)
		default:
			if has.incarnation != rec.Runs() {
				if text := h.anew(ctx, &rec, has); text != "" {
					if err := out(0, []byte(text)); err != nil {
						return err
					}
				}
			}
			err = h.logs(ctx, &rec, proto.LogsReq{UID: uid, Follow: follow}, has, out)
		}
		if errs.Has(err, errs.Stale) { // it has moved, and its output with it
			time.Sleep(proto.RetryPause)
			if rec, err = h.locate(ctx, id); err != nil {
				return err
			}
			continue
		}
		away := errs.Has(err, errs.Unavailable) || rec.Spec.Restart && errs.Has(err, errs.NotFound) // it is said to run before it has a directory
		if rec.State.Finished() && giveUp.IsZero() {
			giveUp = time.Now().Add(reconnectWait)
		}
		switch {
		case !follow, !away && (err != nil || !rec.Spec.Restart):
			return h.fromCopy(ctx, rec, uid, has, out, err)
		case away && followed && rec.State != jobstate.Lost && rec.Node != 0 && time.Now().Before(giveUp): // a copy may have gaps
		case away && rec.State.Finished(): // not Unavailable: nobody need ask again
			if err = h.fromCopy(ctx, rec, uid, has, out, err); err == nil || errs.Has(err, errs.Permission) {
				return err
			}
			return errs.E(errs.IO, "", "", "job %d has ended (%v), and the rest of its output is unavailable: %w", id, rec.State, err)
		}
		var more bool
		if rec, more = h.next(ctx, &rec, away); !more {
			return err
		}
	}
}

// anew has somebody read the output of the job's latest run, and returns what he is to be told of that. If it has gone
// on from a checkpoint he keeps what he has of the time before.
func (h *Home) anew(ctx context.Context, rec *jobstate.Job, has *seen) string {
	was := *has
	if *has = (seen{incarnation: rec.Runs(), view: was.view}); rec.Past == "" {
		return ""
	}
	now := h.told(ctx, *rec).Record
	r := now.Local.Resumed
	if r == nil && now.Local.Every > 0 && now.State == jobstate.Killed { // it has not run again
		return now.Text
	}
	if r == nil || r.Number == 0 {
		return fmt.Sprintf("job %d was restarted on node %s, and its earlier output is not shown here: %s", rec.ID, h.nodeName(rec.Node), rec.Past)
	}
	text := fmt.Sprintf("%s, and job %d %s", rec.Past, rec.ID, r)
	if was.incarnation != 0 && was.incarnation == has.incarnation-1 {
		has.at = [2]int64{min(was.at[0], r.Output[0]), min(was.at[1], r.Output[1])}
	}
	if has.at != was.at {
		text += "; some of its output is repeated"
	}
	return text
}

// next waits until a job whose output ended has ended too, or runs again: then it
// returns its new record. If its node is away it does so when it is time to ask there
// again, at the end for the last time.
func (h *Home) next(ctx context.Context, rec *jobstate.Job, away bool) (jobstate.Job, bool) {
	t := time.NewTicker(nextPoll)
	defer t.Stop()
	for pause := away; ; pause = true {
		if pause {
			select {
			case <-t.C:
			case <-ctx.Done():
			}
		}
		now, err := h.cfg.Registry.Get(ctx, rec.ID)
		switch {
		case errs.Has(err, errs.NotFound), ctx.Err() != nil:
			return now, false
		case err == nil && now.State.Finished():
			return now, away
		case err == nil && now.State == jobstate.Running && (away || now.Incarnation > rec.Incarnation):
			return now, true
		}
	}
}

// logs gives the output that is on the node of rec, but for what somebody has.
func (h *Home) logs(ctx context.Context, rec *jobstate.Job, req proto.LogsReq, has *seen, out func(fd int, data []byte) error) error {
	id := rec.ID
	req.Job, req.From, req.Times, req.Tail = id, has.at, has.view.times, has.view.tail
	dctx, cancel := context.WithTimeout(ctx, proto.DialTimeout)
	conn, err := h.cfg.RPC.Dial(dctx, rec.Node, proto.StreamLogs)
	cancel()
	if err != nil {
		return (&errs.Error{Subject: fmt.Sprintf("output of job %d is on node %s", id, h.nodeName(rec.Node)), Class: errs.ClassOf(err), Err: err}).
			WithRemedy("unum nodes; if the node has left the cluster, look in jobs/%d in that machine's data directory", id)
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	t := &proto.Conn{Conn: conn}
	if err := t.Send(req); err != nil {
		return errs.Wrap(err, "", h.nodeName(rec.Node))
	}
	for {
		f, err := wire.ReadFrame(conn, proto.MaxMessage)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			return errs.E(errs.Unavailable, "", "", "node %s became unresponsive", h.nodeName(rec.Node))
		}
		switch f.Type {
		case proto.LogOut, proto.LogErr:
			if len(f.Header) == 0 || wire.Unmarshal(f.Header, &has.view.time) != nil {
				has.view.time = 0
			}
			if err := out(int(f.Type), f.Body); err != nil {
				return err
			}
			has.at[f.Type-proto.LogOut] += int64(len(f.Body))
		case proto.LogGone:
			var m proto.Gap
			if err := wire.Unmarshal(f.Header, &m); err != nil || m.Stream < 0 || m.Stream >= len(has.at) {
				return errs.E(errs.Corrupt, "", "", "node %s sent an invalid output message", h.nodeName(rec.Node))
			}
			if m.Skipped {
				has.at[m.Stream] += m.Bytes
				has.view.tail = nil
				continue
			}
			where, fate := "the beginning", "is no longer kept"
			if has.at[m.Stream] > 0 {
				where = "a part"
			}
			if req.Copy {
				fate = "is not in the copy"
			}
			has.at[m.Stream] += m.Bytes
			if err := out(0, fmt.Appendf(nil, "%s of its %s, %d bytes, %s", where, [2]string{"stdout", "stderr"}[m.Stream], m.Bytes, fate)); err != nil {
				return err
			}
		case proto.LogEnd:
			return nil
		default:
			var bad proto.Refusal
			if err := wire.Unmarshal(f.Header, &bad); err != nil {
				return err
			}
			return errs.E(errs.Class(bad.Class), "", "", "%s", bad.Text)
		}
	}
}

// Why explains the placement of a job, and its moves.
func (h *Home) Why(ctx context.Context, id ids.Job, asJSON bool) (string, error) {
	rec, err := h.locate(ctx, id)
	if err != nil {
		return "", err
	}
	text, err := h.explain(ctx, rec, asJSON)
	if err != nil || !asJSON {
		return text, err
	}
	return AddMigrationsToJSON(text, rec.Migrations)
}

// explain is Why, but its JSON lacks the moves.
func (h *Home) explain(ctx context.Context, rec jobstate.Job, asJSON bool) (string, error) {
	id, again := rec.ID, ""
	if rec.Past != "" && !asJSON {
		again = fmt.Sprintf("job %d is in incarnation %d: %s.\n", id, rec.Incarnation, rec.Past)
		if rec.Moves > 0 {
			again += fmt.Sprintf("Each move also begins an incarnation; unum ps counts only starts, of which there were %d.\n", uint64(rec.Incarnation)-uint64(rec.Moves))
		}
	}
	outage := ""
	if h.cfg.Outages != nil && !asJSON {
		outage = h.cfg.Outages.Explain(id)
	}
	if outage != "" {
		again += outage + ".\n"
	} else if rec.State == jobstate.Running && !asJSON {
		now, err := h.job(ctx, proto.ListReq{Job: id, Moves: true})
		if err == nil && now.Obstacle != "" {
			again += fmt.Sprintf("cannot move %d: %s.\n", id, now.Obstacle)
		} else if now.Tied != "" {
			again += fmt.Sprintf("job %d can move, but may depend on its machine, so it moves only on request: %s.\n", id, now.Tied)
		} else if now.Stays != "" {
			again += fmt.Sprintf("job %d can move, but the balancer leaves it alone: %s.\n", id, now.Stays)
		}
		if last := len(rec.Migrations) - 1; last >= 0 && rec.Migrations[last].Why == rec.WhyMoved() && len(now.Record.Came) > len(rec.Came) &&
			now.Record.Incarnation == rec.Incarnation {
			rec.Migrations = slices.Clone(rec.Migrations)
			rec.Migrations[last].Why = now.Record.WhyMoved() // the cluster state has shortened it
		}
		again += h.explainRisks(ctx, &now)
	}
	if rec.Spec.Detached && rec.Node != 0 && rec.State != jobstate.Lost && !asJSON && outage == "" {
		now := h.told(ctx, rec)
		again += h.saves(&now.Record)
	}
	if len(rec.Migrations) > 0 && !asJSON {
		again += jobstate.DescribeMigrations(fmt.Sprint(id), rec.Migrations)
	} else if rec.Came != "" && !asJSON { // a record from before release 0.5 has only the last move
		again += fmt.Sprintf("job %d has moved to %s; %s.\n", id, h.nodeName(rec.Node), rec.Came)
	}
	spreads := false
	if !asJSON && outage == "" {
		var text string
		text, spreads = h.ExplainSpread(ctx, id, rec.Node)
		again += text
	}
	if rec.Differs != "" && !asJSON {
		again += rec.Differs + ".\n"
	}
	if rec.Declined != "" && !asJSON {
		again += "nodes that were asked first and declined: " + rec.Declined + ".\n"
	}
	switch {
	case len(rec.Receipt) > 0:
		text, err := h.cfg.Explain(rec.Receipt, asJSON)
		return again + text, err
	case rec.Came != "" && asJSON:
		b, err := json.Marshal(map[string]any{"job": id, "chosen": rec.Node.String(), "reason": rec.Came})
		return string(b) + "\n", err
	case rec.Came != "":
		return again, nil
	case rec.State == jobstate.Waiting && asJSON:
		return fmt.Sprintf("{\"job\": %d, \"reason\": \"waits to run again\"}\n", id), nil
	case rec.State == jobstate.Waiting:
		return again + "the job is waiting for a node that can take it.\n", nil
	case rec.Declined != "" && asJSON:
		return fmt.Sprintf("{\"job\": %d, \"chosen\": %q, \"reason\": \"no node seemed to have what it needs\"}\n", id, rec.Node), nil
	case rec.Declined != "":
		return again + fmt.Sprintf("job %d was tried on %s: no node seemed to have what it needs.\n", id, h.nodeName(rec.Node)), nil
	case asJSON:
		return fmt.Sprintf("{\"job\": %d, \"chosen\": %q, \"reason\": \"named by its user\"}\n", id, rec.Node), nil
	case spreads && rec.Node == rec.Home:
		return again + fmt.Sprintf("job %d itself runs on %s, where it was started.\n", id, h.nodeName(rec.Node)), nil
	}
	return again + fmt.Sprintf("job %d was placed on %s because its user named that node.\n", id, h.nodeName(rec.Node)), nil
}
