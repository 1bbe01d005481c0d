package shares

import (
	"context"
	"encoding/binary"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// entry is a share on this node.
type entry struct {
	share.Export
	stored            state.Share
	removed, replaced chan struct{}
	gone              atomic.Bool // its directory was removed
}

// is reports whether e has x's settings. A restored share has its old ID, but a new time of creation.
func (e *entry) is(x state.Share) bool {
	return e.ID == x.ID && e.stored.Version == x.Version && e.stored.Created == x.Created
}

// table is one version of the shares. It never changes.
type table struct {
	entries []*entry                       // by name
	exports map[netip.Addr][]*share.Export // by endpoint; the zero address stands for the node's own
}

func newTable(entries []*entry) *table {
	t := &table{entries: entries, exports: map[netip.Addr][]*share.Export{}}
	for _, e := range entries {
		t.exports[e.Address] = append(t.exports[e.Address], &e.Export)
	}
	return t
}

// find returns the share with the ID, or nil.
func (t *table) find(id uint64) *entry {
	if i := slices.IndexFunc(t.entries, func(e *entry) bool { return e.ID == id }); i >= 0 {
		return t.entries[i]
	}
	return nil
}

// endpoint returns the endpoint to which a local address belongs.
func (t *table) endpoint(local netip.Addr) netip.Addr {
	if t.exports[local] != nil {
		return local
	}
	return netip.Addr{}
}

// needs reports whether a share at the endpoint uses the protocol.
func (t *table) needs(p *protocol, at netip.Addr) bool {
	return slices.ContainsFunc(t.exports[at], p.usedBy)
}

func (t *table) needsAnywhere(p *protocol) bool {
	return slices.ContainsFunc(t.entries, func(e *entry) bool { return p.usedBy(&e.Export) })
}

// allows reports whether a share at the endpoint admits the client over the protocol.
func (t *table) allows(p *protocol, at, client netip.Addr) bool {
	return slices.ContainsFunc(t.exports[at], func(e *share.Export) bool { return p.usedBy(e) && e.Allows(client) })
}

// load brings the table up to date with the local replica of the cluster state.
func (s *Service) load() error {
	s.loading.Lock()
	defer s.loading.Unlock()
	list, err := s.cfg.State.View().Shares()
	if err != nil {
		return err
	}
	old := s.table.Load()
	if slices.EqualFunc(list, old.entries, func(a state.Share, b *entry) bool { return b.is(a) }) {
		return nil
	}
	entries := make([]*entry, len(list))
	for i, x := range list {
		was := old.find(x.ID)
		if entries[i] = was; was != nil && was.is(x) {
			continue
		}
		if entries[i], err = s.newEntry(x); err != nil {
			return err
		}
		if e := entries[i]; was != nil && was.Address == e.Address && was.Root == e.Root {
			e.removed, e.Removed = was.removed, was.removed
			e.gone.Store(was.gone.Load())
		}
	}
	next := newTable(entries)
	for _, e := range old.entries {
		if now := next.find(e.ID); now == nil || now.removed != e.removed {
			close(e.removed)
		} else if now != e {
			defer close(e.replaced)
		}
	}
	s.table.Store(next)
	s.changed.Notify()
	return nil
}

func (s *Service) newEntry(x state.Share) (_ *entry, err error) {
	e := &entry{stored: x, replaced: make(chan struct{}), removed: make(chan struct{})}
	e.Share = share.Share{
		ID: x.ID, Name: x.Name, Path: x.Path, Root: sharefs.ID{Inode: x.Root},
		NFS: x.NFS, S3: x.S3, WebDAV: x.WebDAV, ReadOnly: x.ReadOnly, NoRootSquash: x.NoRootSquash, AnyPort: x.AnyPort,
		Public: x.Public, CORS: x.CORS,
	}
	if e.Allow, err = parseNetworks(x.Allow); err == nil && x.Address != "" {
		e.Address, err = netip.ParseAddr(x.Address)
	}
	if err != nil {
		return nil, errs.E(errs.Corrupt, "read share", x.Name, "%w", err)
	}
	e.Removed, e.Replaced = e.removed, e.replaced
	e.FS = s.cfg.Files.Open(sharefs.Options{Root: e.Root, ReadOnly: x.ReadOnly, Snapshots: true, Allows: s.cfg.Allows(x.Name, x.ID),
		HandleKey: s.cfg.Secret.Derive("file handles", binary.BigEndian.AppendUint64(nil, x.ID))})
	return e, nil
}

const (
	// directoryEvery is how often a node checks that the shared directories exist. A check may recall another
	// node's lease.
	directoryEvery = 30 * time.Second
	// directoryLimit bounds the check of one directory, whose volume may have no leader.
	directoryLimit = 2 * time.Second
)

// checkDirectory notes in e.gone whether the share's directory was removed. It returns an error if it cannot tell.
func (e *entry) checkDirectory(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, directoryLimit)
	defer cancel()
	_, err := e.FS.As(inproc.Who{}).Root(ctx)
	gone := errs.Has(err, errs.Stale) || errs.Has(err, errs.NotFound)
	if err != nil && !gone {
		return err
	}
	e.gone.Store(gone)
	return nil
}

func (s *Service) watchDirectories(ctx context.Context) {
	for clock.Sleep(ctx, directoryEvery) {
		for _, e := range s.table.Load().entries {
			e.checkDirectory(ctx) // other health conditions report an unreachable volume
		}
	}
}
