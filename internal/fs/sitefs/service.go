// Package sitefs shows the volumes of other sites in this node's mount.
//
// A mount is one volume as one user has it. It gets a volume number of its own (ids.FirstRemote), under which the ordinary file system
// client serves it, as on a client node. Messages are renumbered and validated where they enter the link.
//
// Invariants: no message of a site can name an inode outside its mount. The client.Tree here is not that of the local volumes, so their
// flushes never wait for a site. Mounts, their writers and their pending changes survive a daemon restart, and a number is never reused.
package sitefs

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Config holds the dependencies of a Service.
type Config struct {
	Self     ids.Node
	Log      *slog.Logger
	Memory   *fusefs.Memory
	Blocks   *SharedCache
	Authors  *authors.Registry // of the local volumes, which knows the jobs
	Patience func() time.Duration
	Save     func(lostfound.Rest, []lostfound.File)

	// Links returns the linked sites by name.
	Links func() map[string]ids.Link
	// Call calls a site. Class NotFound: the link has ended.
	Call func(ctx context.Context, to ids.Link, method string, request, reply any) error
	// UserName returns "" for an unknown user, and Group the primary group.
	UserName func(uid uint32) string
	Group    func(uid uint32) uint32
	// Current reports whether this node knows that none of its jobs has been replaced.
	Current func() bool
	// Irreversible precedes each change by a job, because no checkpoint can roll it back.
	Irreversible func(by vfs.Origin, where fmt.Stringer) error
}

// Service has a node's mounts.
type Service struct {
	cfg       Config
	files     *client.Tree
	callbacks map[string]handler
	started   clock.Instant

	mu       sync.RWMutex
	byNumber map[ids.Volume]*mount // including the revoked ones
	live     map[mountKey]*mount
}

// New continues with the mounts of the previous daemon.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, callbacks: map[string]handler{}, started: clock.Now(), byNumber: map[ids.Volume]*mount{}, live: map[mountKey]*mount{}}
	var writers []*fusefs.Slot
	for slot := range cfg.Memory.Slots() {
		switch slot[0].Load() {
		case fusefs.SlotRemote:
			s.add(slot).inherited = true
		case fusefs.SlotWriter:
			writers = append(writers, slot)
		}
	}
	s.files = client.NewTree(client.Config{Remote: true, Self: cfg.Self, Peers: peers{s}, Memory: cfg.Memory, Log: cfg.Log, Patience: cfg.Patience,
		Changing: func(ctx context.Context, v ids.Volume, onlyLock bool) error {
			return s.mount(v).changing(ctx, onlyLock)
		},
		Own: func(v ids.Volume, c *client.Config) {
			if m := s.mount(v); m != nil {
				m.configure(c)
			}
		}}, s.find)
	s.files.Authors().Jobs = func() ([]authors.Job, bool) { return cfg.Authors.Jobs() } // that is set later
	s.restoreWriters(writers)
	return s
}

func (s *Service) mount(v ids.Volume) *mount {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.byNumber[v]
}

func (s *Service) mounts() []*mount {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.Collect(maps.Values(s.byNumber))
}

func (s *Service) find(_ context.Context, v ids.Volume) error {
	if v == innerVolume { // class NotFound would show an empty directory
		return errs.E(errs.Unauthorized, "", "", "a volume inside a remote volume needs its own grant")
	}
	if m := s.mount(v); m == nil || m.revoked() {
		return errs.Stale.Err()
	}
	return nil
}

// Tree returns the tree that has an inode of a remote volume, or nil.
func (s *Service) Tree(ino ids.Inode) vfs.Tree {
	if m := s.mount(ino.Volume()); m != nil {
		return m.tree()
	}
	return nil
}

// Links returns the linked sites by name.
func (s *Service) Links() map[string]ids.Link { return s.cfg.Links() }

// offerLimit bounds the wait for an Offer.
const offerLimit = 15 * time.Second

func (s *Service) offer(ctx context.Context, link ids.Link, uid uint32) (o Offer, err error) {
	limited, cancel := context.WithTimeout(ctx, offerLimit)
	defer cancel()
	switch err = s.cfg.Call(limited, link, MethodVolumes, s.cfg.UserName(uid), &o); {
	case err == nil && (o.UID == 0 || o.UID == principal.NoUID):
		err = errs.Unauthorized.Err()
	case err != nil && ctx.Err() != nil:
		err = errs.Interrupted.Err()
	case err != nil && !errs.Has(err, errs.NotFound):
		err = syscall.EHOSTDOWN
	}
	maps.DeleteFunc(o.Volumes, func(name string, v ids.Volume) bool {
		return !state.ValidVolumeName(name) || v == 0 || v > ids.MaxVolume
	})
	return o, err
}

// Volumes lists what a site offers a user.
func (s *Service) Volumes(ctx context.Context, link ids.Link, uid uint32) ([]string, error) {
	o, err := s.offer(ctx, link, uid)
	return slices.Sorted(maps.Keys(o.Volumes)), err
}

// Root looks up the root of one of those volumes.
func (s *Service) Root(ctx context.Context, req vfs.Request, link ids.Link, uid uint32, name string) (e vfs.Entry, err error) {
	if !state.ValidVolumeName(name) {
		return e, errs.NotFound.Err()
	}
	for range 2 { // an idle mount learns only now that it was revoked
		var m *mount
		if m, err = s.mountNamed(ctx, link, uid, name); err != nil {
			break
		}
		if e, err = m.tree().Lookup(ctx, req, m.number.Root(), "."); err == nil || !m.revoked() {
			break
		}
	}
	return e, err
}

func (s *Service) mountNamed(ctx context.Context, link ids.Link, uid uint32, name string) (*mount, error) {
	hash := sha256.Sum256([]byte(name))
	key := mountKey{link, uid, binary.BigEndian.Uint64(hash[:])}
	s.mu.RLock()
	m := s.live[key]
	s.mu.RUnlock()
	if m != nil && !m.revoked() {
		m.name.Store(&name)
		return m, nil
	}
	o, err := s.offer(ctx, link, uid)
	if err != nil {
		return nil, err
	} else if o.Volumes[name] == 0 {
		return nil, errs.NotFound.Err()
	}
	gid := s.cfg.Group(uid)
	s.mu.Lock()
	defer s.mu.Unlock()
	if m = s.live[key]; m == nil || m.revoked() {
		number := innerVolume + 1 + ids.Volume(len(s.byNumber))
		if !number.Remote() {
			return nil, errs.E(errs.NoSpace, "", "", "this node has mounted %d remote volumes since its start, which is the limit", len(s.byNumber))
		}
		m = s.add(s.cfg.Memory.Take(fusefs.SlotRemote, pair(number, o.Volumes[name]), uint64(link), key.nameHash, pair(uid, gid), pair(o.UID, o.GID)))
	}
	m.name.Store(&name)
	return m, nil
}

// Flush flushes all mounts.
func (s *Service) Flush(ctx context.Context) error {
	return errs.Wrap(s.files.Settle(ctx), "flush the changes to other sites", "")
}

// InUse reports whether programs have remote files open.
func (s *Service) InUse() bool { return s.files.InUse() }

// ReleaseLeases keeps other sites from waiting for this node while it sleeps.
func (s *Service) ReleaseLeases(ctx context.Context) { s.files.ReleaseLeases(ctx) }

// SetKernel precedes Run.
func (s *Service) SetKernel(k client.Kernel) { s.files.SetKernel(kernel{k, s}) }

// kernel gives the client the other site's IDs.
type kernel struct {
	client.Kernel
	s *Service
}

func (k kernel) Refresh(ctx context.Context, ino ids.Inode) (meta.Attr, error) {
	a, err := k.Kernel.Refresh(ctx, ino)
	if m := k.s.mount(ino.Volume()); m != nil {
		a.Uid, a.Gid = m.owners.ToTree.Of(idmap.User, a.Uid), m.owners.ToTree.Of(idmap.Group, a.Gid)
	}
	return a, err
}

const (
	// sweepEvery is how often the mounts forget jobs that have ended.
	sweepEvery = time.Minute
	// lastFlushLimit bounds the flush when the daemon stops.
	lastFlushLimit = 10 * time.Second
)

// Run serves the mounts until ctx ends. It then flushes their changes, or saves them for unum lost.
func (s *Service) Run(ctx context.Context) error {
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	go func() {
		defer stop()
		for clock.Sleep(ctx, sweepEvery) {
			for _, m := range s.mounts() {
				m.forgetEnded()
			}
		}
		s.files.FlushOrSave(lastFlushLimit)
	}()
	return s.files.Run(serving)
}
