package agent

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// followTick is how often the output of a job is looked at for those who follow it. The
// kernel would tell, but not so many as there may be: it has 128 instances of inotify for
// all that root runs.
const followTick = 100 * time.Millisecond

// peerServer answers the requests of homes, on any node, for the manager's jobs.
type peerServer struct{ m *Manager }

func (s peerServer) register(rpc proto.RPC) {
	rpc.HandleStream(proto.StreamJob, s.serveJob)
	rpc.HandleStream(proto.StreamIO, s.serveIO)
	rpc.HandleStream(proto.StreamPipe, s.servePipe)
	rpc.HandleStream(proto.StreamLogs, s.serveLogs)
	rpc.Handle(proto.MethodList, s.handleList)
	rpc.Handle(proto.MethodKill, s.handleKill)
	rpc.Handle(proto.MethodSignal, s.handleSignal)
	rpc.Handle(proto.MethodProcesses, s.handleProcesses)
	rpc.Handle(proto.MethodGather, s.handleGather)
	rpc.Handle(proto.MethodWait, s.handleWait)
	rpc.Handle(proto.MethodPresent, s.handlePresent)
	rpc.Handle(proto.MethodOver, s.handleOver)
	rpc.Handle(proto.MethodForget, s.handleForget)
	rpc.Handle(proto.MethodFits, s.handleFits)
	rpc.Handle(migrate.MethodTell, s.handleTell)
}

// serveJob starts a job for the home at the other end, or continues with one whose control stream broke.
func (s peerServer) serveJob(ctx context.Context, from ids.Node, conn net.Conn) {
	defer conn.Close()
	t := &proto.Conn{Conn: conn}
	conn.SetReadDeadline(time.Now().Add(proto.HelloTimeout))
	var first proto.ToNode
	if err := t.Recv(&first); err != nil || first.Launch == nil && first.Again == nil {
		return
	}
	conn.SetReadDeadline(time.Time{})
	var err error
	if first.Again != nil {
		err = s.serveAgain(ctx, from, t, first.Again)
	} else {
		err = s.serveLaunch(ctx, from, t, *first.Launch)
	}
	if err != nil {
		t.Send(proto.ToHome{Refused: proto.Refuse(err)})
	}
}

func (s peerServer) serveAgain(ctx context.Context, from ids.Node, t *proto.Conn, req *proto.Reattach) error {
	a, err := s.m.attached(from, req.Job, req.Incarnation)
	switch _, r, _ := s.m.find(req.Job); {
	case errs.Has(err, errs.Stale):
		t.Send(proto.ToHome{End: &proto.Ending{Moved: &proto.Location{Node: r.Node, Incarnation: r.Incarnation}}})
	case err != nil:
		return err
	case req.UID != 0 && req.UID != a.j.record().Spec.UID:
		return errs.E(errs.Permission, "", "", "job %d belongs to another user", req.Job)
	default:
		a.serve(ctx, t)
	}
	return nil
}

func (s peerServer) serveLaunch(ctx context.Context, from ids.Node, t *proto.Conn, l proto.Launch) error {
	if len(l.Program.Argv) == 0 {
		return errs.E(errs.Invalid, "", "", "no command")
	}
	if err := cmp.Or(s.m.refuseIfDrained(&l), s.m.checkDriver(l.Driver)); err != nil {
		return err
	}
	if err := s.m.become(&l, from); err != nil {
		return err
	}
	l.Limits.Urgent = false // a restored checkpoint does not inherit the queue's promise
	allocation, err := s.m.enterAllocation(&l)
	if err != nil {
		return err
	}
	j := s.m.newJob(l, from)
	if j.session.allocation = allocation; j.borrowing.mustYield() {
		return s.m.errReclaimed()
	}
	j.lease.set(j.lease.first(j.from))
	if s.m.cfg.Accept != nil && !l.Pinned {
		if err := s.m.cfg.Accept(jobstate.Demand{UID: l.UID, Argv: l.Program.Argv, Cwd: l.Program.Cwd, Memory: l.Memory}); err != nil {
			return err
		}
	}
	base, leave, err := s.m.enter(j)
	if err == nil {
		j.supervisor.launch(ctx, base, t, leave)
	}
	return err
}

// serveIO carries an input or output stream of a job.
func (s peerServer) serveIO(ctx context.Context, from ids.Node, conn net.Conn) {
	defer conn.Close()
	t := &proto.Conn{Conn: conn}
	conn.SetReadDeadline(time.Now().Add(proto.HelloTimeout))
	var hello proto.IOHello
	if err := t.Recv(&hello); err != nil || hello.Stream >= ringbuf.Streams {
		return
	}
	conn.SetReadDeadline(time.Time{})
	if a, err := s.m.attached(from, hello.Job, hello.Incarnation); err == nil {
		a.flow(ctx, hello.Stream, hello.Since, conn)
	}
}

// obstacles says of jobs whether they can move.
func (s peerServer) obstacles(ctx context.Context, js []proto.JobInfo, walk bool) {
	ctx, cancel := context.WithTimeout(ctx, proto.ObstacleTime)
	defer cancel()
	for i := range js {
		info := &js[i]
		if j, _, _ := s.m.find(info.Record.ID); j != nil && info.Record.State == jobstate.Running && ctx.Err() == nil {
			why, holds := s.m.moves.Obstacle(movable{j}, walk)
			tied := holds.Tied
			if len(js) == 1 { // for unum why
				why, tied, holds = j.explainAutomaticMoves(why, holds)
			}
			if len(js) == 1 { // a list must stay small
				info.Risks, info.Stays = &holds.Risks, s.m.moveSettings().WhyNotBalance(j.orders.mobility())
			}
			info.Movable, info.Obstacle, info.Tied = why == "", why[:min(len(why), proto.MaxReason)], tied[:min(len(tied), proto.MaxReason)]
		}
	}
}

// handleList answers with the jobs that run here, or with one, also if it has ended. An
// answer is small, whatever their command lines are: no user can have it refused.
func (s peerServer) handleList(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
	var r proto.ListReq
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	var js []proto.JobInfo
	if r.Job == 0 {
		js = s.m.Jobs()
		for i := range js {
			js[i].Record.Receipt, js[i].Record.Local.Spread = nil, nil
		}
	} else if j, ended, known := s.m.find(r.Job); j != nil && j.here() {
		js = append(js, j.info())
	} else if known && ended.Node == s.m.cfg.Self {
		js = append(js, proto.JobInfo{Record: ended, CPU: ended.CPU})
	}
	if r.Moves {
		s.obstacles(ctx, js, r.Job != 0)
	}
	for i := range js {
		r, most := &js[i].Record, proto.ListArgv/len(js)
		r.Spec.Argv = jobstate.CutArgv(r.Spec.Argv, most)
		r.Spec.Cwd, r.Spec.Name, r.Differs, r.Declined = r.Spec.Cwd[:min(len(r.Spec.Cwd), most)], r.Spec.Name[:min(len(r.Spec.Name), most)], r.Differs[:min(len(r.Differs), most)], r.Declined[:min(len(r.Declined), most)]
		r.Came = r.Came[:min(len(r.Came), most)]
	}
	return proto.ListResp{Jobs: js}, nil, nil
}

// handleTell receives a signal that reached a job's previous node.
func (s peerServer) handleTell(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
	var r migrate.TellRequest
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	j, err := s.m.running(r.Job, 0)
	if t := (jobapi.Tell{Signal: r.Tell.Signal, Window: r.Tell.Window, Front: r.Tell.Front, Turn: r.Tell.Turn}); err == nil && (t.Signal != 0 || t.Window != nil || t.Front) {
		j.tell(t)
	}
	return nil, nil, err
}

// handleKill signals a job for its owner or root. The home vouches for the uid.
func (s peerServer) handleKill(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
	var r proto.KillReq
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	j, err := s.m.running(r.Job, r.UID)
	if err != nil {
		return nil, nil, err
	}
	if r.Signal < 0 || r.Signal > 64 {
		return nil, nil, errs.E(errs.Invalid, "", "", "invalid signal %d", r.Signal)
	}
	if r.Signal == 0 {
		return nil, nil, nil
	}
	if proto.IsLethal(r.Signal) {
		j.checkpoints.markSignalled()
	}
	if r.Signal != int(syscall.SIGKILL) { // the program of an interactive job only holds the allocation
		if j = j.session.worker(); j == nil {
			return nil, nil, errNoSession(r.Job)
		}
	}
	return nil, nil, j.signal(r.Signal)
}

// handleWait answers when the job has ended, or after proto.WaitPoll.
func (s peerServer) handleWait(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
	var r proto.WaitReq
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	j, ended, known := s.m.find(r.Job)
	if j == nil {
		return proto.WaitResp{Known: known, Record: ended}, nil, nil
	}
	t := time.NewTimer(proto.WaitPoll)
	defer t.Stop()
	select {
	case <-j.over:
	case <-t.C:
	case <-ctx.Done():
	}
	return proto.WaitResp{Known: true, Record: j.record()}, nil, nil
}

// handleFits answers whether this node can start a job that is to run again.
func (s peerServer) handleFits(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
	var r proto.FitsReq
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	s.m.mu.Lock()
	ready := s.m.base != nil
	s.m.mu.Unlock()
	if !ready || len(r.Launch.Program.Argv) == 0 {
		return nil, nil, errs.E(errs.Unavailable, "", "", "node %v is not ready for jobs", s.m.cfg.Self)
	}
	if s.m.reclaimed.Load() && (r.Home != s.m.cfg.Self || r.Launch.Guest) {
		return nil, nil, s.m.errReclaimed()
	}
	if e := s.m.fits(r.Launch, r.Home); e != nil {
		return nil, nil, errs.E(errs.Busy, "", "", "%s", e.Text)
	}
	return nil, nil, nil
}

// handleForget forgets a job that has ended here.
func (s peerServer) handleForget(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
	var r proto.ForgetReq
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	s.m.mu.Lock()
	ready, j := s.m.base != nil, s.m.jobs[r.Job]
	s.m.mu.Unlock()
	if !ready { // it may have jobs that it does not know of yet
		return nil, nil, errs.E(errs.Unavailable, "", "", "node %v is not ready for jobs", s.m.cfg.Self)
	}
	if j != nil && closed(j.over) { // what is known of it is being written down
		select {
		case <-j.left:
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		}
	}
	s.m.mu.Lock()
	runs := s.m.jobs[r.Job] != nil
	if !runs {
		delete(s.m.ended, r.Job)
		for i := range s.m.last {
			s.m.last[i] = slices.DeleteFunc(s.m.last[i], func(id ids.Job) bool { return id == r.Job })
		}
	}
	s.m.mu.Unlock()
	if runs { // it may have been given up for lost
		return nil, nil, errs.E(errs.Busy, "", "", "job %d runs on node %v", r.Job, s.m.cfg.Self).WithRemedy("unum kill %d", r.Job)
	}
	return nil, nil, errs.Wrap(os.RemoveAll(s.m.jobDir(r.Job)), "forget", fmt.Sprintf("job %d", r.Job))
}

// serveLogs sends what a detached job has written, and what it goes on writing.
func (s peerServer) serveLogs(ctx context.Context, from ids.Node, conn net.Conn) {
	defer conn.Close()
	t := &proto.Conn{Conn: conn}
	conn.SetReadDeadline(time.Now().Add(proto.HelloTimeout))
	var r proto.LogsReq
	if err := t.Recv(&r); err != nil {
		return
	}
	conn.SetReadDeadline(time.Time{})
	err := s.logs(ctx, conn, r)
	if _, moved := s.m.running(r.Job, 0); errs.Has(moved, errs.Stale) && !r.Copy { // the rest is there
		err = moved
	}
	if err != nil {
		wire.WriteFrame(conn, proto.LogBad, wire.MustMarshal(proto.Refuse(err)), nil)
		return
	}
	wire.WriteFrame(conn, proto.LogEnd, nil, nil)
}

func (s peerServer) logs(ctx context.Context, conn net.Conn, r proto.LogsReq) error {
	// The one who follows says nothing more: an end of his direction is his
	// going away.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		var b [1]byte
		conn.Read(b[:])
		cancel()
	}()
	dir := s.m.jobDir(r.Job)
	if r.Copy {
		dir = s.m.copies.Dir(r.Job)
	} else if _, err := s.m.running(r.Job, 0); errs.Has(err, errs.Stale) {
		return err
	}
	mt, err := jobdir.Read(dir)
	if err != nil {
		if j, ended, known := s.m.find(r.Job); j == nil && ended.Spec.Detached {
			return errs.E(errs.NotFound, "", "", "the output of job %d is no longer kept", r.Job)
		} else if known || j != nil {
			return errs.E(errs.NotFound, "", "", "job %d was not detached: its output went to its caller", r.Job)
		}
		return errs.E(errs.NotFound, "", "", "node %v has no output of job %d", s.m.cfg.Self, r.Job)
	}
	if r.UID != 0 && r.UID != mt.Record.Spec.UID {
		return errs.E(errs.Permission, "", "", "job %d belongs to another user", r.Job)
	}
	if err := skipToTail(conn, dir, &r); err != nil {
		return errs.Wrap(err, "", "")
	}
	output := logs.NewOutput(dir, r.From, r.Times)
	defer output.Close()
	t := time.NewTicker(followTick)
	defer t.Stop()
	for {
		var over <-chan struct{}
		j, _, known := s.m.find(r.Job)
		ended := known
		if j != nil {
			over, ended = j.over, closed(j.over)
		}
		if err := output.Copy(func(c logs.Chunk) error { return sendChunk(conn, c) }); err != nil {
			return errs.Wrap(err, "", "")
		}
		if ended || !r.Follow {
			return nil
		}
		if !known || ctx.Err() != nil { // the job goes on, and the next daemon takes it over
			return errs.E(errs.Unavailable, "", "", "the daemon of node %v is stopping or has just started", s.m.cfg.Self)
		}
		select {
		case <-t.C:
		case <-over:
		case <-ctx.Done():
		}
	}
}

// skipToTail advances r.From as r.Tail says, and tells the reader.
func skipToTail(conn net.Conn, dir string, r *proto.LogsReq) error {
	if r.Tail == nil {
		return nil
	}
	for i, name := range logs.Streams {
		from, err := logs.Tail(dir, name, *r.Tail)
		if err != nil {
			return err
		}
		gap := proto.Gap{Stream: i, Bytes: max(from-r.From[i], 0), Skipped: true}
		if err := wire.WriteFrame(conn, proto.LogGone, wire.MustMarshal(gap), nil); err != nil {
			return err
		}
		r.From[i] += gap.Bytes
	}
	return nil
}

func sendChunk(conn net.Conn, c logs.Chunk) error {
	if c.Gone > 0 {
		if err := wire.WriteFrame(conn, proto.LogGone, wire.MustMarshal(proto.Gap{Stream: c.Stream, Bytes: c.Gone}), nil); err != nil || len(c.Data) == 0 {
			return err
		}
	}
	var header []byte
	if c.Time != 0 {
		header = wire.MustMarshal(c.Time)
	}
	return wire.WriteFrame(conn, byte(proto.LogOut+c.Stream), header, c.Data)
}

// awaitClose waits, not for ever, until the peer has read and closed.
func awaitClose(conn net.Conn) {
	conn.SetReadDeadline(time.Now().Add(proto.SendTimeout))
	io.Copy(io.Discard, conn)
}

// handlePresent succeeds if this node's restartable jobs may run.
func (s peerServer) handlePresent(context.Context, ids.Node, []byte, []byte) (any, []byte, error) {
	_, err := s.m.cfg.liveSession()
	return nil, nil, err
}
