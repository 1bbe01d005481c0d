package msglog

import (
	"cmp"
	"hash/crc32"
	"maps"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/api"
)

const (
	// maxSenders is how many senders a checkpoint remembers, to recognize their retries.
	maxSenders = 4096
	// mostSenders bounds the senders between checkpoints.
	mostSenders = 4 * maxSenders
	// senderMemory is how long it remembers each.
	senderMemory = 24 * time.Hour
	// minSegment is the least size in bytes at which a segment ends.
	minSegment = 8 << 10
	// checkpointShare is how many times larger than its checkpoint a segment grows.
	checkpointShare = 16
	// ageSegments is into how many segments MaxAge is divided. A message outlives MaxAge by one of them.
	ageSegments = 4
	// fewSegments is the number of segments beyond which age begins no more, as in a port that nobody reads.
	fewSegments = 64
)

// Receiver is the name of a port's only member.
const Receiver = "receiver"

// Settings are fixed when a log is created.
type Settings struct {
	Port     bool          `cbor:"1,keyasint,omitempty"`
	MaxBytes int64         `cbor:"2,keyasint"`
	MaxAge   time.Duration `cbor:"3,keyasint,omitempty"`
	Capacity uint32        `cbor:"4,keyasint,omitempty"`
}

// Member is a reader that has joined.
type Member struct {
	ID      uint64 `cbor:"1,keyasint"`
	Name    string `cbor:"2,keyasint"`
	UID     uint32 `cbor:"3,keyasint,omitempty"`
	Durable bool   `cbor:"4,keyasint,omitempty"`
	Answers bool   `cbor:"5,keyasint,omitempty"`
	From    uint64 `cbor:"6,keyasint,omitempty"` // its first message
}

// Right is a granted right. Its ID is no secret: a holder shows a signature of it.
type Right struct {
	ID      uint64                `cbor:"1,keyasint"`
	Kind    api.ChannelRight_Kind `cbor:"2,keyasint,omitempty"`
	Time    int64                 `cbor:"3,keyasint"`
	Offered bool                  `cbor:"4,keyasint,omitempty"` // a receive right that has not been used
}

// Sender is the outcome of a sender's last request.
type Sender struct {
	_        struct{} `cbor:",toarray"`
	Sequence uint64
	Number   uint64 // of its first message
	Count    uint32
	Time     int64
	Sum      uint32 // see keyedSum
}

// Segment is a checkpoint and the records up to the next.
type Segment struct {
	_      struct{} `cbor:",toarray"`
	Start  Cursor
	Newest int64 // the time of its last entry, or 0
}

// State is the result of a log's records.
type State struct {
	Settings  Settings          `cbor:"1,keyasint"`
	Segments  []Segment         `cbor:"2,keyasint"` // the retained ones; never empty
	Senders   map[uint64]Sender `cbor:"3,keyasint"`
	Forgotten int64             `cbor:"4,keyasint"` // the latest Time of a sender that is no longer in Senders
	Members   map[uint64]Member `cbor:"5,keyasint"`
	Positions map[string]uint64 `cbor:"6,keyasint"`
	Rights    map[uint64]Right  `cbor:"7,keyasint"`

	End            Cursor `cbor:"-"`
	checkpointSize uint64
	oldest         int64 // the time of the last segment's first entry, or 0
}

func empty() *State {
	return &State{Senders: map[uint64]Sender{}, Members: map[uint64]Member{}, Positions: map[string]uint64{}, Rights: map[uint64]Right{}}
}

// New returns the content of a new log file.
func New(settings Settings, now int64) []byte {
	s := empty()
	s.Settings, s.End.Offset = settings, HeaderSize
	b := s.Checkpoint(nil, now)
	return append(s.Header().Bytes(), b...)
}

// Load replays a log from its latest checkpoint.
func Load(read Source, h Header) (*State, error) {
	r, next, err := Decode(read, h.Checkpoint, h.End.Offset)
	if err != nil {
		return nil, err
	}
	s := empty()
	if wire.Unmarshal(r.Checkpoint, s) != nil || !s.consistent(h.Checkpoint) {
		return nil, damaged("the checkpoint at offset %d is damaged", h.Checkpoint.Offset)
	}
	for s.End, s.checkpointSize = next, next.Offset-h.Checkpoint.Offset; s.End.Offset < h.End.Offset; {
		if r, next, err = Decode(read, s.End, h.End.Offset); err != nil {
			return nil, err
		}
		if s.apply(r, next); !s.bounded() {
			return nil, damaged("the record before offset %d exceeds a limit", next.Offset)
		}
	}
	if s.End != h.End {
		return nil, damaged("the header does not match the records")
	}
	for len(s.Segments) > 1 { // trimming writes no record; a record never begins with four zeros
		if b, err := read(s.Segments[0].Start.Offset, 4); err != nil {
			return nil, err
		} else if len(b) < 4 || order.Uint32(b) != 0 {
			break
		}
		s.Segments = s.Segments[1:]
	}
	return s, nil
}

func (s *State) consistent(checkpoint Cursor) bool {
	return s.Senders != nil && s.Members != nil && s.Positions != nil && s.Rights != nil && s.Settings.check() == nil &&
		s.bounded() && len(s.Segments) > 0 && s.Segments[0].Start.Offset >= HeaderSize && s.last().Start == checkpoint &&
		slices.IsSortedFunc(s.Segments, func(a, b Segment) int { return cmp.Compare(a.Start.Offset, b.Start.Offset) })
}

func (s *State) bounded() bool {
	return len(s.Senders) <= mostSenders && len(s.Members) <= maxMembers && len(s.Positions) <= maxMembers && len(s.Rights) <= maxRights
}

func (s *State) last() *Segment { return &s.Segments[len(s.Segments)-1] }

// Header returns the header that commits all records so far.
func (s *State) Header() Header { return Header{s.last().Start, s.End} }

// First returns the number of the oldest retained message.
func (s *State) First() uint64 { return s.Segments[0].Start.Number + 1 }

// Append applies a record and appends its bytes to b.
func (s *State) Append(b []byte, r *Record) []byte {
	b, next := encode(b, s.End, r)
	s.apply(r, next)
	return b
}

// keyedSum tells a repeated message from another with the same key. A key is a sender whose sequence number stays 0.
func keyedSum(sequence uint64, messages []Body) uint32 {
	if sequence != 0 || len(messages) == 0 {
		return 0
	}
	return crc32.Checksum(wire.MustMarshal(messages[0]), castagnoli)
}

func (s *State) apply(r *Record, next Cursor) {
	if r.Sender != 0 {
		s.Senders[r.Sender] = Sender{Sequence: r.Sequence, Number: s.End.Number + 1, Count: uint32(len(r.Messages)), Time: r.Time, Sum: keyedSum(r.Sequence, r.Messages)}
	}
	for _, m := range r.Leave {
		delete(s.Members, m.ID)
	}
	if r.Join != nil {
		s.Members[r.Join.ID] = *r.Join
	}
	if len(r.Messages) > 0 || r.Reply != nil || r.Join != nil || len(r.Leave) > 0 {
		s.last().Newest, s.oldest = max(s.last().Newest, r.Time), cmp.Or(s.oldest, r.Time)
	}
	if r.Position != nil {
		s.Positions[r.Position.Name] = r.Position.Number
	}
	delete(s.Positions, r.Forget)
	for _, id := range r.Revoke {
		delete(s.Rights, id)
	}
	if r.Grant != nil {
		s.Rights[r.Grant.ID] = *r.Grant
	}
	s.End = next
}

// CheckpointDue reports whether the last segment is large or old enough to end.
func (s *State) CheckpointDue(now int64) bool {
	if s.End.Offset-s.last().Start.Offset >= max(minSegment, checkpointShare*s.checkpointSize) || len(s.Senders) >= 2*maxSenders {
		return true
	}
	age := int64(s.Settings.MaxAge)
	return age > 0 && s.oldest != 0 && now-s.oldest > age/ageSegments && len(s.Segments) < fewSegments
}

// Checkpoint begins a segment and appends its bytes to b.
func (s *State) Checkpoint(b []byte, now int64) []byte {
	byAge := slices.SortedFunc(maps.Keys(s.Senders), func(a, b uint64) int {
		return cmp.Or(cmp.Compare(s.Senders[a].Time, s.Senders[b].Time), cmp.Compare(a, b))
	})
	for _, id := range byAge {
		if t := s.Senders[id].Time; len(s.Senders) > maxSenders || now-t > int64(senderMemory) {
			s.Forgotten = max(s.Forgotten, t)
			delete(s.Senders, id)
		}
	}
	s.Segments = append(s.Segments, Segment{Start: s.End})
	b = s.Append(b, &Record{Time: now, Checkpoint: wire.MustMarshal(s)})
	s.checkpointSize, s.oldest = s.End.Offset-s.last().Start.Offset, 0
	return b
}

// Expired returns how many of the oldest segments retention gives up. A port keeps its unacknowledged messages,
// and if space has run out, nothing else.
func (s *State) Expired(now int64, full bool) (n int) {
	for ; n+1 < len(s.Segments); n++ {
		next := s.Segments[n+1].Start
		large := s.End.Offset-next.Offset >= uint64(s.Settings.MaxBytes)
		old := s.Settings.MaxAge > 0 && now-s.Segments[n].Newest > int64(s.Settings.MaxAge)
		if s.Settings.Port && next.Number > s.Positions[Receiver] || !large && !old && !(full && s.Settings.Port) {
			break
		}
	}
	return n
}

// NeedsReserve reports whether a receiver, a reader or a revocation may have to write when no space is left.
func (s *State) NeedsReserve() bool {
	return s.Settings.Port || len(s.Members)+len(s.Positions)+len(s.Rights) > 0
}

// Space returns how many more messages the log accepts now.
func (s *State) Space() uint64 {
	if !s.Settings.Port {
		return MaxBatch
	}
	return uint64(s.Settings.Capacity) - min(s.queued(), uint64(s.Settings.Capacity))
}

func (s *State) queued() uint64 { return s.End.Number - min(s.Positions[Receiver], s.End.Number) }

// Info describes the log. Without details it has only the settings.
func (s *State) Info(details bool) *api.ChannelInfo {
	set := s.Settings
	info := &api.ChannelInfo{Settings: &api.ChannelSettings{Port: set.Port, MaxBytes: set.MaxBytes, MaxAgeNanos: int64(set.MaxAge), Capacity: set.Capacity}}
	if !details {
		return info
	}
	info.First, info.Last, info.Positions = s.First(), s.End.Number, map[string]uint64{}
	if set.Port {
		info.Queued = s.queued()
	}
	for name, number := range s.Positions {
		info.Positions[api.Text(name)] = number
	}
	for _, id := range slices.Sorted(maps.Keys(s.Members)) {
		m := s.Members[id]
		info.Members = append(info.Members, &api.ChannelMember{Name: api.Text(m.Name), Durable: m.Durable, Answers: m.Answers, Uid: m.UID})
	}
	for _, id := range slices.Sorted(maps.Keys(s.Rights)) {
		info.Rights = append(info.Rights, &api.ChannelRight{Id: id, Kind: s.Rights[id].Kind, UnixNanos: s.Rights[id].Time})
	}
	return info
}
