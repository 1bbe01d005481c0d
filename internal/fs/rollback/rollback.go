package rollback

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Relate notes that logs are of the same job: who puts one back gives the others a doubt. Those that are gone are left out.
func (t *Tree) Relate(ctx context.Context, log ids.Inode, others []ids.Inode) error {
	since, volumes := clock.Now(), map[ids.Volume]bool{}
	for _, other := range others {
		if other == log {
			continue
		}
		for _, pair := range [][2]ids.Inode{{other, log}, {log, other}} {
			if err := t.append(ctx, pair[0], encode(entry{Kind: kindKin, Ino: pair[1]})); errs.Has(err, errs.NotFound) {
				break
			} else if err != nil {
				return errs.Wrap(err, "write to the log of a checkpoint", "")
			}
			volumes[pair[0].Volume()] = true
		}
	}
	return t.secure(ctx, volumes, since)
}

// secure makes durable what was changed in some volumes since an instant.
func (t *Tree) secure(ctx context.Context, volumes map[ids.Volume]bool, since clock.Instant) error {
	for v := range volumes {
		if err := t.client.SecureVolume(ctx, v, since); err != nil {
			return err
		}
	}
	return nil
}

// Back is what was put back.
type Back struct {
	Files int
	Anew  map[ids.Inode]ids.Inode // removed inodes that were made again: the old numbers, and the new ones
	Lost  []uint64                // the rests on this node that have the later content

	Shared []ids.Inode // output files that stay as they are, and so keep what the job will append again
}

// PutBack makes what a job has changed as it was when the log began. The job is dead, and nothing of it is pending anywhere.
// The later content is set aside on this node first, for the reason why. With a doubt it changes nothing and returns that,
// unless a user forces it who has the rights: then it puts back what it can, and a stranger's file in the way gets the name .unum-since-NUMBER.
// A doubt that comes meanwhile is returned too, with what was done. Class NotFound: the log is gone.
func (t *Tree) PutBack(ctx context.Context, log ids.Inode, why string, force *inproc.Who) (Back, error) {
	since := clock.Now()
	p, err := t.compare(ctx, log)
	if err != nil {
		return Back{}, errs.Wrap(err, "roll back files", "")
	}
	switch {
	case p.gone != "":
		err = errs.E(errs.Busy, "", "", "%s", p.gone)
	case p.doubt != "" && force == nil:
		err = Doubt(p.doubt)
	case p.doubt != "":
		err = p.mayForce(*force)
	}
	if err != nil {
		return Back{}, err
	}
	b := Back{Files: len(p.changed()), Anew: p.anew}
	if err := p.putBack(why, since); errs.Has(err, errs.NotFound) { // of a file, not of the log
		return Back{}, errs.E(errs.Busy, "roll back files", "", "another process is changing them: %v", err)
	} else if err != nil {
		return Back{}, errs.Wrap(err, "roll back files", "")
	}
	b.Shared = slices.Sorted(maps.Keys(p.shared))
	if p.begun.Node == t.cfg.Self {
		b.Lost = p.begun.Lost
	}
	late, err := t.doubtOf(ctx, log)
	if err == nil && late == "" {
		late, err = p.sharedMeanwhile()
	}
	if err == nil && late != "" && force == nil {
		return b, Doubt(late + ", while the job's files were put back")
	}
	return b, errs.Wrap(err, "roll back files", "")
}

func (p *plan) putBack(why string, since clock.Instant) error {
	if p.begun == nil || p.doubt != "" { // else what is there now is half of each
		if err := p.begin(why, since); err != nil {
			return err
		}
	}
	if err := p.tell(p.ctx, p.kin, "the job was put back to another of its checkpoints"); err != nil {
		return err
	}
	volumes := map[ids.Volume]bool{}
	for _, x := range p.order {
		volumes[x.Ino.Volume()] = true
		if a := p.now[x.Ino]; p.doubt != "" && a.Ino != 0 { // another job may have changed it since
			if err := p.tellMarked(p.ctx, a.Ino, &job{followed: followed{Logs: []ids.Inode{p.log}}}, wasPutBack, "for another job"); err != nil {
				return err
			}
		}
	}
	if err := p.putNamesBack(volumes, since); err != nil {
		return err
	}
	for _, x := range p.order {
		if !x.born() && !p.shared[x.Ino] {
			if err := p.putInodeBack(x); err != nil {
				return errs.Wrap(err, "", p.shown(x.Path, x.Ino))
			}
		}
	}
	return p.secure(p.ctx, volumes, since)
}

// begin sets the later content aside, and has the log say so.
func (p *plan) begin(why string, since clock.Instant) error {
	begun := entry{Kind: kindBegun, Node: p.cfg.Self}
	if p.begun != nil && p.begun.Node == p.cfg.Self {
		begun.Lost = p.begun.Lost
	}
	files, err := p.going()
	if err != nil {
		return err
	}
	if len(files) > 0 {
		rests, err := p.cfg.SetAside(lostfound.Rest{Group: files[0].Attr.Ino.Volume().Group(), Time: clock.Wall().UnixNano(), Why: why, Redone: p.doubt == ""}, files)
		if err != nil {
			return err
		}
		begun.Lost = slices.Concat(begun.Lost, rests)
	}
	if p.broken { // what follows could not be read; the doubt stays
		err := errors.Join(p.tell(p.ctx, []ids.Inode{p.log}, p.doubt), p.direct.SetAttr(p.ctx, p.log, vfs.SetAttr{Mask: meta.SetSize, Size: uint64(p.whole)}))
		if err != nil {
			return err
		}
	}
	p.begun = &begun
	return p.record(since, begun)
}

// record appends entries to the log, durably.
func (p *plan) record(since clock.Instant, es ...entry) error {
	for _, e := range es {
		if err := p.do(func() error { return p.append(p.ctx, p.log, encode(e)) }); err != nil {
			return err
		}
	}
	return p.client.SecureVolume(p.ctx, p.log.Volume(), since)
}

// do makes one change.
func (p *plan) do(f func() error) error {
	if err := p.step(); err != nil {
		return err
	}
	return f()
}

// going returns the files whose content is about to go, as they are.
func (p *plan) going() (files []lostfound.File, err error) {
	for _, x := range p.order {
		a := p.now[x.Ino]
		if !isFile(&a) || p.shared[x.Ino] || !x.born() && a.Size == x.Attr.Size && len(x.pieces) == 0 && int(a.Nlink)+p.gain[x.Ino] > 0 {
			continue
		}
		if err := p.direct.Flush(p.ctx, a.Ino); err != nil {
			return nil, err
		}
		f := lostfound.File{Path: strings.TrimPrefix(p.path(x), "/"), Cut: journal.Uncut, Content: true}
		if f.Attr, f.Committed, err = p.client.Content(p.ctx, a.Ino); err != nil {
			return nil, err
		}
		f.Known = true
		files = append(files, f)
	}
	return files, nil
}
