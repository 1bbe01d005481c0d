package multiraft

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

// maxNotices is how many notices one pair heartbeat or answer carries.
const maxNotices = 256

// noticeKind says what one end of a link tells the other about a group.
type noticeKind uint8

// The first three go to the follower, the others to the leader. They are part of the wire format.
const (
	noticeSleep   noticeKind = iota // the offer: a heartbeat with term and commit index, which pair heartbeats repeat from now on
	noticeWake                      // pair heartbeats no longer stand for the group
	noticeUsed                      // the group is in use
	noticeLeft                      // the follower does not sleep under the offer with this ticket, and would take another
	noticeRefused                   // the follower cannot take the offer with this ticket
	noticeMissing                   // the node has no open replica for the offer with this ticket; it sends noticeLeft when it has
	noticeKinds
)

type notice struct {
	kind  noticeKind
	group ids.Group
	term  uint64
	index uint64 // of an offer, the commit index; of a follower's notice, the ticket
}

// pairMessage is a pair heartbeat or the answer to one. Without notices its size does not depend on the groups.
type pairMessage struct {
	answer bool
	urgent bool // the heartbeat is to be answered at once
	deaf   bool // the heartbeat's sender gets no answers, so its groups may need another leader

	life, session uint64 // name the session: the leading host's nonce, and a number that rises within it
	incarnation   uint64 // of an answer: names the follower's memory of the session
	beat          uint64 // the heartbeat's number
	received      uint64 // how many of the recipient's notices the sender has processed
	before        uint64 // how many of the sender's notices precede those here
	after         uint64 // how many follow them
	notices       []notice
}

// noticeStream delivers notices exactly once and in order, over messages that may be lost, repeated or reordered.
// Notices are numbered from 1 in each session.
type noticeStream struct {
	unacked  []notice
	acked    uint64
	received uint64
}

// add queues n and returns its number.
func (s *noticeStream) add(n notice) uint64 {
	s.unacked = append(s.unacked, n)
	return s.acked + uint64(len(s.unacked))
}

// fill puts the acknowledgement and up to limit notices into m.
func (s *noticeStream) fill(m *pairMessage, limit int) {
	m.notices = s.unacked[:min(limit, len(s.unacked))]
	m.received, m.before, m.after = s.received, s.acked, uint64(len(s.unacked)-len(m.notices))
}

// take processes m's acknowledgement, and calls f with each new notice and its number.
func (s *noticeStream) take(m *pairMessage, f func(n notice, number uint64)) {
	if m.received > s.acked && m.received-s.acked <= uint64(len(s.unacked)) {
		if s.unacked = s.unacked[m.received-s.acked:]; len(s.unacked) == 0 {
			s.unacked = nil
		}
		s.acked = m.received
	}
	for i, n := range m.notices {
		if m.before+uint64(i) == s.received {
			s.received++
			f(n, s.received)
		}
	}
}

// hasAll reports whether every notice has arrived that m's sender had queued when it sent m.
func (s *noticeStream) hasAll(m *pairMessage) bool {
	return m.before+uint64(len(m.notices))+m.after <= s.received
}

func (m *pairMessage) flags() []*bool { return []*bool{&m.answer, &m.urgent, &m.deaf} }

func (m *pairMessage) numbers() []*uint64 {
	return []*uint64{&m.life, &m.session, &m.incarnation, &m.beat, &m.received, &m.before, &m.after}
}

// appendPair adds m to a transport message, as a message of group 0 (see appendOwn): a zero byte, a byte of flags, and
// then as uvarints the numbers and the four fields of each notice.
func appendPair(b []byte, m *pairMessage) []byte {
	if len(b) == 0 {
		b = append(b, messageVersion)
	}
	v := make([]byte, 2, 64)
	for i, f := range m.flags() {
		if *f {
			v[1] |= 1 << i
		}
	}
	for _, x := range m.numbers() {
		v = binary.AppendUvarint(v, *x)
	}
	for _, n := range m.notices {
		for _, x := range [...]uint64{uint64(n.kind), uint64(n.group), n.term, n.index} {
			v = binary.AppendUvarint(v, x)
		}
	}
	return append(binary.AppendUvarint(append(b, 0), uint64(len(v))), v...)
}

// isPair reports whether the body of a message of group 0 is a pair message. The other kinds begin with a group.
func isPair(b []byte) bool { return len(b) > 0 && b[0] == 0 }

func decodePair(b []byte) (*pairMessage, error) {
	m := &pairMessage{}
	if len(b) < 2 || b[1]>>len(m.flags()) != 0 {
		return nil, errors.New("pair heartbeat with invalid flags")
	}
	for i, f := range m.flags() {
		*f = b[1]&(1<<i) != 0
	}
	b = b[2:]
	truncated := false
	next := func() uint64 {
		x, n := binary.Uvarint(b)
		if n <= 0 {
			truncated, b = true, nil
			return 0
		}
		b = b[n:]
		return x
	}
	for _, x := range m.numbers() {
		*x = next()
	}
	for len(b) > 0 {
		kind := next()
		n := notice{noticeKind(kind), ids.Group(next()), next(), next()}
		switch {
		case len(m.notices) == maxNotices:
			return nil, fmt.Errorf("pair heartbeat with more than %d notices", maxNotices)
		case kind >= uint64(noticeKinds), m.answer != (n.kind >= noticeLeft), n.group == 0, (n.kind == noticeSleep) != (n.term > 0):
			return nil, fmt.Errorf("invalid notice %v of kind %d in a pair heartbeat", n, kind)
		}
		m.notices = append(m.notices, n)
	}
	if truncated || slices.Contains([]uint64{m.session, m.beat}, 0) {
		return nil, errors.New("incomplete pair heartbeat")
	}
	return m, nil
}
