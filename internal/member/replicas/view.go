package replicas

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/remotekv"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// pinLimit bounds one node's attempt to pin a snapshot, which may need a read barrier.
	pinLimit = 3 * time.Second
	// maxPinMessage bounds the bytes of a pinRequest or pinReply.
	maxPinMessage = 16 << 10
)

// View calls f with a volume as it is at one moment, in the local replica or in another node's. If that node fails
// meanwhile, the view's reads fail with class Unavailable.
func (rs *Set) View(v ids.Volume, f func(meta.View) error) error {
	floor := rs.memory.floor(v)
	snap, err := rs.snapshot(context.Background(), v, floor)
	if err == nil {
		rs.memory.replaceFloor(v, floor, snap.Index)
		return errors.Join(f(meta.NewView(snap, snap.Space)), snap.Close())
	}
	if errs.Has(err, errs.Corrupt) {
		return err
	}
	p := rs.memory.usePin(v)
	if p == nil {
		if p, err = rs.pinAny(v, floor); err != nil {
			return err
		}
		rs.memory.replaceFloor(v, floor, p.index)
		rs.memory.sharePin(v, p)
	}
	defer rs.memory.release(p)
	return f(meta.NewView(p.Reader, multiraft.NewSpace(v.Group())))
}

// snapshot returns the local replica's state, after a read barrier if that is before the index floor.
func (rs *Set) snapshot(ctx context.Context, v ids.Volume, floor uint64) (*multiraft.View, error) {
	absent := errs.E(errs.Unavailable, "read volume", "", "%v has no replica of volume %d", rs.cfg.Self, v)
	r := rs.usable(v)
	if r == nil {
		return nil, absent
	}
	snap, err := r.View()
	if err == nil && snap.Index < floor {
		ctx, cancel := context.WithTimeout(ctx, pinLimit)
		defer cancel()
		if err = snap.Close(); err == nil {
			_, err = r.ReadIndex(ctx)
		}
		if err == nil {
			snap, err = r.View()
		}
	}
	if err == nil && (r.dropped.Load() || snap.Index == 0) { // it would look like an empty volume
		return nil, errors.Join(absent, snap.Close())
	}
	return snap, err
}

// serviceRead is a stream that begins with a pinRequest and a pinReply, and continues as package remotekv says.
const serviceRead = "replica.read"

type pinRequest struct {
	Volume ids.Volume `cbor:"1,keyasint"`
	Floor  uint64     `cbor:"2,keyasint,omitempty"`
}

type pinReply struct {
	Index   uint64 `cbor:"1,keyasint,omitempty"`
	Refusal string `cbor:"2,keyasint,omitempty"`
}

func readMessage(c net.Conn, message any) error {
	f, err := wire.ReadFrame(c, maxPinMessage)
	if err != nil {
		return err
	}
	return wire.Unmarshal(f.Header, message)
}

func (rs *Set) serveRead(ctx context.Context, from ids.Node, c net.Conn) {
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	var q pinRequest
	if readMessage(c, &q) != nil { // the reader has given up
		return
	}
	snap, err := rs.snapshot(ctx, q.Volume, q.Floor)
	if err != nil {
		_ = wire.WriteFrame(c, 0, wire.MustMarshal(pinReply{Refusal: errs.Line(err)}), nil) // the stream ends either way
		return
	}
	if err = wire.WriteFrame(c, 0, wire.MustMarshal(pinReply{Index: snap.Index}), nil); err == nil {
		err = remotekv.Serve(ctx, c, snap)
	}
	if err = errors.Join(err, snap.Close()); err != nil {
		rs.cfg.Log.Debug("a remote view has ended", "from", from.String(), "volume", uint64(q.Volume), "err", err)
	}
}

// pinAny pins a snapshot on the first other holder that answers.
func (rs *Set) pinAny(v ids.Volume, floor uint64) (*pin, error) {
	var last error
	for _, n := range rs.memory.failedLast(rs.Holders(v)) {
		if n == rs.cfg.Self {
			continue
		}
		p, err := rs.pin(n, pinRequest{v, floor})
		if err == nil {
			return p, nil
		}
		if last = err; errors.Is(err, os.ErrDeadlineExceeded) {
			rs.memory.avoid(n)
		}
	}
	return nil, rs.unanswered(v, last)
}

func (rs *Set) pin(n ids.Node, q pinRequest) (*pin, error) {
	c, err := rs.cfg.RPC.Dial(context.Background(), n, serviceRead)
	if err != nil {
		return nil, err
	}
	var r pinReply
	if err = c.SetDeadline(time.Now().Add(pinLimit + whereLimit)); err == nil {
		err = wire.WriteFrame(c, 0, wire.MustMarshal(q), nil)
	}
	if err == nil {
		err = readMessage(c, &r)
	}
	if err == nil && r.Index == 0 {
		err = errors.New(r.Refusal)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return &pin{Reader: remotekv.NewReader(c), node: n, index: r.Index}, nil
}

// unanswered is the error for a volume that no replica has answered for. cause may be nil.
func (rs *Set) unanswered(v ids.Volume, cause error) error {
	if rs.cfg.Catalog.Deleted(v) {
		return errDeleted(v)
	}
	x, listed := rs.Record(v)
	if !listed {
		return errs.E(errs.Unavailable, "read volume", "", "this node does not know volume %d yet", v)
	}
	why := "no replica with a majority answers"
	if cause != nil {
		why += ": " + errs.Line(cause)
	}
	return errs.E(errs.Unavailable, "read volume", x.Name, "%s", why).WithRemedy("unum status")
}

// syncQuery returns an index that has everything that was acknowledged.
var syncQuery = query[struct{}, uint64]{method: "replica.sync", barrier: true,
	answer: func(_ context.Context, _ *Set, g *multiraft.Group, _ struct{}) (uint64, error) {
		return g.Status().Applied, nil
	}}

// Sync waits until views of a volume have everything that was acknowledged before the call.
func (rs *Set) Sync(ctx context.Context, v ids.Volume) error {
	err := rs.SyncEach(ctx, []ids.Volume{v})
	if rs.cfg.Catalog.Deleted(v) {
		return errDeleted(v)
	}
	return err
}

// SyncEach is Sync for many volumes. It ignores those that are deleted.
func (rs *Set) SyncEach(ctx context.Context, volumes []ids.Volume) error {
	for {
		indexes, err := syncQuery.ask(ctx, rs, volumes, struct{}{})
		for v, index := range indexes {
			rs.memory.raiseFloor(v, index)
		}
		if err == nil {
			return nil
		}
		if !clock.Sleep(ctx, leaderRetry) {
			if errors.Is(ctx.Err(), context.Canceled) {
				return errs.E(errs.Interrupted, "read volume", "", "%v", context.Cause(ctx))
			}
			return err
		}
		volumes = slices.DeleteFunc(slices.Clone(volumes), func(v ids.Volume) bool { _, done := indexes[v]; return done })
	}
}
