package node

import (
	"context"
	"fmt"
	"path"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/du"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/snapshot"
	"github.com/unum-os/unum/internal/gateway/procfs"
	"github.com/unum-os/unum/internal/node/health"
	"github.com/unum-os/unum/internal/store/placement"
)

// Room says how much room there is. It asks no other node, so it says something when they are dead.
func (a *volumesAPI) Room(ctx context.Context, _ *api.RoomRequest) (*api.RoomResponse, error) {
	n := a.n
	s := n.space(0)
	out := &api.RoomResponse{Free: s.free - min(s.free, client.Reserve), Copies: uint32(n.copiesOf(0))}
	loads := n.loads.Snapshot(clock.Now())
	for _, m := range n.current() {
		if !m.Keeps() {
			continue
		}
		d := &api.Disk{Node: uint64(m.ID), Hostname: api.Text(m.Hostname), Alive: n.alive(m.ID)}
		for _, l := range loads {
			if l.Node == m.ID {
				d.Size, d.Content, d.Free = l.DiskTotal, l.Stored, l.DiskTotal-min(l.DiskUsed, l.DiskTotal)
			}
		}
		out.Disks = append(out.Disks, d)
	}
	if c, err := n.copies(); err == nil && n.setOf(0).Copies == 0 { // a node that has just joined may not know the placement yet
		out.Copies = uint32(min(c, len(out.Disks)))
	}
	all := withRoot(*n.volumes.Load())
	out.Volumes = make([]*api.VolumeRoom, len(all))
	var wg sync.WaitGroup
	for i, v := range all {
		wg.Go(func() { out.Volumes[i] = n.roomOf(ctx, v) })
	}
	wg.Wait()
	out.Used = n.taken(out.Volumes)
	out.Holds, _ = n.holds(0)
	out.HoldsWithout, _ = n.holds(n.id)
	return out, nil
}

// taken returns about what volumes take on disks with their snapshots, each byte counted once; as if all had as
// many copies. By their files they take more if they are compressed, by the disks if something removed is not given
// back yet.
func (n *Node) taken(volumes []*api.VolumeRoom) (files uint64) {
	copies, err := n.copies()
	if err != nil {
		copies = defaultCopies
	}
	place, disks := n.placement(), uint64(0)
	copies = max(min(copies, len(place.Table().Nodes)), 1)
	for _, v := range volumes {
		files += (v.Volume.Bytes + v.SnapshotBytes) * uint64(v.Volume.Copies) / uint64(copies)
	}
	for _, l := range n.loads.Snapshot(clock.Now()) {
		if part := place.Share(l.Node); part > 0 {
			disks = max(disks, uint64(float64(l.Stored)/part))
		}
	}
	if disks == 0 { // none is known
		return files
	}
	return min(files, disks)
}

// holds returns about how many bytes of content the storing nodes but one can hold in all, each byte counted
// once. It is not known if the disk of one that is alive is not.
func (n *Node) holds(but ids.Node) (bytes uint64, known bool) {
	var disks []placement.Disk
	for _, m := range n.current() {
		if !m.Keeps() || m.State == state.Leaving || m.ID == but {
			continue
		}
		d := placement.Disk{ID: m.ID, Domain: m.Labels["failure-domain"], Away: !n.alive(m.ID)}
		if l, known := n.load(m.ID); known && l.DiskTotal > 0 {
			free := l.DiskTotal - min(l.DiskUsed, l.DiskTotal)
			d.Size = free - min(free, client.Reserve) + l.Stored
		} else if !d.Away {
			return 0, false
		}
		disks = append(disks, d)
	}
	copies, err := n.copies()
	if err != nil {
		return 0, false
	}
	return placement.Holds(disks, copies), len(disks) > 0
}

// tight says that what is stored does not fit on the nodes that stay when one goes, or has gone (0); "" if it
// does, or if that is not known.
func (n *Node) tight(ctx context.Context, but ids.Node) string {
	if n.disk.Role != state.RoleStore || but != 0 && !n.keepsFiles(but) {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, 2*shownLimit) // what takes longer counts as nothing
	defer cancel()
	var all []*api.VolumeRoom
	for _, v := range withRoot(*n.volumes.Load()) {
		all = append(all, n.roomOf(ctx, v))
	}
	if holds, known := n.holds(but); known && n.taken(all) > holds {
		return fmt.Sprintf("files and snapshots take %s, and the remaining nodes can hold %s", health.Bytes(n.taken(all)), health.Bytes(holds))
	}
	return ""
}

// roomOf says what can be found out in time about what a volume takes.
func (n *Node) roomOf(ctx context.Context, v state.Volume) *api.VolumeRoom {
	out := &api.VolumeRoom{Volume: n.showVolume(ctx, v)}
	out.DiskBytes = out.Volume.Bytes * uint64(out.Volume.Copies)
	ctx, cancel := context.WithTimeout(ctx, shownLimit)
	defer cancel()
	err := n.lookAt(v.ID, func(now meta.View) error {
		past, whole, err := now.PastBytes(ctx)
		out.SnapshotBytes, out.More = past, !whole
		return err
	})
	if err != nil { // of a young volume there is no replica yet
		n.cfg.Log.Debug("cannot determine the space used by snapshots", "volume", v.Name, "err", err)
	}
	return out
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

// turns are had by as many at a time as there is room in the channel.
type turns chan struct{}

func (t turns) take(ctx context.Context) error {
	select {
	case t <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (t turns) give() { <-t }

// Usage counts what the files below some paths take.
func (a *volumesAPI) Usage(req *api.UsageRequest, out grpc.ServerStreamingServer[api.UsageResponse]) error {
	n, who := a.n, api.Peer(out.Context())
	ctx, cancel := context.WithTimeout(out.Context(), usageLimit)
	defer cancel()
	within := func(wait func(context.Context) error) error {
		ctx, cancel := context.WithTimeout(ctx, usageSettle)
		defer cancel()
		return wait(ctx)
	}
	if err := within(n.venus.Settle); err != nil {
		return errs.Wrap(err, "count files", "")
	}
	if err := n.counting.take(ctx); err != nil {
		return errs.Wrap(err, "count files", "")
	}
	counting := true
	defer func() {
		if counting {
			n.counting.give()
		}
	}()
	var part []*api.UsageEntry
	var failed error
	send := func() error {
		if len(part) == 0 {
			return nil
		}
		n.counting.give() // who is slow to read keeps nobody else waiting
		counting = false
		if failed = out.Send(&api.UsageResponse{Entries: part}); failed == nil {
			failed = n.counting.take(ctx)
			counting = failed == nil
		}
		part = nil
		return failed
	}
	asked := 0
	w := &du.Walk{UID: who.UID, Also: who.Also, Groups: append([]uint32{who.GID}, who.Groups...), Depth: int(req.Depth), All: req.All, One: req.One, Copies: n.copiesOf,
		Compressed: func(v ids.Volume) bool { return n.setOf(v).Packed },
		Look: func(v ids.Volume, f func(meta.View) error) error {
			if err := within(func(ctx context.Context) error { return n.upToDate(ctx, v) }); err != nil {
				return err
			}
			return n.lookAt(v, f)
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
		at, err := n.counted(string(p))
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

// counted returns where a path is below the root of all, if there are files that are counted.
func (n *Node) counted(p string) (string, error) {
	rest, in := strings.CutPrefix(path.Clean(p)+"/", path.Clean(n.cfg.Mount)+"/")
	switch {
	case !in:
		return "", errs.E(errs.Invalid, "", "", "the path is not in the shared file system, which is mounted at %s: use plain du", n.cfg.Mount)
	case strings.HasPrefix(rest, procfs.Name+"/"):
		return "", errs.E(errs.Invalid, "", "", "the path holds the cluster's status files, which use no space")
	case strings.Contains("/"+rest, "/"+snapshot.Name+"/"):
		return "", errs.E(errs.Invalid, "", "", "the path is in a snapshot: use plain du, or unum df for the space that snapshots use")
	}
	return rest, nil
}
