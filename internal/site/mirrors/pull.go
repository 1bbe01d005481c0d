package mirrors

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/archive"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datapolicy"
	"github.com/unum-os/unum/internal/site/sitelink"
	"github.com/unum-os/unum/internal/site/sites"
)

const (
	// freeShare is the part of the cluster's space that mirrors leave to local work: a twentieth.
	freeShare = 20
	// maxFruitless is after how many attempts without progress, about an hour, an increment gives way to a newer one. That
	// may lack the file that is unreachable or too large.
	maxFruitless = 180
	// spaceEvery is after how many bytes a transfer checks that space again.
	spaceEvery = 4 << 20
)

func newAside() string { return archive.Unfinished + "-" + rand.Text() }

// pull makes one request, and reports whether the mirror then has the state that the source had at that time.
func (u *updater) pull(ctx context.Context) (current bool, err error) {
	var p progress
	if len(u.mirror.Progress) > 0 {
		if err := wire.Unmarshal(u.mirror.Progress, &p); err != nil {
			return false, err
		}
	}
	if u.mirror.Shown == 0 {
		release, err := u.acquire(ctx, "copy "+u.settings.Site, transfersAtOnce/2)
		if err != nil {
			return false, err
		}
		defer release()
	}
	release, err := u.acquire(ctx, "pull "+u.settings.Site, transfersAtOnce)
	if err != nil {
		return false, err
	}
	defer release()
	call, hangUp := context.WithCancel(ctx)
	defer hangUp()
	asked := u.cfg.Clock.Wall().UnixNano()
	reply, body, err := u.request(call, p.Transfer)
	t := reply.Transfer
	resumed, kept := t == p.Transfer, keptName(u.shown().Name, u.lacking, &reply)
	switch {
	case err != nil:
		return false, err
	case kept != "" && u.snapshots.named(kept).ID == 0:
		hangUp()
		return false, u.keepShown(ctx, kept)
	case resumed:
	case t.Base != "" && (t.Base != u.shown().Name || len(u.mirror.Progress) > 0):
		hangUp()
		return false, u.rollBack(ctx, u.snapshots.named(t.Base))
	case t.Base == t.Target:
		if u.report(func(st *status) { st.Current = asked }); time.Duration(asked-u.mirror.Current) >= storeEvery {
			err = u.commit(ctx, nil, func(m *meta.Mirror) { m.Current = asked })
		}
		return true, err
	default:
		p = progress{Transfer: t, Aside: newAside(), Asked: asked}
	}
	u.received.Store(0)
	u.report(func(st *status) { st.Copying = true })
	if err = u.saveProgress(ctx, &p); err == nil {
		err = u.apply(ctx, &metered{ctx, u, body}, &p, reply.Gaps, true)
	}
	// After an invalid stream, what has been written cannot be trusted. After a lost file, resuming would fail again.
	if isDamage(err) {
		abandoned := u.saveProgress(ctx, &progress{})
		if u.damaged || abandoned != nil {
			return false, errors.Join(err, abandoned)
		}
		u.damaged = true // the next request makes the source look for lost files
		return false, nil
	}
	if err == nil || p.Transfer != t || t.Base == "" {
		u.fruitless = 0
	} else if u.fruitless++; u.fruitless >= maxFruitless {
		u.fruitless, err = 0, errors.Join(err, u.saveProgress(ctx, &progress{}))
	}
	if err != nil {
		return false, err
	}
	// The snapshot has the time of its completion, from which the previous one ages.
	take := &meta.TakeSnapshot{Name: t.Target, Time: u.cfg.Clock.Wall().UnixNano()}
	err = u.commit(ctx, take, func(m *meta.Mirror) { m.Progress, m.Current = nil, p.Asked })
	if err == nil {
		u.damaged = false
	}
	return err == nil && !resumed, err
}

// isDamage reports whether a transfer has failed because it is invalid, or because the source has lost content.
func isDamage(err error) bool {
	remote := sitelink.RemoteClass(err)
	return errs.Has(err, errs.Corrupt) || remote == errs.IO || remote == errs.Corrupt
}

// request asks the source for the next transfer, and checks the answer. The reply has the gaps of a resumed transfer too.
func (u *updater) request(ctx context.Context, resume transfer) (reply pullReply, body io.Reader, err error) {
	session, err := u.cfg.Sites.Session(ctx, u.settings.Site)
	if err != nil {
		return reply, nil, err
	}
	var unfinished gaps
	if isIncomplete(resume.Target) {
		if err := u.read(ctx, u.volume.ID, func(now meta.View) (err error) {
			unfinished, err = readGaps(now, u.volume.ID, resume.Target)
			return err
		}); err != nil {
			return reply, nil, err
		}
	}
	q := pullRequest{Volume: u.volume.Name, Resume: resume, Limit: u.settings.Limit, BaseGaps: u.lacking.Inodes, ResumeGaps: unfinished.Inodes,
		Omit: u.damaged || u.lacking.State != "" || isIncomplete(resume.Target), Keeps: true}
	if u.lacking.State != "" {
		q.Have = []string{u.lacking.State}
	}
	for _, s := range slices.Backward(append(slices.Clone(u.snapshots), u.shown()).sent()) {
		if len(q.Have) < maxBases {
			q.Have = append(q.Have, s.Name)
		}
	}
	if body, err = session.Open(ctx, methodPull, q, &reply); err == nil && reply.Require != "" {
		err = u.cfg.Volumes.Update(ctx, u.volume.ID, func(set *catalog.VolumeSettings) { set.Require = datapolicy.Merge(set.Require, reply.Require) })
	}
	if err != nil {
		return reply, nil, err
	}
	t := reply.Transfer
	if t == resume {
		reply.Gaps = unfinished
	}
	links, err := u.cfg.Sites.Links()
	if err == nil && !(q.allows(t, u.snapshots, links) && reply.Gaps.validFor(t)) {
		err = errs.E(errs.Corrupt, "", "", "the other site has offered an invalid transfer, from %.60q to %.60q", t.Base, t.Target)
	}
	nested := slices.DeleteFunc(reply.Nested[:min(len(reply.Nested), maxNested)], func(name string) bool { return !state.ValidVolumeName(name) })
	u.report(func(st *status) { st.Nested = nested })
	return reply, body, err
}

// allows checks a source's answer. After a promotion, a site could delete a snapshot that has the tag of its link.
func (q *pullRequest) allows(t transfer, have history, links []*sites.Link) bool {
	tag := tagOf(sourceName(t.Target))
	isNew := have.named(t.Target).ID == 0 && !slices.ContainsFunc(links, func(l *sites.Link) bool { return l.Tag == tag })
	return tag != "" && (t.Base == "" || slices.Contains(q.Have, t.Base)) && (isNew || t.Target == t.Base) && (t == q.Resume || t.At == archive.Position{})
}

func (u *updater) saveProgress(ctx context.Context, p *progress) error {
	return u.commit(ctx, nil, func(m *meta.Mirror) { m.Progress = wire.MustMarshal(p) })
}

// apply writes a transfer to the live files, durably. One from another site is disarmed, and its progress is stored.
func (u *updater) apply(ctx context.Context, body io.Reader, p *progress, g gaps, foreign bool) error {
	r := archive.NewReader(body)
	h, err := r.Next()
	if err != nil {
		return err
	}
	if h.Snapshot.Name != p.Transfer.Target || cmp.Or(h.Since, &archive.Snapshot{}).Name != p.Transfer.Base || h.Since != nil && p.Transfer.Base == "" {
		return errs.E(errs.Corrupt, "", "", "the other site has sent other snapshots than it announced")
	}
	began := clock.Now()
	secure := func() error { return u.cfg.Tree.SecureVolume(ctx, u.volume.ID, began) }
	update := archive.Update{Files: u.cfg.Files, Volume: u.volume.ID, Aside: p.Aside, At: p.Transfer.At, Foreign: foreign, Save: func(at archive.Position) error {
		if err := secure(); err != nil || !foreign {
			return err
		}
		p.Transfer.At = at
		return u.saveProgress(ctx, p)
	}}
	// A resumed transfer needs the gaps, and the end of the stream resets the root's attributes.
	if err = u.writeGaps(ctx, g); err == nil {
		err = update.Apply(ctx, r, h)
	}
	if err == nil {
		return cmp.Or(u.writeGaps(ctx, g), secure())
	}
	return err
}

// metered counts a transfer's bytes, and ends it before the cluster is full.
type metered struct {
	ctx context.Context
	u   *updater
	r   io.Reader
}

func (m *metered) Read(p []byte) (int, error) {
	n, err := m.r.Read(p)
	if total := m.u.received.Add(uint64(n)); total/spaceEvery == (total-uint64(n))/spaceEvery && total > uint64(n) || err != nil {
		return n, err
	}
	switch st, err := m.u.cfg.Files.StatFS(m.ctx, ids.RootInode); {
	case err != nil:
		return 0, err
	case st.Avail < st.Blocks/freeShare:
		return 0, errs.E(errs.NoSpace, "", "", "less than %d%% of the cluster's space is free", 100/freeShare)
	}
	return n, nil
}
