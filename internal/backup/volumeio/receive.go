package volumeio

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/archive"
)

// temporary begins the names of snapshots that are there only while a backup is received.
const temporary = "unum-receive"

// deletePause separates the attempts to delete a volume whose files are still open.
const deletePause = 200 * time.Millisecond

// Receiver applies backups to a volume. It needs root.
type Receiver struct {
	// NewCluster lets a full backup of the root volume replace archive.DaemonDirs.
	NewCluster bool

	Client        *api.Client
	Volume        string
	At            string    // where a new volume is mounted; "": the default
	Force         bool      // discard changes since a backup's base; restore under running services
	KeepDiscarded bool      // take a snapshot before Force discards anything
	DropBase      bool      // delete the base snapshot of each incremental backup afterwards
	Settings      bool      // apply the backup's settings; Receive sets it if it creates the volume
	Out, Err      io.Writer // for results and for notices; either may be nil

	ctx       context.Context
	in        *archive.Reader
	owners    idmap.Way
	settings  *archive.Settings // of the latest backup
	path      string            // of the volume's root
	id        ids.Volume
	quota     uint64 // in bytes; 0: there is none
	fileQuota uint64
}

func (r *Receiver) init(ctx context.Context) error {
	r.ctx, r.Out, r.Err = ctx, cmp.Or(r.Out, io.Discard), cmp.Or(r.Err, io.Discard)
	who, err := r.Client.Users.People(ctx, &api.PeopleRequest{})
	r.owners = idmap.Way{who.GetLocalUids(), who.GetLocalGids()}
	return err
}

// Receive applies the backups in a stream, in order. After a failure, one read of the stream may still be under way.
func (r *Receiver) Receive(ctx context.Context, stream io.Reader) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if err := r.init(ctx); err != nil {
		return err
	}
	if err := r.DropUnchecked(ctx); err != nil {
		return err
	}
	r.in = archive.NewReader(readAhead(ctx, stream))
	err := r.receiveAll()
	if err == nil && r.settings != nil {
		err = r.setAccess(*r.settings)
	}
	if errs.Has(err, errs.NoSpace) || errs.Has(err, errs.Quota) {
		return errs.E(errs.ClassOf(err), "", "", "%w", err).WithRemedy("%s", r.spaceRemedy(err))
	}
	return err
}

// spaceRemedy tells the user what to do when the volume is full.
func (r *Receiver) spaceRemedy(err error) string {
	if errs.Has(err, errs.Quota) || r.fileQuota > 0 {
		return fmt.Sprintf("unum df; unum volume quota %s; raise the quota with unum volume set, then repeat this command", r.Volume)
	}
	if r.quota > 0 {
		return fmt.Sprintf("unum df; raise the quota with unum volume set %s --quota (now %s), then repeat this command", r.Volume, units.Size(r.quota))
	}
	return "df /unum; free some space, then repeat this command"
}

// receiveAll receives one backup after the other.
func (r *Receiver) receiveAll() error {
	for {
		h, err := r.in.Next()
		if err == io.EOF {
			return nil
		}
		if err == nil {
			err = r.receiveNext(h)
		}
		if err != nil {
			return err
		}
	}
}

// findVolume finds the volume, if it is there, and returns all volumes and this one's snapshots.
func (r *Receiver) findVolume() (all []*api.Volume, snapshots []*api.Snapshot, there bool, err error) {
	vs, err := api.AllVolumes(r.ctx, r.Client.Volumes, true)
	if err != nil {
		return nil, nil, false, err
	}
	i := slices.IndexFunc(vs, func(v *api.Volume) bool { return v.Name == r.Volume })
	if i < 0 {
		return vs, nil, false, nil
	}
	l, err := r.Client.Volumes.ListSnapshots(r.ctx, &api.ListSnapshotsRequest{Volume: r.Volume})
	if err != nil {
		return nil, nil, false, err
	}
	r.id, r.quota, r.fileQuota = ids.Volume(vs[i].Id), vs[i].Quota, vs[i].FileQuota
	if r.path = string(vs[i].Mount); r.path == "" {
		return nil, nil, false, errs.E(errs.Unavailable, "", "", "the volume's mount point cannot be determined now").WithRemedy("unum volume list")
	}
	return vs, l.Snapshots, true, nil
}

func (r *Receiver) receiveNext(h *archive.Head) error {
	all, snapshots, there, err := r.findVolume()
	if err != nil {
		return err
	}
	find := func(s archive.Snapshot) (same, other bool) {
		for _, x := range snapshots {
			if x.Name == s.Name {
				same = x.Taken.AsTime().UnixNano() == s.Time
				return same, !same
			}
		}
		return false, false
	}
	switch same, other := find(h.Snapshot); {
	case same:
		fmt.Fprintf(r.Err, "unum: volume %s already has snapshot %s: nothing is changed\n", r.Volume, h.Snapshot.Name)
		fmt.Fprintf(r.Err, "unum: to roll the files back to that snapshot: unum volume restore %s %s\n", r.Volume, h.Snapshot.Name)
		return r.in.Skip()
	case other:
		return errs.E(errs.Exists, "", "", "its snapshot %s differs from the backup's snapshot of that name", h.Snapshot.Name).
			WithRemedy("unum volume snapshot --delete %s %s, or receive into another volume", r.Volume, h.Snapshot.Name)
	}
	if h.Since == nil {
		return r.receiveFull(h, all, snapshots, !there, func(before string) error { return r.apply(h, before) })
	}
	if !there {
		return errs.E(errs.NotFound, "", "", "there is no such volume, and the backup holds only the changes since snapshot %s", h.Since.Name).
			WithRemedy("receive the full backup first, then the incremental ones in order")
	}
	if same, _ := find(*h.Since); !same {
		e := errs.E(errs.NotFound, "", "", "the backup holds the changes since snapshot %s of %s, which this volume does not have", h.Since.Name, time.Unix(0, h.Since.Time).Format(time.DateTime))
		return e.WithRemedy("unum volume snapshots %s, then receive the backup that follows the last one listed", r.Volume)
	}
	if err := r.receiveIncrement(h, snapshots); err != nil || !r.DropBase {
		return err
	}
	return DropSnapshot(r.ctx, r.Client, r.Volume, h.Since.Name)
}

// receiveFull receives a full backup. If that fails, a new volume is deleted, unless somebody has written to it.
// fill writes the files, and replaces the pending snapshot, whose name it gets, with that of h.
func (r *Receiver) receiveFull(h *archive.Head, all []*api.Volume, snapshots []*api.Snapshot, create bool, fill func(pending string) error) error {
	if create {
		ctx, cancel := context.WithTimeout(r.ctx, volumeTimeout)
		defer cancel()
		v, err := r.Client.Volumes.Create(ctx, &api.CreateVolumeRequest{Name: r.Volume, At: []byte(r.At)})
		if err != nil {
			return err
		}
		r.settings = nil // an earlier volume may have had them
		r.path, r.id, r.Settings = string(v.Volume.Mount), ids.Volume(v.Volume.Id), true
	}
	if err := r.dropDaemonDirs(); err != nil {
		return err
	}
	if err := r.ensureEmpty(all, slices.ContainsFunc(snapshots, pendingFor(h.Snapshot.Time))); err != nil {
		return err
	}
	var before *api.Snapshot
	err := cmp.Or(r.dropTemporary(snapshots), r.followSettings(h))
	if err == nil {
		before, err = r.snapshotAt(h, pending)
	}
	if err == nil {
		err = fill(before.Name)
	}
	switch {
	case err == nil:
		return nil
	case create && !errors.Is(err, errWritten):
		return errors.Join(err, r.deleteVolume())
	case create && r.settings != nil: // a repetition takes the volume for the user's, and leaves its settings alone
		err = errors.Join(err, r.setAccess(*r.settings))
	case r.ensureEmpty(all, false) == nil:
		return errors.Join(err, r.dropFailedSnapshots(h, before.GetName()))
	}
	return errors.Join(err, r.dropFailedSnapshots(h)) // the pending snapshot stays, and lets --force empty the volume
}

func (r *Receiver) dropDaemonDirs() error {
	if !r.NewCluster || r.id != ids.RootInode.Volume() {
		return nil
	}
	t, err := r.open()
	if err != nil {
		return err
	}
	return errors.Join(t.Wipe(func(name string) bool { return !slices.Contains(archive.DaemonDirs, name) }), t.Close())
}

// isMountPoint returns a test for names in the volume's root at which another volume is mounted.
func (r *Receiver) isMountPoint(all []*api.Volume) func(name string) bool {
	return func(name string) bool {
		return slices.ContainsFunc(all, func(v *api.Volume) bool { return string(v.Mount) == filepath.Join(r.path, name) })
	}
}

// ensureEmpty refuses a volume with files. If it was empty before an earlier attempt, Force removes them.
func (r *Receiver) ensureEmpty(all []*api.Volume, attempted bool) error {
	t, err := r.open()
	if err != nil {
		return err
	}
	defer t.Close()
	mounted := r.isMountPoint(all)
	remedy := "receive it into a new volume"
	switch empty, err := t.Empty(mounted); {
	case err != nil || empty:
		return err
	case attempted && r.Force:
		if err := r.keepDiscarded(); err != nil {
			return err
		}
		return t.Wipe(mounted)
	case attempted:
		return errs.E(errs.Busy, "", "", "an earlier attempt to receive this backup did not finish, and the volume has files").
			WithRemedy("unum volume receive --force %s, which discards them", r.Volume)
	case r.id != 0: // the root cannot be deleted
		remedy += ", or first unum volume delete --force " + r.Volume
	}
	return errs.E(errs.NotEmpty, "", "", "this is a full backup, and the volume has files").WithRemedy("%s", remedy)
}

// deleteVolume deletes the volume that was made for the backup. The kernel may say a little later that
// its files are closed.
func (r *Receiver) deleteVolume() error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.ctx), volumeTimeout)
	defer cancel()
	for {
		_, err := r.Client.Volumes.Delete(ctx, &api.DeleteVolumeRequest{Name: r.Volume, Force: true})
		if !errs.Has(err, errs.Busy) {
			return err
		}
		if !clock.Sleep(ctx, deletePause) {
			return err
		}
	}
}

// receiveIncrement receives an incremental backup. If that fails, the volume is rolled back, unless somebody has written to it.
func (r *Receiver) receiveIncrement(h *archive.Head, snapshots []*api.Snapshot) error {
	t, err := r.open()
	if err != nil {
		return err
	}
	cut := t.Cut()
	if err := t.Close(); err != nil {
		return err
	}
	last := ""
	for _, s := range snapshots {
		if !strings.HasPrefix(s.Name, temporary) && !strings.HasPrefix(s.Name, discarded) {
			last = s.Name
		}
	}
	if err := r.dropTemporary(snapshots); err != nil {
		return err
	}
	if cut && !r.Force { // people may have worked there since
		return errs.E(errs.Busy, "", "", "an earlier backup was cut off here: the volume must first be rolled back to snapshot %s", last).
			WithRemedy("unum volume receive --force %s, which discards the changes made here since %s", r.Volume, last)
	}
	if cut {
		fmt.Fprintf(r.Err, "unum: an earlier backup was cut off here: volume %s is rolled back to snapshot %s\n", r.Volume, last)
		if err := r.discardChanges(last); err != nil {
			return err
		}
	}
	if err := r.followSettings(h); err != nil {
		return err
	}
	before, err := r.snapshotUnchanged(h, r.Force)
	if err != nil {
		return err
	}
	if err = r.apply(h, before); err == nil {
		return nil
	}
	if err = errors.Join(err, r.dropFailedSnapshots(h, before)); errors.Is(err, errWritten) { // a rollback would discard those writes
		return err
	}
	fmt.Fprintf(r.Err, "unum: volume %s is rolled back to snapshot %s\n", r.Volume, h.Since.Name)
	if berr := r.revertTo(h.Since.Name); berr != nil {
		berr = errs.E(errs.ClassOf(berr), "roll back", "", "%w", berr).WithRemedy("repeat this command; until then the volume matches neither its earlier state nor the backup")
		err = errors.Join(err, berr)
	}
	return err
}

// withSnapshot makes a snapshot for f, and deletes it. An interruption waits for the snapshot, whose name it needs.
func (r *Receiver) withSnapshot(ctx context.Context, f func(name string) error) error {
	s, err := TakeSnapshot(context.WithoutCancel(ctx), r.Client, &api.SnapshotRequest{Volume: r.Volume, Name: temporary, Unique: true})
	if err != nil {
		return err
	}
	return errors.Join(f(s.Name), DropSnapshot(ctx, r.Client, r.Volume, s.Name))
}

// snapshotUnchanged takes the pending snapshot, which must equal the backup's base. With force, it rolls the volume back if need be.
func (r *Receiver) snapshotUnchanged(h *archive.Head, force bool) (name string, _ error) {
	s, err := r.snapshotAt(h, pending)
	if err != nil {
		return "", err
	}
	d, err := r.Client.Volumes.Compare(r.ctx, &api.CompareRequest{Volume: r.Volume, Snapshot: s.Name, Since: h.Since.Name})
	if err == nil && !d.Differs {
		return s.Name, nil
	}
	if err := errors.Join(err, DropSnapshot(r.ctx, r.Client, r.Volume, s.Name)); err != nil {
		return "", err
	}
	if !force {
		return "", errs.E(errs.Busy, "", "", "the volume has been changed since snapshot %s: %s", h.Since.Name, Quote(filepath.Join(r.path, string(d.Path)))).
			WithRemedy("unum volume receive --force %s, which discards those changes", r.Volume)
	}
	if err := r.discardChanges(h.Since.Name); err != nil {
		return "", err
	}
	return r.snapshotUnchanged(h, false)
}

// discarded begins the names of the snapshots that KeepDiscarded takes.
const discarded = "before-restore"

func (r *Receiver) keepDiscarded() error {
	if !r.KeepDiscarded {
		return nil
	}
	s, err := TakeSnapshot(r.ctx, r.Client, &api.SnapshotRequest{Volume: r.Volume, Name: discarded, Unique: true})
	if err == nil {
		fmt.Fprintf(r.Err, "unum: any files written since the interruption are kept in %s; to delete them: unum volume snapshot --delete %s %s\n", Quote(string(s.Path)), r.Volume, s.Name)
	}
	return err
}

// discardChanges is revertTo for changes that may be a user's.
func (r *Receiver) discardChanges(to string) error {
	if err := r.keepDiscarded(); err != nil {
		return err
	}
	return r.revertTo(to)
}

// revertTo makes the volume what it was in a snapshot, also when the command is told to end.
func (r *Receiver) revertTo(to string) error {
	ctx := context.WithoutCancel(r.ctx)
	return r.withSnapshot(ctx, func(name string) error {
		return r.applyReverse(ctx, &api.SendRequest{Snapshot: to, Since: name}, func(*archive.Target) {})
	})
}

// applyReverse makes the volume, which is as it was in req.Since, what it was in the earlier req.Snapshot. begin is
// called before anything is changed.
func (r *Receiver) applyReverse(ctx context.Context, req *api.SendRequest, begin func(*archive.Target)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // ends the stream, wherever it is
	req.Volume, req.Back = r.Volume, true
	in := archive.NewReader(Open(ctx, r.Client, req))
	h, err := in.Next()
	if err != nil {
		return err
	}
	t, err := r.open()
	if err != nil {
		return err
	}
	begin(t)
	return errors.Join(t.Apply(ctx, in, h), t.Close())
}

// open returns the volume that is received.
func (r *Receiver) open() (*archive.Target, error) {
	t, err := archive.Open(r.path, r.id)
	if err == nil {
		t.Owners = r.owners
	}
	return t, err
}
