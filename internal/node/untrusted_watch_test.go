package node

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/server"
)

// TestClientEventsObeyPermissions has a client watch and report by inode number, which no kernel checks.
func TestClientEventsObeyPermissions(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	r := newTrustRig(t, 1)
	closed, public, revoked := r.dir(ids.RootInode, "closed", 0o700, benUID), r.dir(ids.RootInode, "public", 0o755, benUID), r.dir(ids.RootInode, "revoked", 0o755, benUID)
	inner := r.dir(closed, "inner", 0o755, benUID)
	sticky, dead := r.dir(ids.RootInode, "sticky", 0o1777, benUID), r.dir(ids.RootInode, "dead", 0o755, benUID)
	victim := r.file(sticky, "forged", 0o644, nil)
	opened := r.dir(ids.RootInode, "opened", 0o700, benUID)
	c := r.liar()
	q := server.WatchRequest{Caller: c.caller, Stream: 1}
	for _, ino := range []ids.Inode{closed, inner, public, revoked, sticky, dead, r.home} {
		q.Add = append(q.Add, server.Watch{Ino: ino, Age: time.Nanosecond})
	}
	var events []change.Event
	ask := func() {
		var reply server.WatchReply
		q.Seq++
		r.ok(c.call(server.MethodWatch, q, &reply))
		more, err := change.Decode(reply.Events)
		r.ok(cmp.Or(err, r.ctx.Err()))
		events, q.Ack, q.Add = append(events, more...), q.Seq, nil
	}
	await := func(name string) {
		for !slices.ContainsFunc(events, func(e change.Event) bool { return e.Name == name }) {
			ask()
		}
	}
	ask()

	r.ok(r.chmod(r.root, revoked, 0o700))
	var secret []ids.Inode
	for _, dir := range []ids.Inode{closed, inner, revoked} {
		secret = append(secret, r.file(dir, "secret", 0o644, []byte("x")))
	}
	r.file(closed, "secret source", 0o644, nil)
	r.ok(r.root.Rename(r.ctx, closed, "secret source", public, "published"))
	r.ok(cmp.Or(r.root.Remove(r.ctx, inner, "secret"), r.root.Remove(r.ctx, closed, "inner")))
	r.file(opened, "secret", 0o644, nil)
	r.ok(cmp.Or(r.root.Remove(r.ctx, opened, "secret"), r.chmod(r.root, opened, 0o755), r.root.Remove(r.ctx, ids.RootInode, "dead")))
	foreign := r.file(public, "foreign", 0o644, nil)
	await("foreign")
	q.Add = []server.Watch{{Ino: opened, Age: time.Minute}}
	ask()

	r.ok(c.call(server.MethodReport, server.ReportRequest{Caller: c.caller, Now: clock.Now(), Events: change.Encode([]change.Event{
		{Kind: change.Remove, Ino: foreign, Dir: public, Name: "forged", At: clock.Now()},
		{Kind: change.Move, Ino: foreign, Dir: r.home, Name: "forged", ToDir: public, ToName: "forged", At: clock.Now()},
		{Kind: change.Close, Ino: foreign, Dir: r.home, Name: "forged", At: clock.Now()},
		{Kind: change.Move, Ino: foreign, Dir: r.home, Name: "a", ToDir: r.home, ToName: "b", At: clock.Now()},
		{Kind: change.Move, Ino: victim, Dir: r.home, Name: "a", ToDir: sticky, ToName: "forged", At: clock.Now()},
		{Kind: change.Close, Ino: 1 << 30, Dir: sticky, Name: "forged", At: clock.Now()},
		{Kind: change.Create, Ino: 1 << 30, Dir: dead, Name: "forged", At: clock.Now()},
		{Kind: change.Create, Ino: 1 << 30, Dir: r.home, Name: "own", At: clock.Now()},
	})}, nil))
	await("own")
	if !slices.ContainsFunc(events, func(e change.Event) bool { return e.ToName == "published" }) {
		t.Errorf("the permitted half of a rename is missing from %+v", events)
	}
	for _, e := range events {
		if strings.HasPrefix(e.Name, "secret") || e.Name == "forged" && e.Ino != victim || e.ToName == "forged" || slices.Contains(secret, e.Ino) || e.Dir == closed || e.Kind == change.Move && e.Ino == foreign {
			t.Errorf("the client gets %+v", e)
		}
	}

	var listed server.SurveyReply
	r.ok(c.call(server.MethodSurvey, server.SurveyRequest{Caller: c.caller, Inos: []ids.Inode{closed, secret[0], public}}, &listed))
	if f := listed.Found; len(f) != 3 || !f[0].Denied || f[0].Entries != nil || !f[1].Denied || f[1].Self.Ino != 0 || len(f[2].Entries) != 2 {
		t.Errorf("the client lists %+v", f)
	}
}

// A report follows its flush, so a file may have moved on since its events.
func TestClientEventsOfAMovedFile(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	r := newTrustRig(t, 1)
	hidden := r.file(r.dir(ids.RootInode, "closed", 0o700, benUID), "hidden", 0o666, nil)
	moved, readOnly := r.file(r.home, "moved", 0o666, nil), r.file(r.home, "read-only", 0o644, nil)
	r.ok(cmp.Or(r.chmod(r.root, hidden, 0o666), r.chmod(r.root, moved, 0o666)))
	c := r.liar()
	q := server.WatchRequest{Caller: c.caller, Stream: 1, Add: []server.Watch{{Ino: r.home, Age: time.Nanosecond}}}
	var names []string
	gap := false
	ask := func() {
		var reply server.WatchReply
		q.Seq++
		r.ok(c.call(server.MethodWatch, q, &reply))
		events, err := change.Decode(reply.Events)
		r.ok(cmp.Or(err, r.ctx.Err()))
		for _, e := range events {
			names = append(names, e.Name, e.ToName)
		}
		q.Ack, q.Add, gap = q.Seq, nil, gap || reply.Gap
	}
	await := func(name string) {
		for !slices.Contains(names, name) {
			ask()
		}
	}
	ask()
	r.file(r.home, "flushed", 0o644, nil)
	await("flushed")
	gap = false
	r.ok(c.call(server.MethodSurvey, server.SurveyRequest{Caller: c.caller, Inos: []ids.Inode{moved, readOnly}}, &server.SurveyReply{}))
	r.ok(r.root.Rename(r.ctx, r.home, "moved", r.home, "new"))
	r.ok(r.root.Sync(r.ctx, r.home))

	r.ok(c.call(server.MethodReport, server.ReportRequest{Caller: c.caller, Now: clock.Now(), Events: change.Encode([]change.Event{
		{Kind: change.Close, Ino: moved, Dir: r.home, Name: "earlier", At: clock.Now()},
		{Kind: change.Close, Ino: readOnly, Dir: r.home, Name: "forged", At: clock.Now()},
		{Kind: change.Close, Ino: hidden, Dir: r.home, Name: "forged", At: clock.Now()},
		{Kind: change.Create, Ino: 1 << 30, Dir: r.home, Name: "last", At: clock.Now()},
	})}, nil))
	if await("last"); !slices.Contains(names, "earlier") || slices.Contains(names, "forged") {
		t.Errorf("the watcher hears of %q", names)
	}
	for !gap { // the dropped events may have been permitted when they occurred
		ask()
	}
}
