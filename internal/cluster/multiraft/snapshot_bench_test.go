package multiraft

import (
	"encoding/binary"
	"net"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/wire"
)

// BenchmarkLargeSnapshot has a host receive a state of 3 GiB and send it to another, and reports the peak memory of the
// process. The values are zeros, to spare the disk. Run it alone, with -benchtime 1x.
func BenchmarkLargeSnapshot(b *testing.B) {
	const keys, valueBytes = 3 << 20, 1 << 10
	n := newNetwork()
	n.more = func(c *Config) { c.Dir = b.TempDir() }
	join := func(h *Host) {
		if err := h.Join(tg); err != nil {
			b.Fatal(err)
		}
		open(b, h)
	}
	first, second := start(b, n, 1, vfs.Default, join), start(b, n, 3, vfs.Default, join)
	m := snapMessage(10, nil)
	m.Snapshot.Metadata.ConfState.Learners = []uint64{1, 3}
	raw, err := proto.Marshal(m)
	if err != nil {
		b.Fatal(err)
	}
	out, in := net.Pipe()
	go func() { // the receiver reports what goes wrong
		s, value := newSnapWriter(out), make([]byte, valueBytes)
		s.frame(frameBegin, wire.MustMarshal(snapBegin{Group: tg, Msg: raw}), nil)
		for i := range uint64(keys) {
			s.add(binary.BigEndian.AppendUint64([]byte{kindData}, i), value)
		}
		s.end()
		wire.ReadFrame(out, 1<<16)
	}()
	if err := first.h.ReceiveSnapshot(b.Context(), 2, in); err != nil {
		b.Fatal(err)
	}
	s := &shipment{w: &worker{h: first.h}, g: first.h.Group(tg), to: 3, term: m.GetTerm()}
	if err := s.send(b.Context()); err != nil {
		b.Fatal(err)
	}
	if v, _, err := second.h.Group(tg).Get(binary.BigEndian.AppendUint64(nil, keys-1)); err != nil || len(v) != valueBytes {
		b.Fatal(len(v), err)
	}
	var u syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	b.ReportMetric(float64(u.Maxrss)/1024, "peak-MiB")
}
