package message

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

const (
	// MaxSize bounds the Data of a message or reply in bytes.
	MaxSize = api.MaxMessage
	// batchBytes bounds the messages of one request in bytes, below api.MaxRequest.
	batchBytes = 224 << 10
	// batchMessages bounds their number.
	batchMessages = 4096
	// maxKey bounds a message's Key in bytes.
	maxKey = 256
)

// Message is what a sender or a replier provides.
type Message struct {
	Data []byte
	// Rights pass to everybody who can read the message.
	Rights []Right
	// Key, if set, lets another call or process repeat the message safely: the channel takes only the first that a
	// user sends with this key, and returns its number and replies for the others. Other Data or Rights are
	// refused with [io/fs.ErrExist]. It remembers the latest 4,096 keys and senders, for up to a day. Send has other
	// keys than Call and Ask. Receivers do not see the key.
	Key string
}

func (m Message) body() *api.ChannelBody {
	b := &api.ChannelBody{Data: m.Data}
	for _, r := range m.Rights {
		b.Rights = append(b.Rights, r.bytes())
	}
	return b
}

func messageOf(b *api.ChannelBody) Message {
	m := Message{Data: b.GetData()}
	for _, token := range b.GetRights() {
		m.Rights = append(m.Rights, newRight(token))
	}
	return m
}

// sender numbers requests, so that the channel recognizes their repetitions. It has one in progress at a time.
type sender struct {
	secret   []byte
	sequence uint64
}

func (s *sender) next(req *api.ChannelRequest) *api.ChannelRequest {
	// With a plain counter, a job that is restored from a checkpoint would give a new message an old number.
	s.sequence = max(s.sequence+1, uint64(time.Now().UnixMicro()))
	req.Sender, req.Sequence = s.secret, s.sequence
	return req
}

func (c *Channel) takeSender() *sender {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := len(c.senders)
	if n == 0 {
		return &sender{secret: []byte(rand.Text())}
	}
	s := c.senders[n-1]
	c.senders = c.senders[:n-1]
	return s
}

func (c *Channel) putSender(s *sender) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.senders = append(c.senders, s)
}

// Send appends messages in their order, and returns their numbers when they are durable. It waits while a port is
// full. Many messages in one call, or in concurrent calls, cost little more than one.
//
// After an error, the numbers are those of the messages that were sent. With ErrUnknown some of the following ones
// may have been sent too.
func (c *Channel) Send(ctx context.Context, msgs ...Message) (numbers []uint64, err error) {
	bodies, err := check(msgs...)
	for err == nil && len(numbers) < len(msgs) {
		from, to, size := len(numbers), len(numbers), 0
		for ; to < len(msgs) && to-from < batchMessages; to++ {
			if size += proto.Size(bodies[to]) + 4; to > from && (size > batchBytes || msgs[from].Key != "" || msgs[to].Key != "") {
				break
			}
		}
		var resp *api.ChannelResponse
		resp, err = c.send(ctx, &api.ChannelRequest{Bodies: bodies[from:to]}, msgs[from].Key)
		for i := range min(int(resp.GetCount()), to-from) {
			numbers = append(numbers, resp.Number+uint64(i))
		}
	}
	return numbers, err
}

func check(msgs ...Message) (bodies []*api.ChannelBody, err error) {
	for _, m := range msgs {
		b := m.body()
		if err := api.CheckBody(b); err != nil {
			return nil, &failure{err: err}
		} else if len(m.Key) > maxKey {
			return nil, errs.E(errs.Invalid, "", "", "a message's key has more than %d bytes", maxKey)
		}
		bodies = append(bodies, b)
	}
	return bodies, nil
}

// send sends at least one of a request's messages.
func (c *Channel) send(ctx context.Context, req *api.ChannelRequest, key string) (*api.ChannelResponse, error) {
	if req.Op = api.ChannelRequest_SEND; key != "" {
		req.Sender = fmt.Appendf(nil, "key %t %s", req.Ask, key)
	} else {
		s := c.takeSender()
		defer c.putSender(s)
		s.next(req)
	}
	for {
		resp, err := c.do(ctx, req)
		if err != nil || resp.Count > 0 {
			return resp, err
		}
		// Waiting is a request without effect, so a sender that gives up knows that it has sent nothing.
		began := time.Now()
		_, err = c.do(ctx, &api.ChannelRequest{Op: api.ChannelRequest_AWAIT_SPACE})
		f := &failure{err: err, ended: ctx.Err()}
		if req.RetryNanos > 0 { // an earlier attempt may still arrive
			req.RetryNanos, f.outcome = req.RetryNanos+int64(time.Since(began)), ErrUnknown
		}
		if ctx.Err() != nil {
			f.err = errs.E(errs.Busy, "", "", "the port is full")
		}
		if f.err != nil {
			return nil, f
		}
	}
}

// Reply is the answer to a Call or Ask.
type Reply struct {
	Message
	From    string // the member's name
	UID     uint32 // its user
	Failure string // why it could not handle the message, or ""
}

// Call sends a message and returns the first reply. If that reports a failure, the error is a *[RemoteError].
// In a port it waits for a receiver too.
func (c *Channel) Call(ctx context.Context, m Message) (Reply, error) {
	replies, err := c.ask(ctx, m, true)
	switch {
	case err != nil:
		return Reply{}, err
	case len(replies) == 0:
		return Reply{}, &failure{err: errors.New("no member of the group answers"), outcome: ErrNoReply}
	case replies[0].Failure != "":
		return replies[0], &RemoteError{replies[0].Failure}
	}
	return replies[0], nil
}

// Ask sends a message to a group, and returns the replies once each member that answers has replied or left. With
// ErrNoReply it returns those that have come.
func (c *Channel) Ask(ctx context.Context, m Message) ([]Reply, error) { return c.ask(ctx, m, c.port) }

func (c *Channel) ask(ctx context.Context, m Message, first bool) (replies []Reply, err error) {
	bodies, err := check(m)
	if err != nil {
		return nil, err
	}
	question := &api.ChannelRequest{Bodies: bodies, Ask: true}
	resp, err := c.send(ctx, question, m.Key)
	if err != nil {
		return nil, err
	}
	req := &api.ChannelRequest{Op: api.ChannelRequest_READ_REPLIES, Sender: question.Sender, Number: resp.Number, Wait: true}
	var expected map[uint64]bool // nil until the log has shown the question
	for {
		req.Cursor = resp.Cursor
		if resp, err = c.do(ctx, req); err != nil {
			return replies, &failure{err: err, outcome: ErrNoReply}
		}
		for _, e := range resp.Entries {
			switch delete(expected, e.MemberId); e.Kind {
			case api.ChannelEntry_SENT:
				expected = map[uint64]bool{}
				for _, id := range e.Expected {
					expected[id] = true
				}
			case api.ChannelEntry_REPLIED:
				replies = append(replies, Reply{messageOf(e.Body), e.Member, e.Uid, e.Body.GetFailure()})
			}
		}
		if first && len(replies) > 0 { // a receiver that was replaced may have replied too
			return replies[:1], nil
		} else if !c.port && expected != nil && len(expected) == 0 {
			return replies, nil
		}
	}
}
