package message_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/messages/messagestest"
	"github.com/unum-os/unum/message"
)

const (
	alice, bob = 1000, 1001
	path       = "/unum/c"
)

// rig is three nodes with a real file system, and one channel of alice's.
type rig struct {
	*messagestest.Cluster
	t *testing.T
}

func newRig(t *testing.T, create func(context.Context, string, message.Options) error, o message.Options) rig {
	t.Parallel()
	r := rig{messagestest.New(t, 3), t}
	r.ok(create(r.as(1, alice), path, o))
	return r
}

func (r rig) ok(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r rig) is(err, want error) {
	r.t.Helper()
	if !errors.Is(err, want) {
		r.t.Fatalf("got the error %v, want %v", err, want)
	}
}

// refused checks an error that must also say that nothing was sent.
func (r rig) refused(err, want error) {
	r.t.Helper()
	if r.is(err, want); errors.Is(err, message.ErrUnknown) {
		r.t.Fatalf("the refusal leaves a doubt: %v", err)
	}
}

func (r rig) as(node int, uid uint32) context.Context {
	return r.Services[node].As(r.t.Context(), socket.Cred{UID: uid, GID: uid})
}

// through returns a context whose requests pass through f.
func through(ctx context.Context, f func(context.Context, *api.ChannelRequest, api.ChannelFunc) (*api.ChannelResponse, error)) context.Context {
	next := api.ChannelFuncOf(ctx)
	return api.WithChannelFunc(ctx, func(ctx context.Context, req *api.ChannelRequest) (*api.ChannelResponse, error) {
		return f(ctx, req, next)
	})
}

func (r rig) openIn(ctx context.Context) *message.Channel {
	r.t.Helper()
	c, err := message.Open(ctx, path)
	r.ok(err)
	return c
}

func (r rig) open(node int) *message.Channel { r.t.Helper(); return r.openIn(r.as(node, alice)) }

// bobWith grants a right, and opens it as bob.
func (r rig) bobWith(c *message.Channel, kind message.RightKind) (*message.Channel, message.Right) {
	r.t.Helper()
	right, err := c.Grant(r.t.Context(), kind)
	r.ok(err)
	b, err := message.OpenRight(r.as(2, bob), right)
	r.ok(err)
	return b, right
}

func (r rig) reader(c *message.Channel, o message.ReaderOptions) *message.Reader {
	r.t.Helper()
	rd, err := c.NewReader(r.t.Context(), o)
	r.ok(err)
	r.t.Cleanup(func() { rd.Close() })
	return rd
}

// serve runs a handler until the test ends.
func (r rig) serve(rd *message.Reader, handle func(message.Entry) (message.Message, error)) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		err := rd.Serve(r.t.Context(), func(_ context.Context, e message.Entry) (message.Message, error) { return handle(e) })
		if r.t.Context().Err() == nil {
			r.t.Errorf("Serve ended: %v", err)
		}
	}()
	r.t.Cleanup(func() { <-done })
}

func text(s string) message.Message { return message.Message{Data: []byte(s)} }

func (r rig) send(c *message.Channel, texts ...string) []uint64 {
	r.t.Helper()
	var msgs []message.Message
	for _, s := range texts {
		msgs = append(msgs, text(s))
	}
	numbers, err := c.Send(r.t.Context(), msgs...)
	r.ok(err)
	return numbers
}

func (r rig) trySend(c *message.Channel, s string) error {
	_, err := c.Send(r.t.Context(), text(s))
	return err
}

func show(e message.Entry) string {
	if e.Kind == message.Sent {
		return fmt.Sprintf("%d %s", e.Number, e.Data)
	}
	return map[message.Kind]string{message.Joined: "+", message.Left: "-"}[e.Kind] + e.Member
}

// expect receives entries, written as "NUMBER TEXT", "+MEMBER" or "-MEMBER".
func (r rig) expect(rd *message.Reader, want ...string) {
	r.t.Helper()
	for _, w := range want {
		e, err := rd.Receive(r.t.Context())
		if r.ok(err); show(e) != w {
			r.t.Fatalf("received %.60q, want %.60q", show(e), w)
		}
	}
}

func (r rig) receiveError(rd *message.Reader) error {
	_, err := rd.Receive(r.t.Context())
	return err
}

func (r rig) stat(c *message.Channel) message.Info {
	r.t.Helper()
	info, err := c.Stat(r.t.Context())
	r.ok(err)
	return info
}

func (r rig) files() *inproc.Tree { return r.FS.Nodes[2].Files }

func (r rig) attr() meta.Attr {
	r.t.Helper()
	a, err := r.files().Lookup(r.t.Context(), ids.RootInode, "c")
	r.ok(err)
	return a
}

func (r rig) setAttr(s vfs.SetAttr) {
	r.t.Helper()
	r.ok(r.files().SetAttr(r.t.Context(), r.attr().Ino, s))
}

func (r rig) content() []byte {
	r.t.Helper()
	a := r.attr()
	b := make([]byte, a.Size)
	_, err := r.files().ReadAt(r.t.Context(), a.Ino, b, 0)
	r.ok(err)
	return b
}

// overwrite puts an earlier content back, in one write.
func (r rig) overwrite(b []byte) {
	r.t.Helper()
	r.ok(r.files().WriteAt(r.t.Context(), r.attr().Ino, b, 0))
}
