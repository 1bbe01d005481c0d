package sitefs

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

type handler = func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error)

// peers implements client.Peers. Its nodes are the imaginary leaders of the mounts.
type peers struct{ s *Service }

func (p peers) Handle(method string, h handler) { p.s.callbacks[method] = h }

func (p peers) Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	if method == server.MethodWhere {
		resp.(*server.WhereReply).Leader = to
		return nil, nil
	}
	m := p.s.mount(ids.Volume(to))
	if m == nil {
		return nil, errs.NotLeader.Err()
	}
	return m.storage.Call(ctx, to, method, req, data, resp)
}

// Bulk and Handle complete remote.RPC.
func (*mount) Bulk(...string)         {}
func (*mount) Handle(string, handler) {}

// Call implements remote.RPC. Whatever keeps a request from its leader counts as an outage, because a refused flush would lose its changes.
func (m *mount) Call(ctx context.Context, _ ids.Node, method string, req any, envelope []byte, resp any) ([]byte, error) {
	cfg, method := &m.s.cfg, strings.TrimPrefix(method, server.UntrustedPrefix)
	if !slices.Contains(Methods, method) {
		return nil, errs.E(errs.NotSupported, method, "", "not in a remote volume")
	}
	name := cfg.UserName(m.uid)
	if name == "" || method == server.MethodApply && !cfg.Current() {
		return nil, errs.E(errs.Unavailable, method, "", "this node is waiting for its own cluster")
	}
	if q, ok := req.(server.ApplyRequest); ok && !q.Prompt && len(q.Ops) > 0 && (q.Own || q.Ops[0].Kind == meta.OpWrite || q.Ops[0].Kind == meta.OpSetAttr) {
		method = MethodFlush
	}
	var r Reply
	sent := clock.Now()
	err := cfg.Call(ctx, m.link, method, Call{Client: uint64(cfg.Self)<<numberBits | uint64(m.number-ids.FirstRemote), Limit: Remaining(ctx),
		Volume: m.volume, User: name, UID: m.user.UID, Body: wire.MustMarshal(m.outgoing(req)), Envelope: envelope}, &r)
	switch {
	case r.Revoked || errs.Has(err, errs.NotFound) || m.revoked():
		m.revoke()
		return nil, errs.E(errs.Stale, method, "", "the user's access has ended")
	case errs.Has(err, errs.Timeout), errs.Has(err, errs.Interrupted):
		return nil, err
	case errs.Has(err, errs.NotSupported) && method == server.MethodRunning: // a node on the way runs release 0.5
		return nil, err
	case err != nil:
		return nil, errs.E(errs.Unavailable, method, "", "%s", errs.Line(err))
	}
	if r.Time != 0 {
		least := time.Unix(0, r.Time).Sub(clock.Cluster())
		m.time.Correct(least, max(least, least+clock.Now().Sub(sent)))
	}
	if err = r.Decode(resp); resp == nil {
		return r.Status, err
	} else if err != nil {
		reflect.ValueOf(resp).Elem().SetZero()
		return nil, err
	}
	if err = m.incoming(req, resp); err != nil {
		cfg.Log.Warn("a site has sent an invalid reply", "in", m.String(), "method", method)
		return nil, err
	}
	return r.Status, nil
}

// Callback answers one of the Callbacks of a site.
func (s *Service) Callback(ctx context.Context, from ids.Link, method string, c *Call) Reply {
	var about server.Caller
	if err := wire.Unmarshal(c.Body, &about); err != nil {
		return NewReply(nil, nil, err)
	}
	m := s.mount(ids.FirstRemote + ids.Volume(c.Client&(1<<numberBits-1)))
	if m == nil || m.link != from || m.volume.Group() != about.Group { // the node has rebooted
		return NewReply(s.callbacks[method](ctx, 0, wire.MustMarshal(server.Caller{}), nil))
	}
	request := reflect.New(Callbacks[method]).Interface()
	if err := cmp.Or(wire.Unmarshal(c.Body, request), m.incoming(nil, request)); err != nil {
		return NewReply(nil, nil, err)
	}
	reply, _, err := s.callbacks[method](ctx, ids.Node(m.number), wire.MustMarshal(request), nil)
	if err == nil && reply != nil {
		reply = m.outgoing(reply)
	}
	return NewReply(reply, nil, err)
}
