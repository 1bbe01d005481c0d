package node

import (
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/sitefs"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

// fields is a handwritten message, by CBOR key.
type fields = map[int]any

// testSite is another cluster, whose requests the test writes by hand.
type testSite struct {
	*trustRig
	node *Node
	link ids.Link // to the rig's cluster
}

// mapAccounts runs the ID map, for which submissions wait.
func mapAccounts(t *testing.T, n *Node) {
	var wg sync.WaitGroup
	wg.Go(func() { n.fs.people.Run(t.Context()) })
	t.Cleanup(wg.Wait)
}

// newSite links a site that may use and mirror volume v. Its user guest acts as ana, and each side takes two jobs of the other.
func (r *trustRig) newSite(name string) *testSite {
	n, _ := founded(r.T)
	awaitCapacity(r.T, n)
	awaitCapacity(r.T, r.stores[0])
	ctx, ours, theirs := asRoot(r.ctx, n), r.stores[0].store.links, n.store.links
	ok := func(_ any, err error) { r.Helper(); r.ok(err) }
	invite, err := ours.Invite(ctx, &api.InviteSiteRequest{Name: name})
	r.ok(err)
	ok(theirs.Link(ctx, &api.LinkSiteRequest{Name: "a", Token: invite.Token}))
	ok(n.state.Do(ctx, state.Command{Who: principal.Principal{Node: n.id}, PutUser: &state.User{Name: "guest", UID: 2000, GID: 2000}}))
	ok(theirs.Grant(ctx, &api.GrantSiteRequest{Name: "a", Users: map[string]string{"ana": "guest"}, Jobs: new(uint32(2))}))
	for _, mirror := range []bool{false, true} {
		ok(ours.Grant(ctx, &api.GrantSiteRequest{Name: name, Volumes: []string{"v"}, Mirror: mirror, Users: map[string]string{"guest": "ana"}, Jobs: new(uint32(2))}))
	}
	links, err := theirs.Links()
	r.ok(err)
	s := &testSite{r, n, links[0].ID()}
	testenv.Await(r.T, "the link is up", func() bool { return s.call(sitefs.MethodVolumes, "guest", new(sitefs.Offer)) == nil })
	return s
}

func (s *testSite) call(method string, request, reply any) error {
	return s.node.store.links.Call(s.ctx, s.link, method, request, reply)
}

func (s *testSite) fails(method string, request any, why string) {
	s.Helper()
	if err := s.call(method, request, new(any)); err == nil || !strings.Contains(err.Error(), why) {
		s.Errorf("%s %v: got %v, want %q", method, request, err, why)
	}
}

// submit queues a job of ana in volume v, as a laptop does.
func (r *trustRig) submit(req *api.SubmitRequest) ids.Job {
	req.Argv, req.Cwd = [][]byte{[]byte("/bin/true")}, []byte("/unum/v")
	reply, err := r.stores[0].job.queue.Submit(api.WithPeer(r.ctx, socket.Cred{UID: anaUID, GID: anaUID, Client: r.stores[0].id}), req)
	r.ok(err)
	return ids.Job(reply.Job)
}

func TestLyingSiteReachesOnlyItsVolumes(t *testing.T) {
	r := newTrustRig(t, 1)
	granted, private := r.volume("v"), r.volume("private")
	s := r.newSite("b")
	r.admin(state.Command{PutUser: &state.User{Name: "ben", UID: benUID, GID: benUID}})
	request := func(user string, uid uint32, claimed, wanted ids.Volume) sitefs.Call {
		return sitefs.Call{Client: 1, Limit: time.Minute, User: user, UID: uid, Volume: claimed, Envelope: wire.MustMarshal(fields{}),
			Body: wire.MustMarshal(server.OpenRequest{Caller: server.Caller{Group: wanted.Group()}, Nonce: rand.Uint64()})}
	}
	opens := func(c sitefs.Call) bool {
		var reply sitefs.Reply
		r.ok(s.call(server.MethodOpen, c, &reply))
		return !reply.Revoked && reply.Decode(new(server.OpenReply)) == nil
	}
	honest := request("guest", anaUID, granted, granted)
	testenv.Await(t, "a mapped user opens a session", func() bool { return opens(honest) })
	for lie, c := range map[string]sitefs.Call{
		"root":                        request("root", 0, granted, granted),
		"an unmapped user":            request("ana", anaUID, granted, granted),
		"root's UID":                  request("guest", 0, granted, granted),
		"another UID":                 request("guest", benUID, granted, granted),
		"another volume":              request("guest", anaUID, private, private),
		"another volume in the body":  request("guest", anaUID, granted, private),
		"the root volume in the body": request("guest", anaUID, granted, 0),
	} {
		if opens(c) {
			t.Errorf("%s opens a session", lie)
		}
	}

	r.ok(s.call("mirror.owners", "v", new(any)))
	for _, name := range []string{"private", "root", "absent"} {
		s.fails("mirror.owners", name, "not granted")
		s.fails("mirror.pull", fields{1: name}, "not granted")
	}

	_, err := r.stores[0].store.links.Remove(asRoot(r.ctx, nil), &api.RemoveSiteRequest{Name: "b"})
	r.ok(err)
	if s.call(server.MethodOpen, honest, new(any)) == nil {
		t.Error("a removed site gets an answer")
	}
}

func TestLyingSiteFloodsWithMounts(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	r := newTrustRig(t, 1)
	c := sitefs.Call{Limit: time.Minute, User: "guest", UID: anaUID, Volume: r.volume("v")}
	s, other := r.newSite("b"), r.newSite("c")
	for c.Client = 1; c.Client <= 2048; c.Client++ {
		r.ok(s.call(server.MethodOpen, c, new(any)))
	}
	s.fails(server.MethodOpen, c, "2048 mounts")
	r.ok(other.call(server.MethodOpen, c, new(any)))
}

func TestLyingSiteControlsOnlyItsJobs(t *testing.T) {
	r := newTrustRig(t, 1)
	r.volume("v")
	s, other := r.newSite("b"), r.newSite("c")
	mapAccounts(t, r.stores[0])
	job := func(user string, id ids.Job) fields {
		return fields{1: proto.Visit{Job: id, User: user, Binds: []jobapi.Bind{{From: "v", At: "/unum/v"}}}, 3: [][]byte{[]byte("/bin/true")}, 5: []byte("/unum/v")}
	}
	prepare := func(s *testSite, id ids.Job) (ids.Job, any) {
		var reply fields
		r.ok(s.call("flock.prepare", job("guest", id), &reply))
		copied, _ := reply[1].(uint64)
		return ids.Job(copied), reply[2]
	}
	for _, user := range []string{"root", "ana", ""} {
		s.fails("flock.prepare", job(user, 1), "has no account")
	}
	own, _ := prepare(s, 1)
	for i, want := range []any{nil, "it takes only 2 jobs at once"} {
		if _, refusal := prepare(s, ids.Job(2+i)); refusal != want {
			t.Errorf("job %d: got %v, want %v", 2+i, refusal, want)
		}
	}

	foreign, _ := prepare(other, 1)
	for _, id := range []ids.Job{own, foreign, r.submit(&api.SubmitRequest{Held: true})} { // all run as ana
		if id != own {
			s.fails("flock.signal", fields{1: id, 2: 9}, "no longer known")
			s.fails("flock.logs", fields{1: id}, "no longer known")
		}
		r.ok(s.call("flock.poll", []fields{{1: 1, 2: id, 3: true}}, new(any)))
		if sub, err := r.stores[0].state.View().Submission(id); err != nil || sub.Finished() != (id == own) {
			t.Errorf("job %d after an order to stop: %+v, %v", id, sub, err)
		}
	}
}

func TestLyingSiteProbesNames(t *testing.T) {
	r := newTrustRig(t, 1)
	r.volume("v")
	s, other := r.newSite("b"), r.newSite("c")
	mapAccounts(t, r.stores[0])
	mapAccounts(t, s.node)
	r.submit(&api.SubmitRequest{Exclusive: true})
	id := r.submit(&api.SubmitRequest{Sites: []string{"b"}})
	var task queuestate.Active
	testenv.Await(t, "the job leaves", func() bool {
		task, _ = r.stores[0].state.View().Task(id)
		return task.Away != nil && task.Away.Job != 0
	})
	query := func(copied ids.Job, path string) fields { return fields{1: id, 2: copied, 3: []byte(path)} }
	other.fails("flock.absent", query(task.Away.Job, "/unum/none"), errs.NotFound.Err().Error())
	s.fails("flock.absent", query(task.Away.Job+1, "/unum/none"), errs.NotFound.Err().Error())
	for i, path := range []string{"/unum/none", "/unum/v/../ana/none"} { // only the first is in a parent of the volume
		var reply fields
		r.ok(s.call("flock.absent", query(task.Away.Job, path), &reply))
		if absent := reply[1] == true; absent != (i == 0) {
			t.Errorf("%s: %v", path, reply)
		}
	}
}
