package hostfs

import (
	"context"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/fusefs"
)

// lossy calls a server. If outage is set, it runs in place of the next answer.
type lossy struct {
	noRPC
	s      *Server
	outage func()
}

func (l *lossy) Call(ctx context.Context, _ ids.Node, _ string, req any, data []byte, resp any) ([]byte, error) {
	q := req.(request)
	q.As = nil // no watches, whose goroutine would keep the clock from advancing
	a, out, err := l.s.serve(ctx, 2, wire.MustMarshal(q), data)
	if outage := l.outage; outage != nil {
		l.outage = nil
		outage()
		return nil, errs.Unavailable.Err()
	}
	if err == nil {
		*resp.(*answer) = a.(answer)
	}
	return out, err
}

func TestAppendRunsOnceAcrossAnOutage(t *testing.T) {
	for length, want := range map[time.Duration]error{time.Minute: nil, 2 * time.Hour: syscall.EHOSTDOWN} {
		synctest.Test(t, func(t *testing.T) {
			s, dir := serve(t)
			s.cfg.Patience = func() time.Duration { return time.Hour }
			link := &lossy{s: s}
			disks := New(Config{RPC: link, Down: func(ids.Node) bool { return false }, Patience: func() time.Duration { return 3 * time.Hour }})
			v := newView(disks, 1, Person{}, nil, (*fusefs.Memory)(nil).Log(0))
			if _, _, err := v.ask(t.Context(), request{Op: opCreate, At: place{Path: top}, Name: "f", Handle: 1, Mode: 0o600, Flags: syscall.O_RDWR}, nil); err != nil {
				t.Fatal(err)
			}
			link.outage = func() { s.onPeer(2, false); time.Sleep(length); s.onPeer(2, true) }
			_, _, err := v.ask(t.Context(), request{Op: opWrite, Handle: 1, Flags: syscall.O_APPEND}, []byte("x"))
			if got, _ := os.ReadFile(dir + "/f"); err != want || string(got) != "x" {
				t.Errorf("after %v: %q, %v", length, got, err)
			}
			time.Sleep(2 * time.Hour)
			if open := s.take(s.guest(2, disks.guest), 1) != nil; open != (want == nil) {
				t.Errorf("after %v: open: %v", length, open)
			}
		})
	}
}
