package client

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/server"
)

// measuredPort notes the size of the last call that renewed a set of sessions.
type measuredPort struct {
	port
	bytes atomic.Int64
}

func (p *measuredPort) Call(ctx context.Context, to ids.Node, m string, req any, data []byte, resp any) ([]byte, error) {
	out, err := p.port.Call(ctx, to, m, req, data, resp)
	if m == server.MethodRenewSet {
		p.bytes.Store(int64(len(wire.MustMarshal(req)) + len(wire.MustMarshal(resp))))
	}
	return out, err
}

// unconfirmedReplica can lose its majority without noticing.
type unconfirmedReplica struct {
	server.Replica
	alone atomic.Bool
}

func (r *unconfirmedReplica) Confirm(ctx context.Context) error {
	if r.alone.Load() {
		<-ctx.Done()
		return errs.Timeout.Err()
	}
	return r.Replica.Confirm(ctx)
}

func TestSessionsAreRenewedTogether(t *testing.T) {
	t.Parallel()
	volumes := []ids.Volume{1, 2, 3, 4, 5, 6, 7, 8}
	w := newWoods(t, volumes...)
	weak := &unconfirmedReplica{Replica: w.host.Group(volumes[0].Group())}
	w.servers.Drop(volumes[0].Group())
	w.servers.Add(volumes[0].Group(), weak, w.states[volumes[0]], w.b)
	p := &measuredPort{port: port{w.hub, 2}}
	tr := w.treeAt(p, 2)
	for _, v := range volumes {
		_, err := tr.Entries(w.ctx, v.Root())
		w.ok(err)
	}
	rounds := func(n int64) {
		n += w.hub.calls(server.MethodRenewSet).Load()
		w.until(func() bool { return w.hub.calls(server.MethodRenewSet).Load() >= n })
	}
	quiet := func() bool {
		single, expires := w.hub.calls(server.MethodRenew).Load(), tr.at(volumes[1].Root()).sess.Expires()
		rounds(2)
		return w.hub.calls(server.MethodRenew).Load() == single && p.bytes.Load() < 24 && tr.at(volumes[1].Root()).sess.Expires() > expires
	}
	w.until(quiet)

	var lost atomic.Bool
	lose := func(_ ids.Node, method string) error {
		if method == server.MethodRenewSet && !lost.Swap(true) {
			return errs.Unavailable.Err()
		}
		return nil
	}
	w.hub.late.Store(&lose)
	w.until(lost.Load)
	w.until(quiet)

	weak.alone.Store(true)
	w.until(func() bool { return !tr.at(volumes[0].Root()).sess.Ready() })
	for _, v := range append(volumes[1:], 0) {
		if !tr.at(v.Root()).sess.Ready() {
			t.Errorf("the session with volume %d has expired with that of another volume", v)
		}
	}
	weak.alone.Store(false)
	w.until(tr.at(volumes[0].Root()).sess.Ready)
	w.until(quiet)
}
