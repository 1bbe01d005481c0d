package volumes

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/du"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Room reports used and free space. It leaves out the volumes whose replicas do not answer in time.
func (sv *Service) Room(ctx context.Context, req *api.RoomRequest) (*api.RoomResponse, error) {
	s := sv.cfg.Space.of(0)
	out := &api.RoomResponse{Free: s.free - min(s.free, client.Reserve), Copies: uint32(sv.cfg.Layout.Copies(0))}
	loads := sv.cfg.Tracker.Loads().Snapshot(clock.Now())
	for _, m := range sv.cfg.Catalog.Members() {
		if !m.Keeps() {
			continue
		}
		d := &api.Disk{Node: uint64(m.ID), Hostname: api.Text(m.Hostname), Alive: sv.cfg.Tracker.Alive(m.ID)}
		for _, l := range loads {
			if l.Node == m.ID {
				d.Size, d.Content, d.Free = l.DiskTotal, l.Stored, l.DiskTotal-min(l.DiskUsed, l.DiskTotal)
			}
		}
		out.Disks = append(out.Disks, d)
	}
	if c, err := sv.cfg.Catalog.Copies(); err == nil && sv.cfg.Catalog.Settings(0).Copies == 0 { // a node that has just joined may not know the placement yet
		out.Copies = uint32(min(c, len(out.Disks)))
	}
	volumes, next := page(sv.cfg.Catalog.AllVolumes(), req.First)
	out.Volumes, out.Next = sv.describe(ctx, volumes, true), next
	out.Used, out.Stored = sv.cfg.Space.taken(out.Volumes), sv.cfg.Space.onDisks()
	out.Holds, _ = sv.cfg.Space.capacity(0)
	out.HoldsWithout, _ = sv.cfg.Space.capacity(sv.cfg.Self)
	return out, nil
}

// Shortage describes the shortage if the stored data would not fit without node but, or, for 0, does not fit
// now. It returns "" if the data fits or the sizes are unknown.
func (sv *Service) Shortage(ctx context.Context, but ids.Node) string {
	if but != 0 && !sv.cfg.Catalog.KeepsFiles(but) {
		return ""
	}
	all := sv.describe(ctx, sv.cfg.Catalog.AllVolumes(), true)
	if holds, known := sv.cfg.Space.capacity(but); known && sv.cfg.Space.taken(all) > holds {
		return fmt.Sprintf("files and snapshots take %s, and the remaining nodes can hold %s", units.Bytes(sv.cfg.Space.taken(all)), units.Bytes(holds))
	}
	return ""
}

const (
	// usageWalks is how many requests are counted for at a time; others wait.
	usageWalks = 2
	// usageLimit bounds one: a moment of the metadata takes room on the disk while it is kept.
	usageLimit = 10 * time.Minute
	// usageSettle bounds the waiting for what programs here have just written, and for what this
	// node's replica of a volume lacks: longer than an election.
	usageSettle = 10 * time.Second
	// usagePart is how many entries are sent at a time.
	usagePart = 1000
)

// semaphore admits as many holders as the channel has capacity.
type semaphore chan struct{}

func (t semaphore) take(ctx context.Context) error {
	select {
	case t <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (t semaphore) give() { <-t }

// Usage counts what the files below some paths take.
func (sv *Service) Usage(req *api.UsageRequest, out grpc.ServerStreamingServer[api.UsageResponse]) error {
	who := api.Peer(out.Context())
	ctx, cancel := context.WithTimeout(out.Context(), usageLimit)
	defer cancel()
	within := func(wait func(context.Context) error) error {
		ctx, cancel := context.WithTimeout(ctx, usageSettle)
		defer cancel()
		return wait(ctx)
	}
	if err := sv.walks.take(ctx); err != nil {
		return errs.Wrap(err, "count files", "")
	}
	counting := true
	defer func() {
		if counting {
			sv.walks.give()
		}
	}()
	var part []*api.UsageEntry
	var failed error
	send := func() error {
		if len(part) == 0 {
			return nil
		}
		sv.walks.give() // who is slow to read keeps nobody else waiting
		counting = false
		if failed = out.Send(&api.UsageResponse{Entries: part}); failed == nil {
			failed = sv.walks.take(ctx)
			counting = failed == nil
		}
		part = nil
		return failed
	}
	asked := 0
	w := &du.Walk{User: meta.User{UID: who.UID, GID: who.GID, Groups: who.Groups, Also: who.Also},
		Depth: int(req.Depth), All: req.All, One: req.One, Overhead: sv.cfg.Space.overhead,
		Compressed: func(v ids.Volume) bool { return sv.cfg.Catalog.Settings(v).Compressed },
		Look: func(v ids.Volume, f func(meta.View) error) error {
			if err := within(func(ctx context.Context) error { return sv.cfg.Files.SettleVolume(ctx, v) }); err != nil {
				return err
			}
			if err := within(func(ctx context.Context) error { return sv.cfg.Replicas.Sync(ctx, v) }); err != nil {
				return err
			}
			return sv.cfg.Replicas.Read(ctx, v, func(live meta.View) error {
				shown, err := live.Visible()
				if err != nil {
					return err
				}
				return f(shown)
			})
		},
		Tell: func(e du.Entry) error {
			x := &api.UsageEntry{Asked: uint32(asked), Path: []byte(e.Path), Files: e.Files, Bytes: e.Bytes, DiskBytes: e.Disk, Compressed: e.Compressed}
			if e.Problem != nil {
				x.Problem = uncounted(e.Problem)
			}
			if part = append(part, x); len(part) == usagePart {
				return send()
			}
			return nil
		}}
	for i, p := range req.Paths {
		asked = i
		at, err := BelowMount(sv.cfg.Mount, string(p), "du")
		if err == nil {
			err = w.Run(ctx, at)
		}
		if failed != nil || ctx.Err() != nil {
			return errs.Wrap(err, "count files", string(p))
		}
		if err != nil {
			part = append(part, &api.UsageEntry{Asked: uint32(i), Problem: uncounted(err)})
		}
	}
	return send()
}

// uncounted says why something is not counted: in the kernel's words if it would say so, too.
func uncounted(err error) string {
	switch c := errs.ClassOf(err); c {
	case errs.NotFound, errs.NotDir, errs.Permission:
		return c.Errno().Error()
	}
	return api.Text(err.Error())
}
