package message_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/message"
)

// checkOneOrder has each node send, and checks that the readers on all nodes see the acknowledged numbers.
func (r rig) checkOneOrder(each int) {
	var wg sync.WaitGroup
	acked := make([]string, 3*each)
	seen := make([][]string, 3)
	for node := range 3 {
		c := r.open(node)
		rd := r.reader(c, message.ReaderOptions{})
		wg.Go(func() {
			for i := range each {
				s := fmt.Sprint("from ", node, ": ", i)
				numbers, err := c.Send(r.t.Context(), text(s))
				if err != nil || numbers[0] > uint64(len(acked)) {
					r.t.Errorf("send: %v, %v", numbers, err)
					rd.Close()
					return
				}
				acked[numbers[0]-1] = fmt.Sprint(numbers[0], " ", s)
			}
		})
		wg.Go(func() {
			for range acked {
				e, err := rd.Receive(r.t.Context())
				if err != nil {
					r.t.Error(err)
					return
				}
				seen[node] = append(seen[node], show(e))
			}
		})
	}
	wg.Wait()
	for node, got := range seen {
		if !slices.Equal(got, acked) {
			r.t.Errorf("node %d received %q, want %q", node, got, acked)
		}
	}
}

func TestOneOrder(t *testing.T) {
	newRig(t, message.CreateGroup, message.Options{}).checkOneOrder(100)
}

func TestOneOrderWithThreeOrderers(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Messages)
	r := newRig(t, message.CreateGroup, message.Options{})
	r.Believe(1, 1)
	r.Believe(2, 2)
	r.checkOneOrder(60)
}

func TestNamedReaderResumes(t *testing.T) {
	r := newRig(t, message.CreateGroup, message.Options{})
	c := r.open(1)
	r.send(c, "a")
	named := r.reader(r.open(2), message.ReaderOptions{Name: "x"})
	r.send(c, "b", "c")
	r.expect(named, "1 a", "2 b")
	r.ok(named.Ack(t.Context(), 2))
	r.ok(named.Close())
	r.send(c, "d")
	r.expect(r.reader(c, message.ReaderOptions{Name: "x"}), "3 c", "4 d")
	r.expect(r.reader(c, message.ReaderOptions{Members: true}), "1 a", "+x", "2 b", "3 c", "-x", "4 d", "+x")
	r.expect(r.reader(c, message.ReaderOptions{From: 3}), "3 c")
	fresh, future := r.reader(c, message.ReaderOptions{New: true}), r.reader(c, message.ReaderOptions{From: 6})
	r.send(c, "e", "f")
	r.expect(fresh, "5 e")
	r.expect(future, "6 f")

	r.is(c.Forget(t.Context(), "x"), message.ErrBusy)
	r.ok(c.SetPosition(t.Context(), "y", 5))
	r.ok(c.SetPosition(t.Context(), "y", 1))
	if got := r.stat(c).Positions["y"]; got != 5 {
		t.Errorf("the position is %d", got)
	}
	r.ok(c.Forget(t.Context(), "y"))
	r.is(c.Forget(t.Context(), "y"), fs.ErrNotExist)
}

func TestAsk(t *testing.T) {
	r := newRig(t, message.CreateGroup, message.Options{})
	c := r.open(0)
	if replies, err := c.Ask(t.Context(), text("anybody?")); err != nil || len(replies) != 0 {
		t.Fatal(replies, err)
	}
	r.reader(c, message.ReaderOptions{Name: "listens only"})
	r.serve(r.reader(r.open(1), message.ReaderOptions{Name: "good", New: true, Answers: true}), func(e message.Entry) (message.Message, error) { return e.Message, nil })
	r.serve(r.reader(r.open(2), message.ReaderOptions{Name: "bad", New: true, Answers: true}), func(message.Entry) (message.Message, error) { return text(""), errors.New("no") })
	leaver := r.reader(c, message.ReaderOptions{New: true, Answers: true})
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { r.receiveError(leaver); leaver.Close() })
	replies, err := c.Ask(t.Context(), text("q"))
	var got []string
	for _, p := range replies {
		got = append(got, p.From+" "+string(p.Data)+p.Failure)
	}
	if slices.Sort(got); err != nil || !slices.Equal(got, []string{"bad no", "good q"}) {
		t.Error(got, err)
	}
}

func TestOversizedMessage(t *testing.T) {
	r := newRig(t, message.CreateGroup, message.Options{})
	c, largest := r.open(1), strings.Repeat("x", message.MaxSize)
	r.refused(r.trySend(c, largest+"x"), message.ErrTooLarge)
	r.send(c, largest, largest, "")
	r.expect(r.reader(c, message.ReaderOptions{}), "1 "+largest, "2 "+largest, "3 ")
	bypass := r.openIn(through(r.as(1, alice), func(ctx context.Context, req *api.ChannelRequest, next api.ChannelFunc) (*api.ChannelResponse, error) {
		for _, b := range req.Bodies {
			b.Data = make([]byte, message.MaxSize+1)
		}
		return next(ctx, req)
	}))
	r.refused(r.trySend(bypass, ""), message.ErrTooLarge)
}

func TestSlowReaderIsTold(t *testing.T) {
	r := newRig(t, message.CreateGroup, message.Options{MaxBytes: 64 << 10})
	c, large := r.open(1), strings.Repeat("x", 20<<10)
	r.send(c, "first")
	slow, named, quick := r.reader(c, message.ReaderOptions{}), r.reader(c, message.ReaderOptions{Name: "x"}), r.reader(c, message.ReaderOptions{})
	r.ok(named.Close())
	r.expect(slow, "1 first")
	r.expect(quick, "1 first")
	for i := range 30 {
		r.send(c, large)
		r.expect(quick, fmt.Sprint(i+2, " ", large))
	}
	r.is(r.receiveError(slow), message.ErrMissed)
	named = r.reader(c, message.ReaderOptions{Name: "x"})
	r.is(r.receiveError(named), message.ErrMissed)
	r.ok(named.Close())
	if a := r.attr(); a.Alloc > 160<<10 {
		t.Errorf("the file occupies %d bytes", a.Alloc)
	}
	r.Believe(2, 2) // a new orderer finds the first message by itself
	other := r.open(2)
	first := r.stat(other).First
	if first < 20 || first > 28 {
		t.Fatalf("the first retained message is %d", first)
	}
	r.expect(r.reader(other, message.ReaderOptions{Name: "x", From: first}), fmt.Sprint(first, " ", large))
}

func TestRetentionByAge(t *testing.T) {
	r := newRig(t, message.CreateGroup, message.Options{MaxAge: 1})
	c := r.open(1)
	r.send(c, "old")
	testenv.Await(t, "the message's removal", func() bool { return r.stat(c).First == 2 })
	_, err := c.Read(t.Context(), 1)
	r.is(err, message.ErrMissed)
	if got := r.send(c, "new"); got[0] != 2 {
		t.Errorf("the next number is %d", got[0])
	}
}

func TestRetriedSendIsDeliveredOnce(t *testing.T) {
	r := newRig(t, message.CreateGroup, message.Options{})
	var attempts atomic.Int32
	lossy := r.openIn(through(r.as(1, alice), func(ctx context.Context, req *api.ChannelRequest, next api.ChannelFunc) (*api.ChannelResponse, error) {
		resp, err := next(ctx, req)
		if req.Op == api.ChannelRequest_SEND && attempts.Add(1)%3 != 0 {
			r.Believe(1, int(attempts.Load())%2) // the next attempt meets another orderer
			return nil, errs.Timeout.Err()
		}
		return resp, err
	}))
	if got := append(r.send(lossy, "a", "b"), r.send(lossy, "c")...); !slices.Equal(got, []uint64{1, 2, 3}) || attempts.Load() != 6 {
		t.Fatal(got, attempts.Load())
	}

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	givesUp := r.openIn(through(r.as(2, alice), func(ctx context.Context, req *api.ChannelRequest, next api.ChannelFunc) (*api.ChannelResponse, error) {
		resp, err := next(ctx, req)
		if req.Op == api.ChannelRequest_SEND {
			cancel()
			return nil, errs.Timeout.Err()
		}
		return resp, err
	}))
	keyed := message.Message{Data: []byte("d"), Key: "k"}
	_, err := givesUp.Call(ctx, keyed)
	r.is(err, message.ErrUnknown)
	_, err = givesUp.Call(ctx, keyed)
	r.refused(err, context.Canceled)
	c := r.open(0)
	_, err = c.Ask(t.Context(), keyed)
	r.ok(err)
	for range 2 {
		if got, err := c.Send(t.Context(), message.Message{Data: []byte("e"), Key: "k"}); err != nil || !slices.Equal(got, []uint64{5}) {
			t.Fatal(got, err)
		}
	}
	r.Believe(2, 2) // another orderer knows the key from the log
	_, err = r.open(2).Send(t.Context(), message.Message{Data: []byte("other"), Key: "k"})
	r.refused(err, fs.ErrExist)
	r.expect(r.reader(c, message.ReaderOptions{}), "1 a", "2 b", "3 c", "4 d", "5 e")
}

func (r rig) readLock() {
	file, err := r.files().Open(r.t.Context(), r.attr().Ino, false)
	r.ok(err)
	r.t.Cleanup(file.Close)
	lock := meta.Lock{Kind: meta.LockPosix, Owner: 1, End: meta.LockEnd, Type: syscall.F_RDLCK}
	r.ok(r.FS.Nodes[2].Client.SetLock(r.t.Context(), vfs.Request{InProcess: true}, file.Ino(), file.Handle(), lock, false))
}

func TestReadLockStopsNoSender(t *testing.T) {
	r := newRig(t, message.CreateGroup, message.Options{})
	r.readLock()
	r.checkOneOrder(5)
}

func TestThreeOrderersUnderAReadLock(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Messages)
	r := newRig(t, message.CreateGroup, message.Options{})
	r.readLock()
	r.Believe(1, 1)
	r.Believe(2, 2)
	r.checkOneOrder(60)
}

// The orderer is cut off with a batch that it cannot flush, and returns after another has used the same numbers.
func TestOrdererCutOffMidBatch(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Messages)
	r := newRig(t, message.CreateGroup, message.Options{})
	old := r.open(0)
	r.send(old, "a")
	node := r.FS.Nodes[0]
	testenv.Await(t, "a send that is one flush, with the lock in the cache", func() bool {
		before := node.Calls()
		r.send(old, "warm")
		return node.Calls() == before+1
	})
	last := r.stat(old).Last
	node.Cut(true)
	result := make(chan []uint64, 1)
	go func() {
		numbers, err := old.Send(t.Context(), text("x"), text("y"))
		if err != nil {
			t.Error(err)
		}
		result <- numbers
	}()
	testenv.Await(t, "the batch", func() bool { return !node.Client.Flushed(0) })
	r.Believe(1, 1)
	c := r.open(1)
	r.send(c, "b")
	select {
	case got := <-result:
		t.Fatalf("the old orderer has acknowledged %v", got)
	default:
	}
	node.Cut(false)
	if got := <-result; !slices.Equal(got, []uint64{last + 2, last + 3}) {
		t.Errorf("the retry got the numbers %v after %d", got, last)
	}
	r.send(c, "z")
	r.expect(r.reader(c, message.ReaderOptions{From: last + 1}), fmt.Sprint(last+1, " b"), fmt.Sprint(last+2, " x"), fmt.Sprint(last+3, " y"), fmt.Sprint(last+4, " z"))
}

// The bytes of a failed flush stay readable on the node, and must not pass for the earlier attempt's success.
func TestDiskFillsAtTheFlush(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Messages)
	r := newRig(t, message.CreateGroup, message.Options{})
	attempts := 0
	c := r.on(api.ChannelRequest_SEND, func() {
		attempts++
		r.FS.SetFull(attempts <= 3)
	})
	large := strings.Repeat("x", 100<<10)
	var last uint64
	for attempts <= 1 { // a flush needs a block only once the log holds too much data that has not moved to blocks
		if attempts, last = 0, last+1; last > 1000 {
			t.Fatal("the full disk has refused no flush")
		}
		if got := r.send(c, large); attempts != 1 && attempts <= 3 || got[0] != last {
			t.Fatalf("attempt %d of message %d was acknowledged as %v", attempts, last, got)
		}
	}
	r.send(c, "b")
	r.expect(r.reader(c, message.ReaderOptions{From: last}), fmt.Sprint(last, " ", large), fmt.Sprint(last+1, " b"))
}

func TestTruncatedLog(t *testing.T) {
	r := newRig(t, message.CreateGroup, message.Options{})
	c := r.open(1)
	created := r.attr().Size
	r.send(c, "a")
	rd := r.reader(c, message.ReaderOptions{})
	r.expect(rd, "1 a")
	whole := r.content()
	for _, size := range []uint64{created + 3, created, 10, 0} { // the second is between two records
		r.setAttr(vfs.SetAttr{Mask: meta.SetSize, Size: size})
		r.is(r.receiveError(rd), message.ErrDamaged)
		r.refused(r.trySend(c, "b"), message.ErrDamaged)
		_, err := message.Open(r.as(2, alice), path)
		if r.is(err, message.ErrDamaged); r.attr().Size != size {
			t.Fatal("the damaged file was changed")
		}
	}
	r.overwrite(whole)
	r.send(c, "b")
	r.expect(rd, "2 b")
}

func TestRestoredUnderAReader(t *testing.T) {
	r := newRig(t, message.CreateGroup, message.Options{})
	c := r.open(1)
	r.send(c, "a")
	behind := r.reader(c, message.ReaderOptions{})
	snapshot := r.content()
	r.send(c, "b")
	ahead := r.reader(c, message.ReaderOptions{Name: "x"})
	r.expect(ahead, "1 a", "2 b")
	r.overwrite(snapshot)
	r.is(r.receiveError(ahead), message.ErrReplaced)
	r.send(c, "B", strings.Repeat("C", 500)) // now the reader's offset and number exist again
	r.is(r.receiveError(ahead), message.ErrReplaced)
	r.is(ahead.Ack(t.Context(), 2), message.ErrReplaced)
	r.expect(behind, "1 a", "2 B")

	r.ok(r.files().Remove(t.Context(), ids.RootInode, "c"))
	r.refused(r.trySend(c, "d"), message.ErrReplaced)
}

func TestPermissions(t *testing.T) {
	r := newRig(t, message.CreateGroup, message.Options{})
	ctx := t.Context()
	chmod := func(mode uint32) { r.setAttr(vfs.SetAttr{Mask: meta.SetMode, Mode: mode}) }
	r.send(r.open(1), "a")
	r.is(message.CreatePort(r.as(2, bob), path, message.Options{}), fs.ErrExist)
	_, err := message.Open(r.as(2, bob), path)
	r.is(err, fs.ErrPermission)

	chmod(0o644)
	b, before := r.openIn(r.as(2, bob)), r.attr().Mtime
	r.expect(r.reader(b, message.ReaderOptions{}), "1 a")
	r.refused(r.trySend(b, "b"), fs.ErrPermission)
	r.is(b.SetPosition(ctx, "x", 1), fs.ErrPermission)
	_, err = b.NewReader(ctx, message.ReaderOptions{Name: "x"})
	if r.is(err, fs.ErrPermission); r.attr().Mtime != before {
		t.Error("a reader has changed the file")
	}

	chmod(0o622)
	r.send(b, "b")
	_, err = b.Read(ctx, 1)
	r.is(err, fs.ErrPermission)
	_, err = b.Ask(ctx, text("q"))
	if r.refused(err, fs.ErrPermission); r.stat(b).Last != 0 {
		t.Error("a sender sees the details")
	}

	chmod(0o666)
	_, err = b.Grant(ctx, message.SendRight)
	r.is(err, fs.ErrPermission)
	if got, err := b.Read(ctx, 2); err != nil || len(got) != 1 || got[0].UID != bob {
		t.Error(got, err)
	}
	chmod(0o4777)
	if r.trySend(b, "c") == nil {
		t.Error("the daemon has written a set-user-ID file")
	}
}

func TestOnlyLogsWithinReach(t *testing.T) {
	r := newRig(t, message.CreateGroup, message.Options{})
	ctx, files := t.Context(), r.files()
	private, err := files.Mkdir(ctx, ids.RootInode, "private", 0o700, alice, alice)
	r.ok(err)
	r.ok(message.CreateGroup(r.as(2, alice), "/unum/private/g", message.Options{Mode: 0o666}))
	r.is(message.CreateGroup(r.as(2, bob), "/unum/private/h", message.Options{}), fs.ErrPermission)
	_, err = files.Add(ctx, ids.RootInode, "link", syscall.S_IFLNK|0o777, "private/g")
	r.ok(err)
	_, err = message.Open(r.as(2, bob), "/unum/link")
	r.is(err, fs.ErrPermission)

	var handle []byte // alice's is of no use to bob
	_, err = message.Open(through(r.as(2, alice), func(ctx context.Context, req *api.ChannelRequest, next api.ChannelFunc) (*api.ChannelResponse, error) {
		resp, err := next(ctx, req)
		handle = resp.GetHandle()
		return resp, err
	}), "/unum/link")
	r.ok(err)
	if _, err := api.ChannelFuncOf(r.as(2, bob))(ctx, &api.ChannelRequest{Op: api.ChannelRequest_READ, Handle: handle}); !errs.Has(err, errs.Unauthorized) {
		t.Error(err)
	}

	plain, err := files.Create(ctx, private.Ino, "plain", 0o666, alice, alice)
	r.ok(err)
	r.ok(files.WriteAt(ctx, plain.Ino, []byte("some text"), 0))
	for _, where := range []string{"/unum/private/plain", "/unum/private", "/tmp/g"} {
		if _, err := message.Open(r.as(2, alice), where); !errs.Has(err, errs.Invalid) {
			t.Errorf("%s: %v", where, err)
		}
	}
}

func TestOneUserCannotExhaustTheOrderers(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Messages)
	r := newRig(t, message.CreateGroup, message.Options{Mode: 0o666})
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	var busy atomic.Int32
	var readers []*message.Reader
	for i := range 300 {
		name := fmt.Sprint("/unum/g", i)
		r.ok(message.CreateGroup(r.as(0, bob), name, message.Options{}))
		c, err := message.Open(r.as(0, bob), name) // unused orderers make way
		r.ok(err)
		readers = append(readers, r.reader(c, message.ReaderOptions{}))
	}
	for _, rd := range readers {
		wg.Go(func() {
			if _, err := rd.Receive(ctx); errors.Is(err, message.ErrBusy) {
				busy.Add(1)
			}
		})
	}
	testenv.Await(t, "the refusal of the readers beyond 256", func() bool { return busy.Load() >= 300-256 })
	r.send(r.open(1), "alice is served")
}
