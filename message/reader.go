package message

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

const (
	// leaveLimit bounds how long Close tries to record a departure, which the channel otherwise notices itself.
	leaveLimit = 10 * time.Second
	// maxFailure is where the text of a handler's error is cut, in bytes.
	maxFailure = 512
)

// Kind says what an Entry is.
type Kind int

// The kinds of entries.
const (
	Sent   Kind = iota // a message
	Joined             // a member has joined
	Left               // a member has left, or has been unresponsive for ten seconds
)

// Entry is a message or a change of the members. All readers see the same entries in the same order.
type Entry struct {
	Message
	Kind       Kind
	Number     uint64 // of the message, from 1; for Joined and Left, of the message before
	Time       time.Time
	UID        uint32 // of the sender or member
	Member     string // the name of the member that has joined or left
	WantsReply bool   // the sender used Call or Ask

	replyTo uint64
}

func appendEntries(entries []Entry, resp *api.ChannelResponse, members bool) []Entry {
	for _, e := range resp.Entries {
		if members || e.Kind == api.ChannelEntry_SENT {
			entries = append(entries, Entry{messageOf(e.Body), Kind(e.Kind), e.Number, time.Unix(0, e.UnixNanos), e.Uid, e.Member, e.ReplyTo != 0, e.ReplyTo})
		}
	}
	return entries
}

// Read returns some messages from a number on, or from the oldest for 0. It returns none at the end. It does not
// wait, join or acknowledge.
func (c *Channel) Read(ctx context.Context, from uint64) ([]Entry, error) {
	for req := (&api.ChannelRequest{Op: api.ChannelRequest_READ, Number: from}); ; {
		resp, err := c.do(ctx, req)
		if err != nil {
			return nil, err
		}
		if entries := appendEntries(nil, resp, false); len(entries) > 0 || !resp.More {
			return entries, nil
		}
		req.Number, req.Cursor = resp.Number, resp.Cursor
	}
}

// ReaderOptions choose how a group is read. The zero value reads all retained messages without joining. A port's
// receiver can choose only Members.
type ReaderOptions struct {
	// Name makes the reader a member that resumes after the last message that this name has acknowledged.
	// One reader can use a name at a time.
	Name string
	// From is the number of the first message. It overrides the position of a named reader.
	From uint64
	// New begins after the newest message, unless there is a From or a position.
	New bool
	// Answers makes the reader a member for whose reply Ask waits.
	Answers bool
	// Members also delivers the entries Joined and Left.
	Members bool
}

// Reader receives a channel's entries. One goroutine at a time may call Receive, Buffered and Serve; the other
// methods are safe for concurrent use.
type Reader struct {
	channel *Channel
	link    *link
	member  *api.ChannelMember // nil unless it has joined
	members bool

	alive context.Context // its cause is why the reader has ended
	end   context.CancelCauseFunc
	wg    sync.WaitGroup

	cursor atomic.Pointer[[]byte]
	floor  atomic.Uint64 // earlier messages are acknowledged, maybe by a receiver that was there in between
	from   uint64
	buffer []Entry
}

// NewReader starts to read the channel. In a port it becomes the receiver, and gets the unacknowledged messages.
//
// The error is ErrBusy if the port or the name has another reader. If that one has died, NewReader waits up to ten
// seconds for its departure.
func (c *Channel) NewReader(ctx context.Context, o ReaderOptions) (*Reader, error) {
	r := &Reader{channel: c, link: &link{direct: c.quick.direct, reached: true}, members: o.Members}
	r.alive, r.end = context.WithCancelCause(context.Background())
	r.cursor.Store(new([]byte))
	req := &api.ChannelRequest{Op: api.ChannelRequest_READ, Number: o.From, OnlyNew: o.New}
	if c.port || o.Name != "" || o.Answers {
		host, _ := os.Hostname()
		name := cmp.Or(o.Name, fmt.Sprintf("%s:%d", host, os.Getpid()))
		r.member = &api.ChannelMember{Session: []byte(rand.Text()), Name: api.Text(name), Durable: o.Name != "", Answers: o.Answers}
		req.Op = api.ChannelRequest_JOIN
	}
	resp, err := r.do(ctx, req)
	if err != nil {
		r.end(err)
		r.link.close()
		return nil, err
	}
	r.advance(resp)
	if r.member != nil {
		r.wg.Go(r.heartbeat)
	}
	return r, nil
}

// do makes a request that ends with the reader.
func (r *Reader) do(ctx context.Context, req *api.ChannelRequest) (*api.ChannelResponse, error) {
	if r.alive.Err() != nil {
		return nil, context.Cause(r.alive)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(r.alive, cancel)()
	req.Handle, req.Member, req.Cursor = r.channel.handle, r.member, *r.cursor.Load()
	resp, err := r.link.do(ctx, req)
	if err != nil && r.alive.Err() != nil {
		err = context.Cause(r.alive)
	}
	if err == nil && req.Op != api.ChannelRequest_READ && (r.channel.port || r.member.GetDurable()) && resp.Number > r.floor.Load() {
		r.floor.Store(resp.Number)
	}
	return resp, err
}

// heartbeat keeps the membership while the program is busy. Each request of a member that has been dropped joins again.
func (r *Reader) heartbeat() {
	for clock.Sleep(r.alive, api.Heartbeat) {
		_, err := r.do(r.alive, &api.ChannelRequest{Op: api.ChannelRequest_JOIN})
		if errs.Has(err, errs.Busy) || errs.Has(err, errs.Unauthorized) || errs.Has(err, errs.Permission) { // the buffered messages are another's now
			r.end(err)
		}
	}
}

func (r *Reader) advance(resp *api.ChannelResponse) {
	r.cursor.Store(&resp.Cursor)
	r.from, r.buffer = resp.Number, appendEntries(r.buffer, resp, r.members)
}

// Receive returns the next entry, and waits for one if necessary. It never skips a message: it fails with ErrMissed
// if retention has overtaken the reader, and with ErrReplaced if the file's history has changed.
func (r *Reader) Receive(ctx context.Context) (Entry, error) {
	for r.Buffered() == 0 {
		resp, err := r.do(ctx, &api.ChannelRequest{Op: api.ChannelRequest_READ, Number: r.from, Wait: true})
		if err != nil {
			return Entry{}, err
		}
		r.advance(resp)
	}
	if r.alive.Err() != nil {
		return Entry{}, context.Cause(r.alive)
	}
	e := r.buffer[0]
	r.buffer = r.buffer[1:]
	return e, nil
}

// Buffered returns how many entries Receive can return without a request. Acknowledging only when it is 0 saves time.
func (r *Reader) Buffered() int {
	for len(r.buffer) > 0 && r.buffer[0].Kind == Sent && r.buffer[0].Number < r.floor.Load() {
		r.buffer = r.buffer[1:]
	}
	return len(r.buffer)
}

// Ack durably marks all messages up to a number as handled. A port's next receiver, or the next reader of this
// name, begins after them. For a reader without a name it does nothing.
func (r *Reader) Ack(ctx context.Context, number uint64) error {
	if !r.channel.port && !r.member.GetDurable() {
		return nil
	}
	_, err := r.do(ctx, &api.ChannelRequest{Op: api.ChannelRequest_ACK, Number: number})
	return err
}

// Reply answers an entry that wants a reply, with m and, if it is not nil, the text of failure. In the same step it
// acknowledges the entry, provided that all earlier ones have been acknowledged.
func (r *Reader) Reply(ctx context.Context, e Entry, m Message, failure error) error {
	if !e.WantsReply || r.member == nil {
		return errs.E(errs.Invalid, "", "", "only a member can reply, and only to a message that wants a reply")
	}
	bodies, err := check(m)
	if err != nil {
		return err
	}
	if failure != nil {
		text := cmp.Or(failure.Error(), "no reason was given")
		bodies[0].Failure = api.Text(text[:min(len(text), maxFailure)])
	}
	s := r.channel.takeSender()
	defer r.channel.putSender(s)
	_, err = r.do(ctx, s.next(&api.ChannelRequest{Op: api.ChannelRequest_REPLY, Number: e.Number, ReplyTo: e.replyTo, Bodies: bodies}))
	return err
}

// Serve calls handle for one message after another, until ctx ends or the reader fails. It replies with the result
// where that is wanted, and acknowledges each message, also if handle has failed. Only a message whose handling fails
// after ctx has ended stays unacknowledged.
func (r *Reader) Serve(ctx context.Context, handle func(context.Context, Entry) (Message, error)) error {
	for ctx.Err() == nil {
		e, err := r.Receive(ctx)
		if err != nil {
			return err
		} else if e.Kind != Sent {
			continue
		}
		m, failed := handle(ctx, e)
		if failed != nil && ctx.Err() != nil {
			break
		}
		if err := r.settle(ctx, e, m, failed); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// settle records that a message was handled. It outlasts ctx briefly, so that finished work is not repeated.
func (r *Reader) settle(ctx context.Context, e Entry, m Message, failed error) error {
	grace, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { clock.Sleep(grace, leaveLimit); cancel() })()
	if !e.WantsReply || r.member == nil {
		return r.Ack(grace, e.Number)
	}
	err := r.Reply(grace, e, m, failed)
	if errs.Has(err, errs.TooLarge) || errs.Has(err, errs.Quota) { // the reason is short, and may fit
		err = r.Reply(grace, e, Message{}, fmt.Errorf("its reply was refused: %s", errs.Line(err)))
	}
	return err
}

// Close ends the reader. A member leaves the channel.
func (r *Reader) Close() (err error) {
	ended := r.alive.Err() != nil
	r.end(errClosed)
	r.wg.Wait()
	defer r.link.close()
	if r.member != nil && !ended {
		ctx, cancel := context.WithTimeout(context.Background(), leaveLimit)
		defer cancel()
		_, err = r.link.do(ctx, &api.ChannelRequest{Op: api.ChannelRequest_LEAVE, Handle: r.channel.handle, Member: r.member})
	}
	return err
}
