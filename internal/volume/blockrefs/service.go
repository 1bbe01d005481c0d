// Package blockrefs connects the nodes that hold blocks with the leaders of the volumes that reference them.
//
// A holder asks a volume's leader by RPC, and needs no replica. The leader answers behind a read barrier. It also
// sends a hint to the holders concerned when a journal grows, and to all when it is elected, so nobody polls. Each
// node verifies the indexes of its replicas, and does not answer from a wrong one.
//
// On failure: a hint is repeated until its receiver has it or leaves the cluster. A holder makes up for the hints
// that a crash loses by asking for the heads.
package blockrefs

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/blockindex"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
)

// The methods, which only storage nodes may call.
const (
	methodRead       = "refs.read"       // request with Query -> claims.Page
	methodReferences = "refs.references" // request with Names -> claims.Answer
	methodHeads      = "refs.heads"      // -> heads of the volumes that the node leads
	methodHint       = "refs.hint"       // heads
)

type request struct {
	Volume ids.Volume      `cbor:"1,keyasint,omitempty"`
	Query  claims.Query    `cbor:"2,keyasint,omitzero"`
	Names  []ids.BlockName `cbor:"3,keyasint,omitempty"`
}

// heads holds the cursors at the ends of some journals.
type heads = map[ids.Volume]uint64

// Config holds the dependencies of a Service.
type Config struct {
	Log      *slog.Logger
	RPC      *rpc.Endpoint
	Catalog  *catalog.Catalog
	Replicas *replicas.Set
	Claims   *claimdb.DB
	Alive    func(ids.Node) bool
	Hint     func(map[ids.Volume]uint64) // receives this node's hints; must not block
}

// Service implements block.Volumes, and answers it for the volumes that this node leads.
type Service struct {
	cfg      Config
	wake     chan struct{}
	applied  atomic.Uint64
	verifier *blockindex.Verifier
	builds   blockindex.Builds

	mu      sync.Mutex
	changed map[ids.Volume]bool // as in announce
	unsent  map[ids.Node]heads  // has a key for each node with a running sender
}

// New creates the Service and registers its handlers.
func New(cfg Config) (_ *Service, err error) {
	s := &Service{cfg: cfg, wake: make(chan struct{}, 1), changed: map[ids.Volume]bool{}, unsent: map[ids.Node]heads{}}
	s.verifier, err = blockindex.NewVerifier(blockindex.VerifierConfig{Log: cfg.Log, DB: cfg.Claims, Replicas: s.localVolumes, View: s.viewLocal, Rebuild: s.rebuildIndex})
	if err != nil {
		return nil, err
	}
	s.handle(methodRead, func(view meta.View, q *request) (any, error) { return blockindex.Read(view, q.Query) })
	s.handle(methodReferences, func(view meta.View, q *request) (any, error) { return blockindex.References(view, q.Names) })
	cfg.RPC.Handle(methodHeads, s.serveHeads)
	cfg.RPC.Handle(methodHint, s.serveHint)
	return s, nil
}

// handle registers a linearizable query of a local replica.
func (s *Service) handle(method string, answer func(meta.View, *request) (any, error)) {
	s.cfg.RPC.Handle(method, func(ctx context.Context, _ ids.Node, req, _ []byte) (resp any, _ []byte, err error) {
		var q request
		if err := wire.Unmarshal(req, &q); err != nil {
			return nil, nil, err
		}
		host := s.cfg.Replicas.Host()
		absent := errs.E(errs.NotLeader, method, "", "this node has no replica of volume %d", q.Volume)
		g := host.Group(q.Volume.Group())
		if g == nil {
			return nil, nil, absent
		}
		if _, err := g.ReadIndex(ctx); err != nil {
			return nil, nil, err
		}
		snap := host.State().NewSnapshot()
		defer snap.Close() // it fails only if it is closed already
		// An erased replica would look like a volume that references nothing.
		if host.Group(g.ID()) != g || !g.IsLeader() {
			return nil, nil, absent
		}
		if err := s.verifier.Trust(q.Volume); err != nil {
			return nil, nil, err
		}
		resp, err = answer(meta.NewView(snap, g.Space()), &q)
		return resp, nil, err
	})
}

// List returns all volumes that existed when the call began.
func (s *Service) List(ctx context.Context) (all []ids.Volume, err error) {
	if err := s.cfg.Catalog.Sync(ctx); err != nil {
		return nil, err
	}
	for _, v := range s.cfg.Catalog.AllVolumes() {
		all = append(all, v.ID)
	}
	return all, nil
}

// Deleted reports whether the cluster state has assigned a volume's number and no longer lists it.
func (s *Service) Deleted(v ids.Volume) bool { return s.cfg.Catalog.Deleted(v) }

// Heads returns the cursors at the ends of the journals of the volumes that a node leads.
func (s *Service) Heads(ctx context.Context, node ids.Node) (all map[ids.Volume]uint64, err error) {
	_, err = s.cfg.RPC.Call(ctx, node, methodHeads, struct{}{}, nil, &all)
	return all, err
}

// Read asks a volume for its changes or its blocks.
func (s *Service) Read(ctx context.Context, v ids.Volume, q claims.Query) (page claims.Page, err error) {
	err = s.call(ctx, v, methodRead, request{Volume: v, Query: q}, &page)
	return page, err
}

// References asks a volume which of the blocks it references. The answer can cost blocks, so it counts only if this
// node's replicas share the leader's history.
func (s *Service) References(ctx context.Context, v ids.Volume, names []ids.BlockName) (a claims.Answer, err error) {
	if err = s.call(ctx, v, methodReferences, request{Volume: v, Names: names}, &a); err == nil {
		err = s.cfg.Replicas.MatchLeaders(ctx, v) // afterwards, because the leader may change before it answers
	}
	return a, err
}

// Advance asks a volume's leader for the collection that follows number after.
func (s *Service) Advance(ctx context.Context, v ids.Volume, after uint64, urgent bool) error {
	return s.call(ctx, v, server.MethodCollect, server.CollectRequest{Caller: server.Caller{Group: v.Group()}, After: after, Urgent: urgent}, nil)
}

func (s *Service) call(ctx context.Context, v ids.Volume, method string, req, resp any) error {
	if v != 0 && !s.Deleted(v) { // a recovery of the cluster state may have discarded it
		if err := s.cfg.Catalog.FindVolume(ctx, v); err != nil {
			return err
		}
	}
	_, err := s.cfg.Replicas.CallLeader(ctx, state.Volume{ID: v}, method, req, resp)
	return err
}
