package messages

import (
	"testing"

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
