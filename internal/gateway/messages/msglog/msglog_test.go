package msglog

import (
	"bytes"
	"encoding/hex"
	"flag"
	"hash/crc32"
	"os"
	"reflect"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

var update = flag.Bool("update", false, "rewrite the golden file")

const epoch = int64(1_700_000_000 * time.Second)

var owner = Caller{UID: 1000, Read: true, Write: true, Owner: true}

func source(file []byte) Source {
	return func(offset, n uint64) ([]byte, error) {
		rest := file[min(offset, uint64(len(file))):]
		return rest[:min(n, uint64(len(rest)))], nil
	}
}

func load(file []byte) (*State, error) {
	h, err := ParseHeader(file, uint64(len(file)))
	if err != nil {
		return nil, err
	}
	return Load(source(file), h)
}

// readAll loads a log and reads all its entries.
func readAll(file []byte) (s *State, all []*api.ChannelEntry, err error) {
	if s, err = load(file); err != nil {
		return nil, nil, err
	}
	for q := (Query{}); err == nil && q.Cursor.Offset < s.End.Offset; {
		var entries []*api.ChannelEntry
		entries, err = s.Scan(source(file), &q)
		all = append(all, entries...)
	}
	return s, all, err
}

// memory is a log in memory.
type memory struct {
	*State
	t    testing.TB
	file []byte
}

func newMemory(t testing.TB, want *api.ChannelSettings) *memory {
	settings, err := NewSettings(want)
	if err != nil {
		t.Fatal(err)
	}
	m := &memory{t: t, file: New(settings, epoch)}
	if m.State, err = load(m.file); err != nil {
		t.Fatal(err)
	}
	return m
}

func (m *memory) do(req *api.ChannelRequest, now int64) Outcome {
	out, err := m.Decide(req, owner, now)
	if err != nil {
		m.t.Fatal(err)
	}
	if out.Record != nil {
		m.file = m.Append(m.file, out.Record)
	}
	copy(m.file, m.Header().Bytes())
	return out
}

func send(sender string, sequence uint64, data string) *api.ChannelRequest {
	return &api.ChannelRequest{Op: api.ChannelRequest_SEND, Sender: []byte(sender), Sequence: sequence, Bodies: []*api.ChannelBody{{Data: []byte(data)}}}
}

// sample has every field of a record, before and after a checkpoint.
func sample(t testing.TB) *memory {
	m := newMemory(t, &api.ChannelSettings{MaxAgeNanos: int64(time.Hour)})
	member := &api.ChannelMember{Session: []byte("session"), Name: "reader", Durable: true, Answers: true}
	m.do(&api.ChannelRequest{Op: api.ChannelRequest_JOIN, Member: member}, epoch+1)
	right := m.do(&api.ChannelRequest{Op: api.ChannelRequest_GRANT, Sender: []byte("s"), Sequence: 1, RightKind: api.ChannelRight_SEND_ONCE}, epoch+2).Right
	ask := send("s", 2, "question")
	ask.Ask, ask.Bodies[0].Rights = true, [][]byte{[]byte("right")}
	m.do(ask, epoch+3)
	m.file = m.Checkpoint(m.file, epoch+4)
	m.do(&api.ChannelRequest{Op: api.ChannelRequest_REPLY, Member: member, Sender: []byte("r"), Sequence: 1, Number: 1, ReplyTo: owner.ID([]byte("s")),
		Bodies: []*api.ChannelBody{{Data: []byte("answer"), Failure: "failure"}}}, epoch+5)
	m.do(&api.ChannelRequest{Op: api.ChannelRequest_REVOKE, RightId: right}, epoch+6)
	m.do(&api.ChannelRequest{Op: api.ChannelRequest_LEAVE, Member: member}, epoch+7)
	m.do(&api.ChannelRequest{Op: api.ChannelRequest_FORGET, Name: "reader"}, epoch+8)
	m.do(send("s", 3, "last"), epoch+9)
	return m
}

func TestGoldenBytes(t *testing.T) {
	const golden = "testdata/format1.txt"
	m := sample(t)
	if *update {
		if err := os.WriteFile(golden, []byte(hex.Dump(m.file)), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if want, err := os.ReadFile(golden); err != nil || string(want) != hex.Dump(m.file) {
		t.Errorf("the format has changed (%v):\n%s", err, hex.Dump(m.file))
	}
	s, entries, err := readAll(m.file)
	if err != nil || !reflect.DeepEqual(s, m.State) || len(entries) != 4 || string(entries[3].Body.Data) != "last" || entries[3].Number != 2 {
		t.Errorf("replayed %+v, want %+v; %v; %v", s, m.State, entries, err)
	}
}

func TestAllDamageIsNoticed(t *testing.T) {
	file := sample(t).file
	for i := range file {
		if _, _, err := readAll(file[:i]); !errs.Has(err, errs.Corrupt) {
			t.Errorf("truncated to %d bytes: %v", i, err)
		}
		changed := bytes.Clone(file)
		changed[i] ^= 0x10
		if _, _, err := readAll(changed); err == nil {
			t.Errorf("a change of byte %d went unnoticed", i)
		}
	}
	if _, entries, err := readAll(append(file, "half a batch"...)); err != nil || len(entries) != 4 {
		t.Errorf("with bytes after the end: %v, %v", entries, err)
	}
}

func TestForgottenSenderIsNotDoubled(t *testing.T) {
	m := newMemory(t, nil)
	first := send("first", 1, "a")
	m.do(first, epoch)
	for i := range maxSenders {
		m.do(send(string(order.AppendUint32(nil, uint32(i))), 1, ""), epoch+1)
	}
	m.Checkpoint(nil, epoch+2)
	first.RetryNanos = int64(time.Hour)
	if out, err := m.Decide(first, owner, epoch+int64(time.Hour)); len(m.Senders) != maxSenders || !errs.Has(err, errs.IO) {
		t.Errorf("%d senders; %+v, %v", len(m.Senders), out, err)
	}
	recent := send("recent", 1, "b")
	recent.RetryNanos = int64(time.Second)
	if m.do(recent, epoch+int64(time.Hour)).Record == nil {
		t.Error("a retry that cannot have been forgotten was not sent")
	}
}

func TestForgedSendersAreBounded(t *testing.T) {
	m := newMemory(t, nil)
	for i := range uint64(mostSenders + 1) {
		m.file = m.Append(m.file, &Record{Sender: i + 1})
	}
	copy(m.file, m.Header().Bytes())
	if _, err := load(m.file); !errs.Has(err, errs.Corrupt) {
		t.Error(err)
	}
}

func TestPortKeepsUnacknowledgedMessages(t *testing.T) {
	m := newMemory(t, &api.ChannelSettings{Port: true, MaxBytes: 1, MaxAgeNanos: 1})
	for i := range uint64(3) {
		m.do(send("s", i+1, "a"), epoch)
		m.Checkpoint(nil, epoch)
	}
	for acked := range 4 {
		m.Positions[Receiver] = uint64(acked)
		if n := m.Expired(epoch+int64(time.Hour), true); n != acked {
			t.Errorf("%d segments expire after %d acknowledgements", n, acked)
		}
	}
}

// FuzzLog also gives its input valid checksums, as a forger would, and uses the resulting state.
func FuzzLog(f *testing.F) {
	f.Add(sample(f).file)
	f.Add(newMemory(f, &api.ChannelSettings{Port: true}).file)
	f.Fuzz(func(t *testing.T, file []byte) {
		readAll(file)
		if file = bytes.Clone(file); len(file) < HeaderSize {
			return
		}
		h := Header{ParseCursor(file[8:]), Cursor{Offset: HeaderSize}}
		for rest := file[HeaderSize:]; len(rest) >= framing && uint64(order.Uint32(rest))+framing <= uint64(len(rest)); rest = file[h.End.Offset:] {
			n := order.Uint32(rest) + 4
			order.PutUint32(rest[n:], crc32.Update(h.End.Sum, castagnoli, rest[:n]))
			_, next, err := Decode(source(file), h.End, uint64(len(file)))
			if err != nil {
				break
			}
			h.End = next
		}
		copy(file, h.Bytes())
		s, _, err := readAll(file)
		if err != nil {
			return
		}
		s.Info(true)
		for op := range api.ChannelRequest_FORGET + 1 {
			for _, member := range []*api.ChannelMember{nil, {Name: "x", Durable: true}} {
				req := send("s", uint64(op), "a")
				req.Op, req.Member = op, member
				if out, err := s.Decide(req, owner, epoch); err == nil && out.Record != nil {
					s.Append(nil, out.Record)
				}
			}
		}
		s.Checkpoint(nil, epoch)
		if s.Expired(epoch, true) >= len(s.Segments) {
			t.Error("the last segment expires")
		}
	})
}
