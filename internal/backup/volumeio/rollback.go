package volumeio

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/archive"
)

// RollBack returns the volume to one of its snapshots, and keeps a snapshot of the state before.
func (r *Receiver) RollBack(ctx context.Context, to string) error {
	if err := r.init(ctx); err != nil {
		return err
	}
	volumes, snapshots, there, err := r.findVolume()
	i := slices.IndexFunc(snapshots, func(s *api.Snapshot) bool { return s.Name == to || string(s.Path) == filepath.Clean(to) })
	switch {
	case err != nil:
		return err
	case !there:
		return errs.E(errs.NotFound, "", "", "there is no such volume").WithRemedy("unum volume list")
	case i < 0:
		return errs.E(errs.NotFound, "", "", "it has no snapshot %s", to).WithRemedy("unum volume snapshots %s", r.Volume)
	case r.quota > 0 && snapshots[i].Bytes > r.quota:
		return errs.E(errs.NoSpace, "", "", "snapshot %s has %d bytes, and the quota is %s", to, snapshots[i].Bytes, units.Size(r.quota)).WithRemedy("%s", r.spaceRemedy(nil))
	case r.fileQuota > 0 && snapshots[i].Files > r.fileQuota:
		return errs.E(errs.NoSpace, "", "", "snapshot %s has %d files, and the file quota is %d", to, snapshots[i].Files, r.fileQuota).WithRemedy("%s", r.spaceRemedy(nil))
	}
	if err := r.checkNoWriters(volumes); err != nil {
		return err
	}
	to = snapshots[i].Name
	outline, err := newOutline()
	if err != nil {
		return err
	}
	defer outline.Close()
	before, err := TakeSnapshot(r.ctx, r.Client, &api.SnapshotRequest{Volume: r.Volume, Name: time.Now().Format(SnapshotTime), Unique: true})
	if err != nil {
		return err
	}
	begun, w := false, bufio.NewWriter(outline)
	err = r.applyReverse(r.ctx, &api.SendRequest{Snapshot: to, Since: before.Name, CheckUserQuotas: true}, func(t *archive.Target) {
		begun, t.Outline = true, w
		if r.id == ids.RootInode.Volume() {
			t.Spare, t.Live = newImages(string(snapshots[i].Path)), archive.DaemonDirs
		}
		how := "as it was before this restore, and is kept"
		if t.Cut() {
			how = "as it was left half done: files can be copied from it, but it cannot be restored"
		}
		fmt.Fprintf(r.Err, "unum: snapshot %s has volume %s %s\n", before.Name, r.Volume, how)
	})
	switch failed := flushOutline(w); {
	case failed != nil:
		return errs.Wrap(failed, "it may be half done", "")
	case err != nil && !begun:
		return errors.Join(err, DropSnapshot(r.ctx, r.Client, r.Volume, before.Name))
	case errs.Has(err, errs.NoSpace), errs.Has(err, errs.Quota):
		return errs.E(errs.ClassOf(err), "", "", "it is half done: %w", err).
			WithRemedy("stop the programs that write there or keep removed files open, and repeat this command; otherwise %s", r.spaceRemedy(err))
	case err != nil:
		return errs.E(errs.ClassOf(err), "", "", "it is half done: %w", err).WithRemedy("stop any programs that write there, and repeat this command")
	}
	root, err := os.Open(r.path)
	if err != nil {
		return err
	}
	if err := errors.Join(root.Sync(), root.Close()); err != nil { // which makes all of it durable
		return err
	}
	if err := r.checkRestored(before.Name, io.NewSectionReader(outline, 0, math.MaxInt64)); err != nil {
		if !r.Force || r.ctx.Err() != nil {
			return err
		}
		fmt.Fprintf(r.Err, "unum: warning: volume %s: %v\n", r.Volume, err)
		fmt.Fprintf(r.Out, "volume %s is rolled back to snapshot %s, but may differ from it\n", r.Volume, Quote(to))
		return nil
	}
	fmt.Fprintf(r.Out, "volume %s is restored as it was in snapshot %s\n", r.Volume, Quote(to))
	return nil
}

// checkRestored fails if another program has changed the volume since the snapshot before.
func (r *Receiver) checkRestored(before string, outline io.Reader) error {
	var d *api.CompareResponse
	if err := r.withSnapshot(r.ctx, func(name string) (err error) {
		d, err = r.findForeignChange(&api.CompareRequest{Volume: r.Volume, Snapshot: name, Since: before}, outline)
		return err
	}); err != nil {
		return errs.Wrap(err, "it is rolled back, but the result could not be checked", "")
	}
	if !d.Differs {
		return nil
	}
	return errs.E(errs.Busy, "", "", "it differs from the snapshot, because another program changed %s meanwhile", Quote(filepath.Join(r.path, string(d.Path)))).
		WithRemedy("stop that program, then repeat this command; --force accepts such changes")
}
