package msglog

import (
	"sort"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// scanBytes is how much of the log one Scan reads, apart from its last record.
const scanBytes = 256 << 10

// Query is a reader's place and interest.
type Query struct {
	Cursor Cursor // zero at first
	From   uint64 // the first message; 0 is the oldest
	// Asker, if not 0, selects that sender's message From without its body, the replies to it, and departures.
	Asker uint64
}

// Verify checks that the log still has the history that led to a cursor, as far as that is retained.
func (s *State) Verify(read Source, c Cursor) error {
	start, same := s.Segments[0].Start, false
	switch {
	case c == Cursor{} || c == start || c == s.End:
		same = true
	case c.Offset < start.Offset:
		same = c.Number <= start.Number
	case c.Offset > start.Offset && c.Offset < s.End.Offset:
		b, err := read(c.Offset-4, 4)
		if err != nil {
			return err
		}
		same = len(b) == 4 && order.Uint32(b) == c.Sum
	}
	if !same {
		return errs.E(errs.Stale, "", "", "the file was restored or overwritten, so its messages are no longer those that were read up to number %d", c.Number)
	}
	return nil
}

// Scan returns the next entries of a query whose cursor has been verified, and advances it.
func (s *State) Scan(read Source, q *Query) (entries []*api.ChannelEntry, err error) {
	if q.From == 0 {
		q.From = s.First()
	}
	if q.Cursor.Offset < s.Segments[0].Start.Offset {
		next := q.From
		if q.Asker == 0 {
			next = max(next, q.Cursor.Number+1)
		}
		if next < s.First() {
			return nil, errs.E(errs.Range, "", "", "retention has removed messages %d to %d before they were read", next, s.First()-1).
				WithRemedy("read from number %d", s.First())
		}
		// Joins and departures before a message follow the previous one, which may be in an earlier segment.
		i := sort.Search(len(s.Segments), func(i int) bool { return s.Segments[i].Start.Number+1 >= next })
		q.Cursor = s.Segments[max(i-1, 0)].Start
	}
	for stop := min(s.End.Offset, q.Cursor.Offset+scanBytes); q.Cursor.Offset < stop && len(entries) < MaxBatch; {
		r, next, err := Decode(read, q.Cursor, s.End.Offset)
		if err != nil && len(entries) > 0 { // the next Scan reports it
			break
		} else if err != nil {
			return nil, err
		}
		entries, q.Cursor = q.appendEntries(entries, r), next
	}
	return entries, nil
}

// appendEntries appends what the query wants of the record at its cursor.
func (q *Query) appendEntries(entries []*api.ChannelEntry, r *Record) []*api.ChannelEntry {
	number := q.Cursor.Number
	add := func(kind api.ChannelEntry_Kind, m Member, b *Body) *api.ChannelEntry {
		e := &api.ChannelEntry{Kind: kind, Number: number, UnixNanos: r.Time, Uid: m.UID, Member: api.Text(m.Name), MemberId: m.ID}
		if b != nil {
			e.Body = &api.ChannelBody{Data: b.Data, Rights: b.Rights, Failure: api.Text(b.Failure)}
		}
		entries = append(entries, e)
		return e
	}
	if q.Asker != 0 {
		for _, m := range r.Leave {
			add(api.ChannelEntry_LEFT, Member{ID: m.ID}, nil)
		}
		if r.Ask && r.Sender == q.Asker && number+1 == q.From {
			add(api.ChannelEntry_SENT, Member{}, nil).Expected = r.Expected
		}
		if p := r.Reply; p != nil && p.To == q.Asker && p.Number == q.From {
			add(api.ChannelEntry_REPLIED, Member{ID: p.Member, Name: p.Name, UID: r.UID}, &p.Body)
		}
		return entries
	}
	if number+1 >= q.From {
		for _, m := range r.Leave {
			add(api.ChannelEntry_LEFT, m, nil)
		}
		if r.Join != nil {
			add(api.ChannelEntry_JOINED, *r.Join, nil)
		}
	}
	for i := range r.Messages {
		if number++; number >= q.From {
			if e := add(api.ChannelEntry_SENT, Member{UID: r.UID}, &r.Messages[i]); r.Ask {
				e.ReplyTo = r.Sender
			}
		}
	}
	return entries
}
