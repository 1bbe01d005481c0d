package msglog

import (
	"cmp"
	"crypto/sha256"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

const (
	// MaxBatch bounds the messages of one request.
	MaxBatch = 4096
	// maxMembers bounds a log's members, and its named readers.
	maxMembers = 1024
	// maxRights bounds a log's valid rights.
	maxRights = 4096
	// maxName bounds a member's name in bytes.
	maxName = 128
	// defaultMaxBytes is the retention by size of a log that is created without one.
	defaultMaxBytes = 64 << 20
	// mostBytes bounds the retention by size, and so the segments in a checkpoint.
	mostBytes = 16 << 30
	// defaultCapacity is how many unacknowledged messages a port holds unless its creator chooses.
	defaultCapacity = 1024
	// mostCapacity bounds that choice.
	mostCapacity = 1 << 16
	// defaultPortAge is how long a port keeps replies and acknowledged messages unless its creator chooses.
	defaultPortAge = time.Hour
	// clockSkew is how far the clocks of two orderers are assumed to differ at most.
	clockSkew = time.Minute
)

// NewSettings fills in the defaults and checks the limits.
func NewSettings(want *api.ChannelSettings) (Settings, error) {
	s := Settings{Port: want.GetPort(), MaxBytes: cmp.Or(want.GetMaxBytes(), defaultMaxBytes), MaxAge: time.Duration(want.GetMaxAgeNanos()), Capacity: want.GetCapacity()}
	if s.Port {
		s.MaxAge, s.Capacity = cmp.Or(s.MaxAge, defaultPortAge), cmp.Or(s.Capacity, defaultCapacity)
	}
	return s, s.check()
}

func (s Settings) check() error {
	switch {
	case s.MaxBytes <= 0 || s.MaxBytes > mostBytes:
		return invalid("the retained size must be positive and at most %d GiB", mostBytes>>30)
	case s.MaxAge < 0:
		return invalid("the retained age must not be negative")
	case s.Capacity > mostCapacity || s.Port != (s.Capacity > 0):
		return invalid("only a port has a capacity, of 1 to %d messages", mostCapacity)
	}
	return nil
}

func invalid(format string, args ...any) error { return errs.E(errs.Invalid, "", "", format, args...) }

// Caller is who makes a request: the holder of a right, or a user with permissions on the file.
type Caller struct {
	UID                uint32
	Right              *Right // its signature has been checked; only ID and Kind are set
	Read, Write, Owner bool
}

// ID derives a sender's or member's ID from its secret, so that readers of the log cannot act as it.
func (c Caller) ID(secret []byte) uint64 {
	sum := sha256.Sum256(append(order.AppendUint32(nil, c.UID), secret...))
	return order.Uint64(sum[:]) | 1
}

// Outcome is the decision on a request.
type Outcome struct {
	Record *Record // to append; nil if nothing changes
	// Rival is the member that has the name under which the caller would join. Nothing else is then set.
	Rival  uint64
	Number uint64 // the first message that was sent, or that a member is to read
	Count  uint32 // of messages sent
	Right  uint64 // the ID of a granted right
	Reads  bool   // the caller may see the log's content
}

// Decide applies the rules to a request, without changing s. A request that names a member also makes it join.
func (s *State) Decide(req *api.ChannelRequest, c Caller, now int64) (out Outcome, err error) {
	r := &Record{Time: now, UID: c.UID}
	if req.Op == api.ChannelRequest_SEND || req.Op == api.ChannelRequest_REPLY || req.Op == api.ChannelRequest_GRANT {
		if len(req.Sender) == 0 {
			return out, invalid("the request has no sender")
		}
		r.Sender, r.Sequence = c.ID(req.Sender), req.Sequence
		out.Right = c.ID(order.AppendUint64(slices.Clone(req.Sender), req.Sequence))
		// This precedes the permissions, so that a send-once right can repeat the request that used it up.
		switch last, known := s.Senders[r.Sender]; {
		case known && last.Sequence == req.Sequence && req.Op == api.ChannelRequest_REPLY:
			return Outcome{}, nil
		case known && last.Sequence == req.Sequence && req.Op == api.ChannelRequest_SEND:
			if again, err := bodies(req.Bodies); err != nil || keyedSum(req.Sequence, again) != last.Sum {
				return out, errs.E(errs.Exists, "", "", "the key was used for a different message, number %d", last.Number)
			}
			return Outcome{Number: last.Number, Count: last.Count}, nil
		case known && last.Sequence > req.Sequence:
			return out, invalid("the sender has made a later request")
		case !known && len(s.Senders) >= mostSenders:
			return out, errs.E(errs.LockHeld, "", "", "too many senders are waiting for a checkpoint")
		case !known && req.RetryNanos > 0 && now-req.RetryNanos-int64(clockSkew) <= s.Forgotten:
			return out, errs.E(errs.IO, "", "", "the log no longer remembers whether an earlier attempt has arrived")
		}
	}
	if out.Reads, err = s.authorize(req, c); err != nil {
		return out, err
	}
	var m Member
	if req.Member != nil && req.Op != api.ChannelRequest_LEAVE {
		var rival uint64
		if m, rival, err = s.join(r, req, c); err != nil || rival != 0 {
			return Outcome{Rival: rival}, err
		}
		if out.Number = m.From; m.Durable {
			out.Number = s.position(r, m.Name) + 1
		}
	}
	switch req.Op {
	case api.ChannelRequest_SEND:
		err = s.send(r, req, c)
		out.Number, out.Count = s.End.Number+1, uint32(len(r.Messages))
	case api.ChannelRequest_LEAVE:
		if m, ok := s.Members[c.ID(req.Member.Session)]; ok {
			r.Leave = []Member{m}
		}
	case api.ChannelRequest_ACK:
		err = s.acknowledge(r, req, m)
	case api.ChannelRequest_REPLY:
		err = s.reply(r, req, m)
	case api.ChannelRequest_GRANT:
		if last, known := s.Senders[r.Sender]; !known || last.Sequence != req.Sequence {
			err = s.grant(r, req.RightKind, out.Right)
		}
	case api.ChannelRequest_REVOKE:
		if held, ok := s.Rights[req.RightId]; ok {
			for _, id := range slices.Sorted(maps.Keys(s.Rights)) { // a receiver must not keep a spare
				if id == req.RightId || held.Kind == api.ChannelRight_RECEIVE && !held.Offered && s.Rights[id].Offered {
					r.Revoke = append(r.Revoke, id)
				}
			}
		} else if req.RetryNanos == 0 {
			err = errs.E(errs.NotFound, "", "", "no valid right has the ID %016x", req.RightId)
		}
	case api.ChannelRequest_FORGET:
		if _, ok := s.Positions[req.Name]; s.Settings.Port || !ok && req.RetryNanos == 0 {
			err = errs.E(errs.NotFound, "", "", "there is no reader named %q", req.Name)
		} else if s.named(req.Name) != 0 {
			err = errs.E(errs.Busy, "", "", "the reader %q is connected", req.Name)
		}
		r.Forget = req.Name
	}
	if err == nil && (len(r.Leave)+len(r.Messages)+len(r.Revoke)+len(r.Forget) > 0 || r.Join != nil || r.Reply != nil || r.Position != nil || r.Grant != nil) {
		out.Record = r
	}
	return out, err
}

// authorize checks that the caller may make a request, and reports whether it may see the log's content.
func (s *State) authorize(req *api.ChannelRequest, c Caller) (reads bool, err error) {
	asks := c.Read && c.Write
	if c.Right != nil {
		held, valid := s.Rights[c.Right.ID]
		switch {
		case valid && held.Offered && req.Op != api.ChannelRequest_STAT && req.Op != api.ChannelRequest_JOIN:
			return false, errs.E(errs.Unauthorized, "", "", "a receive right must first be used to receive")
		case valid && held.Kind == c.Right.Kind:
			receives := held.Kind == api.ChannelRight_RECEIVE
			c.Read, c.Write, c.Owner, asks = receives, true, receives, true
		case c.Right.Kind == api.ChannelRight_SEND_ONCE && req.Member == nil && (req.Op == api.ChannelRequest_READ_REPLIES || req.Op == api.ChannelRequest_STAT):
			return false, nil // its holder may still collect a reply, or repeat the request that used it up
		default:
			return false, errs.E(errs.Unauthorized, "", "", "the right was revoked, used up or handed over")
		}
	}
	member, may, needs := req.Member != nil, c.Read && c.Write, "read and write permission"
	switch req.Op {
	case api.ChannelRequest_JOIN, api.ChannelRequest_LEAVE, api.ChannelRequest_REPLY:
		if !member {
			return false, invalid("the request names no member")
		}
	case api.ChannelRequest_ACK:
	case api.ChannelRequest_READ:
		if !member {
			may, needs = c.Read, "read permission"
		}
	default:
		if member {
			return false, invalid("the request must not name a member")
		}
	}
	switch req.Op {
	case api.ChannelRequest_STAT:
		may, needs = c.Read || c.Write || c.Owner, "read or write permission"
	case api.ChannelRequest_SEND, api.ChannelRequest_AWAIT_SPACE:
		if may = asks; !req.Ask {
			may, needs = c.Write, "write permission"
		}
	case api.ChannelRequest_READ_REPLIES:
		may = asks
	case api.ChannelRequest_GRANT, api.ChannelRequest_REVOKE:
		may, needs = may && c.Owner, "ownership of the file, with read and write permission"
	}
	switch {
	case may:
		return c.Read, nil
	case c.Right != nil:
		return false, errs.E(errs.Unauthorized, "", "", "a send right allows only sending")
	}
	return false, errs.E(errs.Permission, "", "", "permission denied: this needs %s", needs)
}

// named returns the ID of the connected reader with a name, or 0.
func (s *State) named(name string) (id uint64) {
	for _, m := range s.Members {
		if m.Durable && m.Name == name {
			id = max(id, m.ID)
		}
	}
	return id
}

// position returns a named reader's position after the record r.
func (s *State) position(r *Record, name string) uint64 {
	if r.Position != nil {
		return r.Position.Number
	}
	return s.Positions[name]
}

func (s *State) checkName(name string, durable bool) error {
	if name == "" || len(name) > maxName || strings.ContainsFunc(name, unicode.IsControl) {
		return invalid("a reader's name must have 1 to %d bytes and no control characters", maxName)
	}
	if _, known := s.Positions[name]; durable && !known && len(s.Positions) >= maxMembers {
		return errs.E(errs.Busy, "", "", "the group has %d named readers already", maxMembers).WithRemedy("unum group forget PATH NAME")
	}
	return nil
}

// join returns the request's member, and adds its joining to r if that is necessary.
func (s *State) join(r *Record, req *api.ChannelRequest, c Caller) (m Member, rival uint64, err error) {
	id := c.ID(req.Member.Session)
	if m, ok := s.Members[id]; ok {
		return m, 0, nil
	}
	m = Member{ID: id, Name: req.Member.Name, UID: c.UID, Durable: req.Member.Durable, Answers: req.Member.Answers, From: s.First()}
	chosen := req.Op == api.ChannelRequest_JOIN && req.Number != 0
	switch {
	case s.Settings.Port && (chosen || req.OnlyNew):
		return m, 0, invalid("a port's receiver always begins with the oldest unacknowledged message")
	case s.Settings.Port:
		m.Name, m.Durable, m.Answers = Receiver, true, true
	case chosen:
		m.From = req.Number
	case req.OnlyNew:
		m.From = s.End.Number + 1
	}
	if err := s.checkName(m.Name, m.Durable); err != nil {
		return m, 0, err
	}
	if m.Durable {
		rival = s.named(m.Name)
	}
	if c.Right != nil && s.Rights[c.Right.ID].Offered { // the hand-over is this one record, so it cannot be interrupted
		if rival != 0 {
			r.Leave, rival = []Member{s.Members[rival]}, 0
		}
		for _, id := range slices.Sorted(maps.Keys(s.Rights)) {
			if s.Rights[id].Kind == api.ChannelRight_RECEIVE {
				r.Revoke = append(r.Revoke, id)
			}
		}
		r.Grant = &Right{ID: c.Right.ID, Kind: api.ChannelRight_RECEIVE, Time: s.Rights[c.Right.ID].Time}
	}
	if len(s.Members)-len(r.Leave) >= maxMembers {
		return m, 0, errs.E(errs.Busy, "", "", "the group has %d members already", maxMembers)
	}
	if _, known := s.Positions[m.Name]; m.Durable && (chosen || !known) {
		r.Position = &Position{m.Name, m.From - 1}
	}
	r.Join = &m
	return m, rival, nil
}

func (s *State) send(r *Record, req *api.ChannelRequest, c Caller) (err error) {
	once := c.Right != nil && c.Right.Kind == api.ChannelRight_SEND_ONCE
	switch n := len(req.Bodies); {
	case once && n > 1:
		return errs.E(errs.Unauthorized, "", "", "a send-once right allows only one message")
	case n == 0 || n > MaxBatch || req.Ask && n > 1:
		return invalid("a request cannot have %d messages", n)
	}
	if r.Messages, err = bodies(req.Bodies); err != nil {
		return err
	}
	if r.Messages = r.Messages[:min(uint64(len(r.Messages)), s.Space())]; len(r.Messages) == 0 {
		return nil
	}
	if once {
		r.Revoke = []uint64{c.Right.ID}
	}
	if r.Ask = req.Ask; r.Ask && !s.Settings.Port {
		for _, id := range slices.Sorted(maps.Keys(s.Members)) {
			if s.Members[id].Answers {
				r.Expected = append(r.Expected, id)
			}
		}
	}
	return nil
}

func bodies(in []*api.ChannelBody) (out []Body, err error) {
	for _, b := range in {
		if err := api.CheckBody(b); err != nil {
			return nil, err
		}
		out = append(out, Body{b.GetData(), b.GetRights(), b.GetFailure()})
	}
	return out, nil
}

func (s *State) acknowledge(r *Record, req *api.ChannelRequest, m Member) error {
	if req.Member == nil {
		if s.Settings.Port {
			return invalid("only a port's receiver acknowledges its messages")
		} else if err := s.checkName(req.Name, true); err != nil {
			return err
		}
		m = Member{Name: req.Name, Durable: true}
	}
	if req.Number > s.End.Number {
		return invalid("there is no message %d yet", req.Number)
	}
	if m.Durable && req.Number > s.position(r, m.Name) {
		r.Position = &Position{m.Name, req.Number}
	}
	return nil
}

func (s *State) reply(r *Record, req *api.ChannelRequest, m Member) error {
	if len(req.Bodies) != 1 || req.ReplyTo == 0 || req.Number > s.End.Number {
		return invalid("a reply needs one body, and a message that wants it")
	}
	body, err := bodies(req.Bodies)
	if err != nil {
		return err
	}
	r.Reply = &Reply{req.ReplyTo, req.Number, m.ID, m.Name, body[0]}
	if m.Durable && req.Number == s.position(r, m.Name)+1 { // an acknowledgement would also cover earlier messages
		r.Position = &Position{m.Name, req.Number}
	}
	return nil
}

func (s *State) grant(r *Record, kind api.ChannelRight_Kind, id uint64) error {
	switch {
	case kind != api.ChannelRight_SEND && kind != api.ChannelRight_SEND_ONCE && (kind != api.ChannelRight_RECEIVE || !s.Settings.Port):
		return invalid("a group has send and send-once rights, and only a port has a receive right")
	case len(s.Rights) >= maxRights:
		return errs.E(errs.Busy, "", "", "%d rights are valid already", maxRights).WithRemedy("revoke some of them")
	}
	r.Grant = &Right{ID: id, Kind: kind, Time: r.Time, Offered: kind == api.ChannelRight_RECEIVE}
	return nil
}
