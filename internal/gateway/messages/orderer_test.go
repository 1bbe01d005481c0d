package messages

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/gateway/messages/msglog"
)

func TestCheckpointMakesWayAtAFullQuota(t *testing.T) {
	for level, segments := range map[int]int{writeAll: 2, writeNoMessages: 1} {
		file := msglog.New(msglog.Settings{MaxBytes: 1 << 20}, 1)
		h, err := msglog.ParseHeader(file, uint64(len(file)))
		if err != nil {
			t.Fatal(err)
		}
		s, err := msglog.Load(func(offset, n uint64) ([]byte, error) { return file[offset:][:n], nil }, h)
		if err != nil {
			t.Fatal(err)
		}
		s.Append(nil, &msglog.Record{Messages: []msglog.Body{{Data: make([]byte, 64<<10)}}})
		ack := &call{req: &api.ChannelRequest{Op: api.ChannelRequest_ACK, Name: "x", Number: 1}}
		o := &orderer{log: logFile{state: s}, waiting: []*call{ack}}
		if o.decide(t.Context(), 2, false, level, nil); s.Positions["x"] != 1 || len(s.Segments) != segments {
			t.Errorf("level %d: %v; %+v", level, ack.err, s)
		}
	}
}

func TestBatchWaitsForTheLastSenders(t *testing.T) {
	for _, c := range []struct {
		name      string
		streaming map[string]bool
		calls     int
		waits     time.Duration
	}{
		{"one sender", map[string]bool{"a": true}, 1, 0},
		{"both return", map[string]bool{"a": true, "b": true}, 2, time.Millisecond},
		{"one has stopped", map[string]bool{"a": true, "b": true, "c": true}, 2, maxLinger},
	} {
		synctest.Test(t, func(t *testing.T) {
			from := func(sender string) *call { return &call{req: &api.ChannelRequest{Sender: []byte(sender)}} }
			began := time.Now()
			o := &orderer{calls: make(chan *call, 1), streaming: c.streaming, lingerUntil: began.Add(maxLinger)}
			defer time.AfterFunc(time.Millisecond, func() { o.calls <- from("b") }).Stop()
			if o.gather(from("a")); len(o.waiting) != c.calls || time.Since(began) != c.waits || len(o.streaming) > 0 {
				t.Errorf("%s: %d calls after %v, still expecting %v", c.name, len(o.waiting), time.Since(began), o.streaming)
			}
		})
	}
}
