package home

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

// checkSpread refuses spread programs, children and pipes that no node could provide.
func checkSpread(a *jobapi.Ask) error {
	switch p := &a.Program; {
	case len(p.Spread) > jobapi.MaxSpread:
		return errs.E(errs.TooLarge, "", "", "--spread has %d programs; the limit is %d", len(p.Spread), jobapi.MaxSpread)
	case slices.ContainsFunc(p.Spread, func(name string) bool {
		return name == "" || len(name) > proto.MaxName || strings.Contains(name, "\x00")
	}):
		return errs.E(errs.Invalid, "", "", "--spread wants the names of programs, separated by commas")
	case len(p.Spread) > 0 && a.Every != 0:
		return errs.E(errs.Invalid, "", "", "--spread cannot be combined with --checkpoint-every, because a checkpoint cannot hold the children on other nodes")
	case p.Child != nil && (a.Detach || len(p.Spread) > 0 || a.Root != jobapi.RootHome), len(p.Pipes) > 0 && a.Detach,
		len(p.Pipes) > jobapi.MaxPipes, slices.ContainsFunc(p.Pipes, func(f jobapi.Forwarded) bool { return !f.Valid() }):
		return errs.E(errs.Invalid, "", "", "the request for a child or for pipes is malformed")
	}
	return nil
}

// parentOf returns the job in which a command was started, 0 if in none. A child on another node has its parent's
// variables, and a stand-in may have none.
func (h *Home) parentOf(a *jobapi.Ask, caller int) ids.Job {
	named, child := parent(a.Program.Env), a.Program.Child != nil
	if named == 0 && !child {
		return 0
	}
	if rec, _ := h.cfg.Here.Enclosing(caller); rec != nil && (child || rec.Local.Child) {
		return rec.ID
	}
	return named
}

// keepSpreaderHere runs a command with spread programs on this node, unless its user wants it elsewhere. Its children
// then see the files that it would see without Unum.
func (r *run) keepSpreaderHere() {
	a := r.ask
	elsewhere := a.On != "" || r.l.Client != 0 || a.Restart || len(a.NotOn)+len(a.Labels) > 0 || a.Memory > 0
	if len(a.Program.Spread) > 0 && !elsewhere && r.h.cfg.Here.RootOf(r.l.Parent, r.l.UID) == nil {
		a.On, r.l.Pinned, a.Like = r.h.cfg.Self.ExactName(), true, nil
	}
}

// stay counts a child that no node has started, and tells its stand-in to run it.
func (r *run) stay(reason jobstate.StayReason, example string) jobapi.Event {
	r.awaits = ""
	r.h.cfg.Here.CountChild(r.l.Parent, jobstate.SpreadCount{Program: r.l.Program.Child.Program, Node: r.h.cfg.Self, Reason: reason, Example: example})
	return jobapi.Event{Ended: true, Code: jobapi.CodeFailed, Stays: true}
}

// runChild starts an invocation of a spread program or reattaches to it, and returns its end. One node is asked: the
// job's own is the second choice.
func (r *run) runChild(ctx context.Context, peer socket.Cred) jobapi.Event {
	h, req := r.h, proto.PartRequest{Job: r.l.Job, Parent: r.l.Parent, UID: r.l.UID, Caller: peer.PID}
	if at := r.ask.Again; at != nil {
		for pause := RetryPauses(); ; { // a restarted daemon may not have adopted the job yet
			if _, err := h.cfg.Here.Enclosing(peer.PID); err == nil || !pause.Wait(ctx) {
				break
			}
		}
		r.l.Parent = h.parentOf(r.ask, peer.PID)
		req.Parent, req.Node = r.l.Parent, ids.Node(at.Node)
		if place, stay := h.cfg.Here.PlaceChild(req, nil); stay == 0 {
			defer r.join(ctx, place.Part)()
		}
		return r.attempt(ctx)
	}
	var refusal error
	place, stay := h.cfg.Here.PlaceChild(req, func(d jobstate.Demand) (node ids.Node) {
		d.UID, d.Argv, d.Cwd = r.l.UID, r.l.Program.Argv, r.l.Program.Cwd
		node, r.l.Receipt, refusal = h.cfg.Place(ctx, d)
		return node
	})
	if refusal != nil {
		return r.stay(stay, errs.Line(refusal))
	} else if stay != 0 {
		return r.stay(stay, "")
	}
	defer r.join(ctx, place.Part)()
	r.l.Limits, r.l.Allocation = place.Limits, place.Allocation
	admission := Admission{Job: r.l.Job, UID: r.l.UID, MilliCPUs: cmp.Or(place.Limits.MilliCPUs, 1000), Memory: place.Limits.Memory, Parent: place.Allocation, Node: place.Node}
	return r.admit(ctx, admission, func(err error) jobapi.Event { return r.stay(jobstate.StayRefused, errs.Line(err)) }, func() jobapi.Event {
		ev, err := r.on(ctx, place.Node)
		if err != nil {
			return r.stay(jobstate.StayRefused, fmt.Sprintf("%v: %s", place.Node, errs.Line(err)))
		}
		return ev
	})
}

// countStart counts a child that has started on another node.
func (r *run) countStart() {
	if child := r.l.Program.Child; child != nil && r.ask.Again == nil {
		r.h.cfg.Here.CountChild(r.l.Parent, jobstate.SpreadCount{Program: child.Program, Node: r.node})
	}
}

// serveStayed handles jobapi.VerbStayed.
func (h *Home) serveStayed(_ context.Context, c *socket.Conn, req []byte) error {
	var s jobapi.Stayed
	if err := wire.Unmarshal(req, &s); err != nil {
		return err
	}
	rec, err := h.cfg.Here.Enclosing(c.Peer.PID)
	if rec != nil && rec.Local.Spreads && s.Reason != 0 {
		h.cfg.Here.CountChild(rec.ID, jobstate.SpreadCount{Program: s.Program, Node: h.cfg.Self, Reason: s.Reason, Example: s.Example})
	}
	return err
}

// ExplainSpread says in whole sentences where a job's children have run, and why. Only the job's node knows that. The text
// is empty for a job that neither spreads programs nor is a child, and if that node is down or has forgotten the job.
func (h *Home) ExplainSpread(ctx context.Context, id ids.Job, node ids.Node) (text string, spreads bool) {
	if !slices.Contains(h.cfg.Members(), node) {
		return "", false
	}
	now := h.told(ctx, jobstate.Job{ID: id, Node: node})
	return describeSpread(&now.Record), now.Record.Local.Spreads
}

func describeSpread(r *jobstate.Job) string {
	if r.Local.Child {
		return fmt.Sprintf("job %d is a child of job %d, which accounts for its CPU time.\n", r.ID, r.Local.Parent)
	} else if !r.Local.Spreads {
		return ""
	} else if len(r.Local.Spread) == 0 {
		return fmt.Sprintf("job %d has not executed any of the programs that it spreads.\n", r.ID)
	}
	counts := slices.SortedFunc(slices.Values(r.Local.Spread), func(a, b jobstate.SpreadCount) int {
		return cmp.Or(cmp.Compare(a.Program, b.Program), cmp.Compare(a.Reason, b.Reason), cmp.Compare(a.Node, b.Node))
	})
	var b strings.Builder
	fmt.Fprintf(&b, "job %d has spread its programs as follows:\n", r.ID)
	for _, c := range counts {
		line := fmt.Sprintf("%6d %s on %v", c.Count, c.Program, c.Node)
		if c.Reason != 0 {
			line += ", because " + c.Reason.String()
		}
		if c.Example != "" {
			line += " (" + c.Example + ")"
		}
		b.WriteString(printable.String(line) + "\n")
	}
	return b.String()
}

// servePipe handles jobapi.VerbPipe. The connection outlives the request, and ends with either side.
func (h *Home) servePipe(ctx context.Context, c *socket.Conn, req []byte) error {
	var q jobapi.PipeRequest
	if err := wire.Unmarshal(req, &q); err != nil {
		return err
	}
	who := proto.Launch{UID: c.Peer.UID, GID: c.Peer.GID, Groups: c.Peer.Groups}
	if err := h.vouch(ctx, &who); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, proto.DialTimeout)
	defer cancel()
	node, err := h.cfg.RPC.Dial(ctx, ids.Node(q.Node), proto.StreamPipe)
	if err != nil {
		return err
	}
	caller, theirs, err := socketPair()
	if err != nil {
		node.Close()
		return err
	}
	defer theirs.Close()
	if err = (&proto.Conn{Conn: node}).Send(proto.PipeHello{Job: ids.Job(q.Job), UID: who.UID, Index: q.Index}); err == nil {
		err = c.Send(nil, theirs)
	}
	node.SetWriteDeadline(time.Time{})
	go splice(caller, node) // after an error, it finds the caller's end closed
	return err
}

func socketPair() (mine net.Conn, theirs *os.File, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}
	f, theirs := os.NewFile(uintptr(pair[0]), "pipe"), os.NewFile(uintptr(pair[1]), "pipe")
	defer f.Close()
	if mine, err = net.FileConn(f); err != nil {
		theirs.Close()
	}
	return mine, theirs, err
}

// splice copies in both directions until one side has ended. The node's last words reach the caller even if the caller's
// can no longer be delivered.
func splice(caller, node net.Conn) {
	go func() {
		if _, err := io.Copy(node, caller); err == nil {
			node.Close()
		}
	}()
	io.Copy(caller, node) // the two ends notice what is missing
	caller.Close()
	node.Close()
}
