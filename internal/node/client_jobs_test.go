package node

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/relay"
)

// relayRaw sends a request as a modified client would, and returns the class of the storage node's answer.
func relayRaw(t *testing.T, from *Node, proof principal.Proof, method string, body []byte) errs.Class {
	t.Helper()
	const hello, request, done, event = 1, 2, 4, 5
	c, err := from.ep.Dial(t.Context(), 1, jobstate.RelayService)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(time.Minute))
	wire.WriteFrame(c, hello, wire.MustMarshal(map[int]any{1: method, 2: proof}), nil)
	wire.WriteFrame(c, request, wire.MustMarshal(struct{}{}), body)
	var f wire.Frame
	for err == nil && f.Type != done {
		f, err = wire.ReadFrame(c, wire.MaxFrame)
		var m struct {
			Event jobapi.Event `cbor:"5,keyasint"`
		}
		if f.Type == event && wire.Unmarshal(f.Header, &m) == nil && m.Event.Code == jobapi.CodeFailed {
			return relayJobFailed
		}
	}
	var answer struct {
		Failure *struct {
			Class errs.Class `cbor:"1,keyasint"`
		} `cbor:"3,keyasint"`
	}
	if err := errors.Join(err, wire.Unmarshal(f.Header, &answer)); err != nil {
		t.Fatal(err)
	}
	if answer.Failure == nil {
		return relayOK
	}
	return answer.Failure.Class
}

const relayOK, relayJobFailed errs.Class = 255, 254

func TestRelayGuards(t *testing.T) {
	ctx, cfg, wall := t.Context(), config(t), &clock.Shifted{}
	cfg.Clock = wall
	if err := Found(cfg); err != nil {
		t.Fatal(err)
	}
	n1, _ := start(t, cfg)
	settled(t, n1, 1)
	var idmap sync.WaitGroup
	idmap.Go(func() { n1.fs.people.Run(ctx) })
	t.Cleanup(idmap.Wait)
	c, _, _ := join(t, ctx, n1, state.RoleClient)
	other, _, _ := join(t, ctx, n1, state.RoleClient)
	settled(t, n1, 3)
	login := user(t, ctx, n1, c)
	proof := login.Proof

	const list, submit = api.Volumes_List_FullMethodName, api.Queue_Submit_FullMethodName
	want := func(what string, class errs.Class, from *Node, proof principal.Proof, method string, body []byte) {
		t.Helper()
		if got := relayRaw(t, from, proof, method, body); got != class {
			t.Errorf("%s: got class %v, want %v", what, got, class)
		}
	}
	ask := func(a jobapi.Ask) []byte {
		a.Program = jobapi.Program{Argv: [][]byte{[]byte("true")}, Cwd: []byte("/")}
		return wire.MustMarshal(a)
	}
	forged := slices.Clone(proof)
	forged[len(forged)/2] ^= 1
	want("a valid request", relayOK, c, proof, list, nil)
	want("no credential", errs.Unauthorized, c, nil, list, nil)
	want("a forged credential", errs.Unauthorized, c, forged, list, nil)
	want("another node's credential", errs.Unauthorized, other, proof, list, nil)
	for _, m := range []string{api.Users_Invite_FullMethodName, api.Shares_CreateKey_FullMethodName, api.Console_Login_FullMethodName,
		api.Volumes_Delete_FullMethodName, api.Node_Token_FullMethodName, jobapi.VerbSettle, ""} {
		want(m, errs.Unauthorized, c, proof, m, nil)
	}
	want("a malformed call", errs.Corrupt, c, proof, list, []byte{0xff})
	want("an oversized call", errs.Corrupt, c, proof, list, make([]byte, 2*api.MaxRequest))
	want("no command", errs.Invalid, c, proof, jobapi.Verb, wire.MustMarshal(jobapi.Ask{}))
	want("the home's files", errs.NotSupported, c, proof, jobapi.Verb, ask(jobapi.Ask{Root: jobapi.RootHome}))
	want("attaching to an unknown job", relayJobFailed, c, proof, jobapi.Verb, ask(jobapi.Ask{Again: &jobapi.Again{Job: 1, Node: 1}}))

	// The cluster state counts, not the credential.
	set := func(u state.User) {
		t.Helper()
		u.Name, u.UID = "ana", 1001
		if _, err := n1.state.Do(ctx, state.Command{Who: principal.Principal{Node: n1.id}, PutUser: &u}); err != nil {
			t.Fatal(err)
		}
	}
	for _, u := range []state.User{{GID: 1001, Admin: true}, {GID: 0}, {GID: 1001, Groups: []uint32{0}}} {
		set(u)
		want("a privileged user's query", relayOK, c, proof, list, nil)
		want("a privileged user's job", errs.Permission, c, proof, jobapi.Verb, nil)
		want("a privileged user's submission", errs.Permission, c, proof, submit, nil)
	}
	set(state.User{GID: 1001, Disabled: true})
	want("a disabled user", errs.Unauthorized, c, proof, list, nil)
	set(state.User{GID: 1001})

	// A failing hook refuses the job with a class that unum submit does not retry.
	calls := &api.Server{}
	relay.NewClient(relay.ClientConfig{Self: c.id, Dial: c.ep.Dial, Homes: c.client.homes, Login: c.callers.Principal,
		BeforeJob: func(context.Context) error { return errs.E(errs.Timeout, "", "", "still sending") },
	}).Register(socket.New(socket.Config{}), calls)
	m, _ := api.Relayed(submit)
	err := calls.Relay(asUser(ctx, 5000), m, &api.SubmitRequest{}, func(proto.Message) error { return nil })
	if !errs.Has(err, errs.IO) || !strings.Contains(err.Error(), "still sending") {
		t.Errorf("a submission before the changes are sent: %v", err)
	}

	var flood []net.Conn
	testenv.Await(t, "a flood is refused", func() bool {
		for range relay.MaxRequests / 4 {
			s, err := other.ep.Dial(ctx, 1, jobstate.RelayService)
			if err != nil {
				t.Fatal(err)
			}
			flood = append(flood, s)
		}
		return relayRaw(t, other, nil, list, nil) == errs.Busy
	})
	want("another client during a flood", relayOK, c, proof, list, nil)
	for _, s := range flood {
		s.Close()
	}
	testenv.Await(t, "the flood is forgotten", func() bool { return relayRaw(t, other, nil, list, nil) != errs.Busy })

	// Requests count from the moment that their length is known. All but 1 MiB of the budget is announced here.
	flood = nil
	for range relay.MaxBytes / wire.MaxFrame {
		s, err := c.ep.Dial(ctx, 1, jobstate.RelayService)
		if err != nil {
			t.Fatal(err)
		}
		wire.WriteFrame(s, 1, wire.MustMarshal(map[int]any{1: jobapi.Verb, 2: proof}), nil)
		s.Write(append(binary.BigEndian.AppendUint32(nil, wire.MaxFrame-64<<10), 2, 0, 0, 0, 0))
		if _, err := s.Write(make([]byte, 512<<10)); err != nil { // more than a window, so the server is reading
			t.Fatal(err)
		}
		flood = append(flood, s)
	}
	large := make([]byte, 2<<20)
	want("a request beyond the budget", errs.Busy, c, proof, jobapi.Verb, large)
	want("a request within the budget", relayOK, c, proof, list, nil)
	for _, s := range flood {
		s.Close()
	}
	testenv.Await(t, "the budget is free again", func() bool { return relayRaw(t, c, proof, jobapi.Verb, large) != errs.Busy })

	if err := wall.Set(2*principal.Validity, 0); err != nil {
		t.Fatal(err)
	}
	want("an expired credential", errs.Unauthorized, c, proof, list, nil)
}
