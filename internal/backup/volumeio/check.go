package volumeio

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/archive"
)

// pending begins the name of the snapshot that precedes a backup's changes. It has the time of the backup's snapshot,
// which counts as unchecked for as long as both exist.
const pending = temporary + "-pending"

// errWritten is the cause if the check of a received snapshot has failed.
var errWritten = errors.New("another program changed the volume while the backup was being received")

func pendingFor(taken int64) func(*api.Snapshot) bool {
	return func(s *api.Snapshot) bool {
		return strings.HasPrefix(s.Name, pending) && s.Taken.AsTime().UnixNano() == taken
	}
}

// DropUnchecked deletes a snapshot that a killed receiver has taken but not checked. Receive does that too.
func (r *Receiver) DropUnchecked(ctx context.Context) error {
	r.ctx = ctx
	_, snapshots, there, err := r.findVolume()
	if err != nil || !there {
		return err
	}
	for i, s := range snapshots {
		if strings.HasPrefix(s.Name, temporary) || !slices.ContainsFunc(snapshots[:i], pendingFor(s.Taken.AsTime().UnixNano())) {
			continue
		}
		t, err := r.open() // fails while another receiver is writing
		if err != nil {
			return err
		}
		if err := errors.Join(t.Close(), DropSnapshot(ctx, r.Client, r.Volume, s.Name)); err != nil {
			return err
		}
	}
	return nil
}

// dropTemporary deletes what earlier receivers have left of their own snapshots.
func (r *Receiver) dropTemporary(snapshots []*api.Snapshot) error {
	for _, s := range snapshots {
		if strings.HasPrefix(s.Name, temporary) {
			if err := DropSnapshot(r.ctx, r.Client, r.Volume, s.Name); err != nil {
				return err
			}
		}
	}
	return nil
}

func (r *Receiver) snapshotAt(h *archive.Head, name string) (*api.Snapshot, error) {
	return TakeSnapshot(r.ctx, r.Client, &api.SnapshotRequest{Volume: r.Volume, Name: name, Unique: name == pending, Taken: timestamppb.New(time.Unix(0, h.Snapshot.Time))})
}

// apply writes a backup, and takes its snapshot unless the volume has other changes since the pending snapshot.
func (r *Receiver) apply(h *archive.Head, before string) error {
	outline, err := newOutline()
	if err != nil {
		return err
	}
	defer outline.Close()
	if err := r.write(h, outline); err != nil {
		return err
	}
	s, err := r.snapshotAt(h, h.Snapshot.Name)
	if err != nil {
		return err
	}
	req := &api.CompareRequest{Volume: r.Volume, Snapshot: s.Name}
	if h.Since != nil {
		req.Since = before
	}
	if err := r.check(req, io.NewSectionReader(outline, 0, math.MaxInt64)); err != nil {
		return err
	}
	if err := DropSnapshot(r.ctx, r.Client, r.Volume, before); err != nil {
		return err
	}
	fmt.Fprintln(r.Out, Quote(string(s.Path)))
	return nil
}

// newOutline returns a temporary file without a name.
func newOutline() (*os.File, error) {
	f, err := os.CreateTemp("", "unum-outline")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// flushOutline writes the rest of an outline. Its failure is not the volume's lack of space.
func flushOutline(w *bufio.Writer) error {
	if err := w.Flush(); err != nil {
		return errs.E(errs.IO, "", "", "cannot keep the list of received files: %v", err).WithRemedy("set TMPDIR to a directory with free space")
	}
	return nil
}

// dropFailedSnapshots follows a failure of apply. It deletes the backup's snapshot if that was taken, and then any others.
func (r *Receiver) dropFailedSnapshots(h *archive.Head, others ...string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.ctx), volumeTimeout)
	defer cancel()
	list, err := r.Client.Volumes.ListSnapshots(ctx, &api.ListSnapshotsRequest{Volume: r.Volume})
	for _, s := range slices.Backward(list.GetSnapshots()) {
		if err == nil && s.Taken.AsTime().UnixNano() == h.Snapshot.Time && (s.Name == h.Snapshot.Name || slices.Contains(others, s.Name)) {
			err = DropSnapshot(ctx, r.Client, r.Volume, s.Name)
		}
	}
	return err
}

func (r *Receiver) write(h *archive.Head, outline io.Writer) error {
	t, err := r.open()
	if err != nil {
		return err
	}
	w := bufio.NewWriter(outline)
	t.Outline = w
	if err = t.Apply(r.ctx, r.in, h); err != nil && h.Since == nil {
		err = errors.Join(err, t.Clear())
	}
	return errors.Join(cmp.Or(flushOutline(w), err), t.Close())
}

// findForeignChange looks for a change that the outline does not have.
func (r *Receiver) findForeignChange(req *api.CompareRequest, outline io.Reader) (*api.CompareResponse, error) {
	stream, err := r.Client.Backups.CheckReceived(r.ctx)
	if err != nil {
		return nil, err
	}
	w := api.ChunkWriter(func(b []byte) error { return stream.Send(&api.CheckReceivedRequest{Snapshots: req, Data: b}) })
	if _, err := io.Copy(w, outline); err != nil && err != io.EOF { // after EOF, the response has the cause
		return nil, err
	}
	return stream.CloseAndRecv()
}

func (r *Receiver) check(req *api.CompareRequest, outline io.Reader) error {
	d, err := r.findForeignChange(req, outline)
	if err != nil || !d.Differs {
		return err
	}
	return errs.E(errs.Busy, "", "", "%w: %s", errWritten, Quote(filepath.Join(r.path, string(d.Path)))).
		WithRemedy("stop that program, then unum volume receive --force %s, which discards its changes", r.Volume)
}
