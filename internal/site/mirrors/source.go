package mirrors

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/archive"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datapolicy"
	"github.com/unum-os/unum/internal/site/sites"
	"github.com/unum-os/unum/internal/volume/volumes"
)

const (
	// methodPull is called on a site: pullRequest -> pullReply, with a backup as the body unless the mirror is current.
	methodPull = "mirror.pull"
	// methodOwners is called on a site: a volume's name -> the names of its files' owners, by UID.
	methodOwners = "mirror.owners"
	// maxBases bounds pullRequest.Have.
	maxBases = 1000
	// maxNested bounds pullReply.Nested.
	maxNested = 1000
	// maxOwners bounds the reply of methodOwners.
	maxOwners = 4000
	// snapshotRest is the least time between two snapshots for one mirror. Each makes all nodes flush.
	snapshotRest = 500 * time.Millisecond
)

// transfer leads from one snapshot to another.
type transfer struct {
	Base   string           `cbor:"1,keyasint,omitempty"` // empty for a full copy
	Target string           `cbor:"2,keyasint,omitempty"` // equal to Base if nothing has changed
	At     archive.Position `cbor:"3,keyasint,omitzero"`
}

type pullRequest struct {
	Volume string   `cbor:"1,keyasint"`
	Have   []string `cbor:"2,keyasint,omitempty"` // the mirror's snapshots, the best base first
	Resume transfer `cbor:"3,keyasint,omitzero"`
	Limit  uint64   `cbor:"4,keyasint,omitempty"` // bytes per second

	Omit       bool        `cbor:"5,keyasint,omitempty"` // look for lost files first, and leave them out
	BaseGaps   []ids.Inode `cbor:"6,keyasint,omitempty"` // what the incomplete state in Have lacks
	ResumeGaps []ids.Inode `cbor:"7,keyasint,omitempty"` // what the target of Resume lacks
	Keeps      bool        `cbor:"8,keyasint,omitempty"` // always set: a source of release 0.5 otherwise refuses to replace the mirror's state
}

type pullReply struct {
	Transfer transfer `cbor:"1,keyasint"`
	Require  string   `cbor:"2,keyasint,omitempty"` // the mirror must require these labels too
	Gaps     gaps     `cbor:"3,keyasint,omitzero"`  // of the target, unless the transfer is resumed
	Nested   []string `cbor:"4,keyasint,omitempty"` // some volumes that are mounted inside this one

	RolledBack bool `cbor:"5,keyasint,omitempty"` // an administrator has rolled the volume back since the base
}

// granted returns a volume that a site may mirror. The refusal does not tell whether the volume exists.
func (s *Service) granted(to *sites.Link, name string) (state.Volume, error) {
	v, err := s.cfg.State.View().VolumeNamed(name)
	if err != nil || !slices.Contains(to.Mirrorable, v.ID) {
		return v, errs.E(errs.Unauthorized, "", "", "volume %.100q is not granted for mirroring", name)
	}
	if catalog.SettingsOf(v).Mirror.Site != "" {
		return v, errs.E(errs.Invalid, "", "", "volume %s is itself a mirror", name)
	}
	return v, datapolicy.Rules{View: s.cfg.State.View()}.Check(to.Subject(), v)
}

func (s *Service) serveOwners(ctx context.Context, from *sites.Link, request []byte) (any, func(io.Writer) error, error) {
	var name string
	if err := wire.Unmarshal(request, &name); err != nil {
		return nil, nil, err
	}
	v, err := s.granted(from, name)
	if err != nil {
		return nil, nil, err
	}
	owners := map[uint32]string{}
	return owners, nil, s.read(ctx, v.ID, func(now meta.View) error {
		root, err := now.GetAttr(v.ID.Root()) // Owners does not count it
		if err != nil {
			return err
		}
		owners[root.Uid] = s.userName(root.Uid)
		return now.Owners(func(o meta.OwnerUsage) bool {
			owners[o.UID] = s.userName(o.UID)
			return len(owners) < maxOwners
		})
	})
}

// userName returns "" for an unknown UID.
func (s *Service) userName(uid uint32) string {
	u, _ := s.cfg.State.View().UserByUID(uid)
	return cmp.Or(u.Name, s.cfg.People().Name(idmap.User, uid))
}

func (s *Service) servePull(ctx context.Context, from *sites.Link, request []byte) (any, func(io.Writer) error, error) {
	var q pullRequest
	if err := wire.Unmarshal(request, &q); err != nil {
		return nil, nil, err
	}
	v, err := s.granted(from, q.Volume)
	if err != nil {
		return nil, nil, err
	}
	release, err := s.acquire(ctx, fmt.Sprint("send ", from.Tag, " ", v.ID), 1)
	if err != nil {
		return nil, nil, err
	}
	base, target, resumed, err := s.choose(asDaemon(ctx), v, from.Tag, &q)
	rested := time.Now().Add(snapshotRest)
	done := func() { time.AfterFunc(time.Until(rested), release) }
	reply := pullReply{Require: catalog.SettingsOf(v).Require, Nested: s.nestedIn(v)}
	src := s.source(ctx, v, archive.Position{})
	var since *meta.Snapshot
	if base.ID != 0 {
		since = &base
	}
	if isIncomplete(base.Name) {
		src.Gaps.Then = q.BaseGaps
	}
	switch {
	case resumed:
		if src.From = &q.Resume.At; isIncomplete(target.Name) {
			src.Gaps.Now = q.ResumeGaps
		}
	case err == nil && q.Omit && base != target:
		var g gaps
		if g, err = findGaps(ctx, src, target, since); len(g.Inodes) > 0 {
			reply.Gaps, src.Gaps.Now, target.Name = g, g.Inodes, g.State
		}
	}
	if err == nil && since != nil && base != target {
		err = src.Look(func(now meta.View) (err error) {
			reply.RolledBack, err = volumes.RolledBack(now, v.ID, base, target)
			return err
		})
	}
	reply.Transfer = transfer{base.Name, target.Name, *src.From}
	if err != nil || base == target {
		done()
		return reply, nil, err
	}
	return reply, func(w io.Writer) error {
		defer done()
		err := archive.Send(ctx, &paced{ctx: ctx, w: w, rate: q.Limit}, src, target, since)
		if errs.Has(err, errs.Invalid) { // the snapshot was taken during a restore, so resuming would never succeed
			err = errors.Join(err, s.dropSnapshot(asDaemon(ctx), v, sourceName(target.Name)))
		}
		return err
	}, nil
}

// nestedIn lists the volumes that are mounted inside a volume, and are therefore no part of its transfers.
func (s *Service) nestedIn(outer state.Volume) (names []string) {
	for _, v := range s.cfg.Catalog.AllVolumes() {
		if v.Dir.Volume() == outer.ID && v.State == state.VolumeMounted && len(names) < maxNested {
			names = append(names, v.Name)
		}
	}
	return names
}

// namedAs finds the snapshot of which a mirror has a state, and gives it that state's name. An incomplete state is
// of no use without its gaps.
func (h history) namedAs(name string, lacks []ids.Inode) meta.Snapshot {
	s := h.named(sourceName(name))
	if s.ID == 0 || isIncomplete(name) && (len(lacks) == 0 || len(lacks) > maxGaps || !slices.IsSorted(lacks)) {
		return meta.Snapshot{}
	}
	s.Name = name
	return s
}

// choose returns the snapshots of the next transfer under the mirror's names, and deletes the site's others.
func (s *Service) choose(ctx context.Context, v state.Volume, tag string, q *pullRequest) (base, target meta.Snapshot, resumed bool, err error) {
	var all history
	var changed uint64
	var inUse bool
	look := func(now meta.View) error {
		var failed [3]error
		all, failed[0] = now.Snapshots()
		changed, failed[1] = now.LastChanged()
		inUse, failed[2] = server.InUse(now)
		all = all.sent()
		return errors.Join(failed[:]...)
	}
	if err = s.read(ctx, v.ID, look); err != nil {
		return base, target, false, err
	}
	base, target = all.namedAs(q.Resume.Base, q.BaseGaps), all.namedAs(q.Resume.Target, q.ResumeGaps)
	if base.Name == q.Resume.Base && tagOf(sourceName(target.Name)) == tag && base.ID < target.ID {
		return base, target, true, nil
	}
	base = meta.Snapshot{}
	for i := 0; base.ID == 0 && i < min(len(q.Have), maxBases); i++ {
		base = all.namedAs(q.Have[i], q.BaseGaps)
	}
	for _, x := range all {
		if err == nil && x.ID != base.ID && tagOf(x.Name) == tag {
			err = s.dropSnapshot(ctx, v, x.Name)
		}
	}
	complete := !isIncomplete(base.Name) // otherwise lost content may have returned, without a change of the volume
	if err != nil || complete && base.ID > changed && !inUse {
		return base, base, false, err
	}
	name := newName(s.cfg.Clock.Wall(), tag)
	if _, err = s.cfg.Volumes.Snapshot(ctx, &api.SnapshotRequest{Volume: v.Name, Name: name}); err == nil {
		err = s.read(ctx, v.ID, look)
	}
	if target = all.named(name); err != nil || target.ID == 0 {
		return base, target, false, cmp.Or(err, error(errs.E(errs.NotFound, "", "", "snapshot %s was deleted at once", name)))
	}
	if complete && base.ID > changed && all.named(base.Name) == base {
		return base, base, false, s.dropSnapshot(ctx, v, name)
	}
	return base, target, false, nil
}

// paced limits the bytes per second, unless rate is 0.
type paced struct {
	ctx  context.Context
	w    io.Writer
	rate uint64
	due  time.Time
}

const (
	// pacedPiece is the most bytes between two pauses.
	pacedPiece = 32 << 10
	// pacedCredit is how much unused time a limited transfer can make up for.
	pacedCredit = 100 * time.Millisecond
)

func (p *paced) Write(b []byte) (int, error) {
	if p.rate == 0 {
		return p.w.Write(b)
	}
	for piece := range slices.Chunk(b, pacedPiece) {
		if time.Since(p.due) > pacedCredit {
			p.due = time.Now().Add(-pacedCredit)
		}
		if p.due = p.due.Add(time.Duration(uint64(len(piece)) * uint64(time.Second) / p.rate)); !clock.Sleep(p.ctx, time.Until(p.due)) {
			return 0, context.Cause(p.ctx)
		}
		if _, err := p.w.Write(piece); err != nil {
			return 0, err
		}
	}
	return len(b), nil
}
