package message_test

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
	"github.com/unum-os/unum/message"
)

func upper(e message.Entry) (message.Message, error) {
	return message.Message{Data: bytes.ToUpper(e.Data)}, nil
}

func TestCalls(t *testing.T) {
	r := newRig(t, message.CreatePort, message.Options{Capacity: 4})
	r.serve(r.reader(r.open(1), message.ReaderOptions{}), func(e message.Entry) (message.Message, error) {
		switch string(e.Data) {
		case "fail":
			return message.Message{}, errors.New("no")
		case "huge":
			return message.Message{Data: make([]byte, message.MaxSize+1)}, nil
		}
		return upper(e)
	})
	c := r.open(2)
	r.send(c, slices.Repeat([]string{"fail"}, 150)...) // failures must not fill the port
	for _, s := range []string{"fail", "huge"} {
		if _, err := c.Call(t.Context(), text(s)); !errors.As(err, new(*message.RemoteError)) {
			t.Errorf("%s: %v", s, err)
		}
	}
	var wg sync.WaitGroup
	for i := range 20 {
		wg.Go(func() {
			if p, err := c.Call(t.Context(), text(fmt.Sprint("q", i))); err != nil || string(p.Data) != fmt.Sprint("Q", i) {
				t.Errorf("call %d: %q, %v", i, p.Data, err)
			}
		})
	}
	wg.Wait()
	for range 2 {
		if p, err := c.Call(t.Context(), message.Message{Data: []byte("again"), Key: "k"}); err != nil || string(p.Data) != "AGAIN" {
			t.Errorf("%q, %v", p.Data, err)
		}
	}
	if info := r.stat(c); info.Queued != 0 || info.Last != 173 {
		t.Errorf("%+v", info)
	}
}

// on returns a channel that calls f before each request of one kind.
func (r rig) on(op api.ChannelRequest_Op, f func()) *message.Channel {
	return r.openIn(through(r.as(1, alice), func(ctx context.Context, req *api.ChannelRequest, next api.ChannelFunc) (*api.ChannelResponse, error) {
		if req.Op == op {
			f()
		}
		return next(ctx, req)
	}))
}

func TestFullPort(t *testing.T) {
	r := newRig(t, message.CreatePort, message.Options{Capacity: 2})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	numbers, err := r.on(api.ChannelRequest_AWAIT_SPACE, cancel).Send(ctx, text("a"), text("b"), text("not sent"))
	if r.refused(err, context.Canceled); len(numbers) != 2 {
		t.Fatal(numbers)
	}
	waits, done := make(chan struct{}), make(chan error, 1)
	c := r.on(api.ChannelRequest_AWAIT_SPACE, sync.OnceFunc(func() { close(waits) }))
	go func() { done <- r.trySend(c, "c") }()
	<-waits
	rd := r.reader(r.open(2), message.ReaderOptions{})
	if r.expect(rd, "1 a", "2 b"); r.stat(c).Last != 2 {
		t.Fatal("the port has taken too many messages")
	}
	r.ok(rd.Ack(t.Context(), 1))
	r.ok(<-done)
	r.ok(rd.Close())
	r.expect(r.reader(c, message.ReaderOptions{}), "2 b", "3 c")
}

func TestCallWithoutAReply(t *testing.T) {
	r := newRig(t, message.CreatePort, message.Options{})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, err := r.on(api.ChannelRequest_READ_REPLIES, cancel).Call(ctx, text("a"))
	for _, want := range []error{message.ErrNoReply, message.ErrUnknown, context.Canceled} {
		r.is(err, want)
	}
}

func TestReplyDoesNotAcknowledgeEarlierMessages(t *testing.T) {
	r := newRig(t, message.CreatePort, message.Options{})
	c := r.open(1)
	r.send(c, "unfinished")
	done := make(chan error, 1)
	go func() { _, err := c.Call(t.Context(), text("q")); done <- err }()
	rd := r.reader(c, message.ReaderOptions{})
	r.expect(rd, "1 unfinished")
	e, err := rd.Receive(t.Context())
	r.ok(err)
	r.ok(rd.Reply(t.Context(), e, text("p"), nil))
	if r.ok(<-done); r.stat(c).Queued != 2 {
		t.Error(r.stat(c))
	}
}

func TestFullQuota(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Messages)
	r := newRig(t, message.CreatePort, message.Options{})
	c, large := r.open(1), strings.Repeat("x", 10<<10)
	r.FS.SetQuota(sharefstest.Root, 200<<10)
	var err error
	var sent uint64
	for err = r.trySend(c, large); err == nil && sent < 30; err = r.trySend(c, large) {
		sent++
	}
	r.refused(err, message.ErrNoSpace)

	r.FS.SetQuota(sharefstest.Root, 1) // not one byte more, and a new orderer
	r.Believe(2, 2)
	other := r.open(2)
	rd := r.reader(other, message.ReaderOptions{})
	for n := range sent {
		r.expect(rd, fmt.Sprint(n+1, " ", large))
		r.ok(rd.Ack(t.Context(), n+1))
	}
	r.FS.SetQuota(sharefstest.Root, 200<<10)
	if got := r.send(other, large); got[0] != sent+1 || r.stat(other).First < sent-1 {
		t.Errorf("number %d after %d; %+v", got[0], sent, r.stat(other))
	}
}

func TestReplyRefillsTheReserve(t *testing.T) {
	r := newRig(t, message.CreatePort, message.Options{})
	c := r.open(1)
	r.serve(r.reader(c, message.ReaderOptions{}), func(message.Entry) (message.Message, error) { return text(strings.Repeat("x", 20<<10)), nil })
	_, err := c.Call(t.Context(), text("q"))
	r.ok(err)
	file := r.content()
	if end := binary.BigEndian.Uint64(file[28:]); uint64(len(file)) < end+8<<10 {
		t.Errorf("the log ends at %d of %d bytes", end, len(file))
	}
}

func TestSenderLearnsNothingOfOthers(t *testing.T) {
	r := newRig(t, message.CreatePort, message.Options{})
	ctx, c := t.Context(), r.open(1)
	right, err := c.Grant(ctx, message.SendRight)
	r.ok(err)
	var sent *api.ChannelRequest
	b, err := message.OpenRight(through(r.as(2, bob), func(ctx context.Context, req *api.ChannelRequest, next api.ChannelFunc) (*api.ChannelResponse, error) {
		resp, err := next(ctx, req)
		if sent = req; len(resp.GetCursor()) > 0 && binary.BigEndian.Uint64(resp.Cursor[9:]) <= r.attr().Size {
			t.Errorf("the cursor %x shows its offset", resp.Cursor)
		}
		return resp, err
	}), right)
	r.ok(err)
	r.send(b, "a")
	r.ok(c.Revoke(ctx, right.ID()))
	poll := &api.ChannelRequest{Op: api.ChannelRequest_READ_REPLIES, Handle: sent.Handle, Sender: sent.Sender}
	if _, err := api.ChannelFuncOf(r.as(2, bob))(ctx, poll); !errs.Has(err, errs.Unauthorized) {
		t.Errorf("a revoked right reads replies: %v", err)
	}
}

func TestRights(t *testing.T) {
	r := newRig(t, message.CreatePort, message.Options{})
	ctx, c := t.Context(), r.open(1)
	r.serve(r.reader(c, message.ReaderOptions{}), func(e message.Entry) (message.Message, error) {
		if string(e.Data) != "give me one" {
			return upper(e)
		}
		once, err := c.Grant(ctx, message.SendOnceRight)
		return message.Message{Rights: []message.Right{once}}, err
	})
	b, right := r.bobWith(c, message.SendRight)
	_, err := b.Read(ctx, 1)
	r.is(err, message.ErrRight)
	_, err = b.NewReader(ctx, message.ReaderOptions{})
	r.is(err, message.ErrRight)
	_, err = b.Grant(ctx, message.SendRight)
	r.is(err, message.ErrRight)
	encoded := right.Secret()[len(message.RightPrefix):]
	token, err := base64.RawURLEncoding.DecodeString(encoded)
	r.ok(err)
	printed := fmt.Sprintf("%v %+v %#v", right, struct{ r message.Right }{right}, right)
	for _, form := range []string{encoded, string(token), fmt.Sprintf("%q", token), fmt.Sprintf("%x", token)} {
		if strings.Contains(printed, form) {
			t.Errorf("printing shows the right: %s", printed)
		}
	}

	p, err := b.Call(ctx, text("give me one"))
	r.ok(err)
	once, err := message.OpenRight(r.as(0, bob+1), p.Rights[0])
	r.ok(err)
	_, err = once.Send(ctx, text("one"), text("two"))
	r.refused(err, message.ErrRight)
	if p, err := once.Call(ctx, text("only")); err != nil || string(p.Data) != "ONLY" {
		t.Error(p, err)
	}
	r.refused(r.trySend(once, "reused"), message.ErrRight)

	secret := right.Secret()
	for i := len(message.RightPrefix); i < len(secret); i++ {
		forged := []byte(secret)
		if forged[i] = 'A'; secret[i] == 'A' {
			forged[i] = 'Q'
		}
		f, err := message.ParseRight(string(forged))
		if err == nil {
			_, err = message.OpenRight(r.as(2, bob), f)
		}
		r.is(err, message.ErrRight)
	}
	if again, err := message.ParseRight("\xff\xfe" + strings.Join(strings.Split(secret+"\r\n", ""), "\x00") + "\x00"); err != nil || again.ID() != r.stat(c).Rights[0].ID {
		t.Error(again, err)
	}
	r.ok(c.Revoke(ctx, right.ID()))
	r.refused(r.trySend(b, "revoked"), message.ErrRight)
	_, err = message.OpenRight(r.as(2, bob), right)
	if r.is(err, message.ErrRight); r.stat(c).Last != 2 {
		t.Error(r.stat(c))
	}
}

func TestRestoreRevivesNoRight(t *testing.T) {
	r := newRig(t, message.CreatePort, message.Options{})
	c := r.open(1)
	kept, _ := r.bobWith(c, message.SendRight)
	once, _ := r.bobWith(c, message.SendOnceRight)
	revoked, right := r.bobWith(c, message.SendRight)
	snapshot := r.content()
	r.send(once, "once")
	r.ok(c.Revoke(t.Context(), right.ID()))
	for range 2 {
		r.overwrite(snapshot)
		r.refused(r.trySend(revoked, "revoked"), message.ErrRight)
		r.refused(r.trySend(once, "twice"), message.ErrRight)
		if r.send(kept, "kept"); len(r.stat(c).Rights) != 1 {
			t.Error(r.stat(c))
		}
	}
}

func TestHandOver(t *testing.T) {
	r := newRig(t, message.CreatePort, message.Options{})
	ctx, c := t.Context(), r.open(1)
	r.send(c, "a", "b")
	first, _ := r.bobWith(c, message.ReceiveRight)
	old := r.reader(first, message.ReaderOptions{})

	lost, _ := r.bobWith(first, message.ReceiveRight) // a hand-over that is never completed changes nothing
	r.expect(old, "1 a")
	r.ok(old.Ack(ctx, 1))

	second, right := r.bobWith(first, message.ReceiveRight)
	rd := r.reader(second, message.ReaderOptions{})
	r.expect(rd, "2 b")
	r.is(old.Ack(ctx, 2), message.ErrRight)
	_, err := lost.NewReader(ctx, message.ReaderOptions{})
	r.is(err, message.ErrRight)
	r.ok(rd.Close())
	r.expect(r.reader(second, message.ReaderOptions{}), "2 b") // the right outlives a restart

	spare, _ := r.bobWith(second, message.ReceiveRight)
	_, err = spare.Read(ctx, 1)
	r.is(err, message.ErrRight)
	r.ok(c.Revoke(ctx, right.ID()))
	_, err = spare.NewReader(ctx, message.ReaderOptions{})
	r.is(err, message.ErrRight)
}

func TestOneReceiver(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Messages)
	r := newRig(t, message.CreatePort, message.Options{})
	var dead atomic.Bool
	c := r.open(2)
	first := r.reader(r.openIn(through(r.as(1, alice), func(ctx context.Context, req *api.ChannelRequest, next api.ChannelFunc) (*api.ChannelResponse, error) {
		if dead.Load() {
			return nil, errs.Unavailable.Err()
		}
		return next(ctx, req)
	})), message.ReaderOptions{})
	r.send(c, "a", "b")
	r.expect(first, "1 a")
	_, err := c.NewReader(t.Context(), message.ReaderOptions{})
	r.is(err, message.ErrBusy)

	dead.Store(true)
	second := r.reader(c, message.ReaderOptions{})
	r.expect(second, "1 a", "2 b")
	r.ok(second.Ack(t.Context(), 2))
	r.ok(second.Close())

	dead.Store(false) // it was only slow, and must not repeat what it has buffered
	r.ok(first.Ack(t.Context(), 1))
	r.send(c, "c")
	r.expect(first, "3 c")
}

func TestRefusedRequestsKeepNoMembership(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Messages)
	r := newRig(t, message.CreatePort, message.Options{})
	c := r.open(1)
	_, right := r.bobWith(c, message.ReceiveRight)
	stubborn, err := message.OpenRight(through(r.as(2, bob), func(ctx context.Context, req *api.ChannelRequest, next api.ChannelFunc) (*api.ChannelResponse, error) {
		resp, err := next(ctx, req)
		if req.Op == api.ChannelRequest_JOIN && err != nil {
			return &api.ChannelResponse{}, nil
		}
		return resp, err
	}), right)
	r.ok(err)
	r.reader(stubborn, message.ReaderOptions{})
	r.ok(c.Revoke(t.Context(), right.ID()))
	r.reader(c, message.ReaderOptions{})
}
