package volumes

import (
	"context"
	"fmt"
	"log/slog"
	"path"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/snapshot"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/store/block"
)

// ServiceConfig holds the dependencies of a Service.
type ServiceConfig struct {
	Self      ids.Node
	Mount     string // where the shared file system is mounted
	Log       *slog.Logger
	RPC       *rpc.Endpoint
	State     *stateclient.Client
	Catalog   *catalog.Catalog
	Replicas  *replicas.Set
	Tracker   *members.Tracker
	Callers   *access.Callers
	Layout    *Layout
	Blocks    *block.Client
	Converter *block.Converter
	Files     *client.Tree
	Space     *Space
	People    func() idmap.Map
	// MirroringSites returns the linked sites that may mirror a volume.
	MirroringSites func(ids.Volume) []string
	// WithoutRecovery runs f unless a recovery is unfinished, and interrupts it when one begins.
	WithoutRecovery func(ctx context.Context, f func(context.Context) error) error
}

// Service implements the Volumes service of the control API, except for Check.
type Service struct {
	cfg ServiceConfig

	api.UnimplementedVolumesServer

	walks semaphore // limits concurrent Usage requests
}

// NewService creates the Service and registers its handlers.
func NewService(cfg ServiceConfig) *Service {
	sv := &Service{cfg: cfg, walks: make(semaphore, usageWalks)}
	cfg.RPC.Handle(methodBusy, sv.serveBusy)
	return sv
}

// keepLimit bounds the command that withdraws a volume's deletion mark.
const keepLimit = 10 * time.Second

// methodBusy tells how many files and directories of a volume are open on the asked
// node: busyRequest -> busyReply.
const methodBusy = "node.busy"

type busyRequest struct {
	Volume ids.Volume `cbor:"1,keyasint"`
}

type busyReply struct {
	Open int `cbor:"1,keyasint"`
}

func (sv *Service) serveBusy(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var q busyRequest
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	return busyReply{sv.cfg.Files.Busy(q.Volume)}, nil, nil
}

const (
	// shownLimit bounds what is asked for the list of volumes: of one that does not
	// answer less is shown.
	shownLimit = 2 * time.Second
	// finishLimit bounds each step of the making and deleting of a volume; the election
	// of its first leader takes a second or two.
	finishLimit = 30 * time.Second
)

// Named looks up a volume other than the root volume, after a read barrier.
func (sv *Service) Named(ctx context.Context, name string) (state.Volume, bool, error) {
	if err := sv.cfg.State.Sync(ctx); err != nil {
		return state.Volume{}, false, stateclient.NoResponse(err)
	}
	v, err := sv.cfg.State.View().VolumeNamed(name)
	if errs.Has(err, errs.NotFound) || err == nil && v.ID == 0 {
		return state.Volume{}, false, nil
	}
	return v, err == nil, err
}

// List lists the volumes.
func (sv *Service) List(ctx context.Context, req *api.ListVolumesRequest) (*api.ListVolumesResponse, error) {
	all, next, err := sv.currentPage(ctx, req.First)
	if err != nil {
		return nil, err
	}
	out := &api.ListVolumesResponse{Next: next}
	if req.Brief {
		for i, at := range sv.shownPaths(ctx, all) {
			out.Volumes = append(out.Volumes, sv.describeRecord(all[i]))
			out.Volumes[i].Mount = []byte(at)
		}
		return out, nil
	}
	for _, v := range sv.describe(ctx, all, false) {
		out.Volumes = append(out.Volumes, v.Volume)
	}
	return out, nil
}

// All lists all volumes, after a read barrier.
func (sv *Service) All(ctx context.Context) ([]state.Volume, error) {
	if err := sv.cfg.State.Sync(ctx); err != nil {
		return nil, stateclient.NoResponse(err)
	}
	vs, err := sv.cfg.State.View().Volumes()
	return catalog.WithRoot(vs), err
}

// Path returns where a volume is or will be mounted, or "" if that cannot be determined.
func (sv *Service) Path(ctx context.Context, v state.Volume) string {
	return sv.paths(ctx, []state.Volume{v})[0]
}

// paths is Path for many volumes.
func (sv *Service) paths(ctx context.Context, all []state.Volume) []string {
	var entries []client.MountEntry
	var positions []int
	for i, v := range all {
		entry := client.MountEntry{Ino: v.Mount, Dir: v.Dir, Name: v.Entry}
		if v.ID == 0 {
			entry = client.MountEntry{Dir: ids.RootInode}
		}
		if !catalog.BelowLost(entry.Dir, sv.cfg.Catalog.Volume, sv.cfg.Catalog.Known()) { // that would never answer
			entries, positions = append(entries, entry), append(positions, i)
		}
	}
	paths := make([]string, len(all))
	for i, p := range sv.cfg.Files.MountPaths(ctx, entries, sv.cfg.Catalog.MountEntry) {
		if p != "" {
			paths[positions[i]] = path.Join(sv.cfg.Mount, p)
		}
	}
	return paths
}

// shownPaths is paths within shownLimit.
func (sv *Service) shownPaths(ctx context.Context, all []state.Volume) []string {
	ctx, cancel := context.WithTimeout(ctx, shownLimit)
	defer cancel()
	return sv.paths(ctx, all)
}

// Describe describes a volume, leaving out what cannot be determined in time.
func (sv *Service) Describe(ctx context.Context, v state.Volume) *api.Volume {
	return sv.describe(ctx, []state.Volume{v}, false)[0].Volume
}

// describe is Describe for many volumes, with the space that they take. It counts the snapshots only if asked to.
func (sv *Service) describe(ctx context.Context, all []state.Volume, snapshots bool) []*api.VolumeRoom {
	out, numbers := make([]*api.VolumeRoom, len(all)), make([]ids.Volume, len(all))
	for i, v := range all {
		out[i], numbers[i] = &api.VolumeRoom{Volume: sv.describeRecord(v)}, v.ID
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		for i, at := range sv.shownPaths(ctx, all) {
			if at != "" {
				out[i].Volume.Mount = []byte(at)
			}
		}
	})
	asking, cancel := context.WithTimeout(ctx, 2*shownLimit)
	defer cancel()
	stats := sv.cfg.Replicas.Stats(asking, numbers, snapshots)
	wg.Wait()
	for i, room := range out {
		s, answered := stats[all[i].ID]
		if answered {
			room.Volume.Leader, room.Volume.Files, room.Volume.Bytes = uint64(s.Leader), s.Usage.Inodes-1, s.Usage.Charged()
		} else {
			s.Voters, s.Partial = all[i].Placement.Voters, true
		}
		for _, n := range s.Voters {
			room.Volume.Voters = append(room.Volume.Voters, uint64(n))
		}
		room.DiskBytes = uint64(float64(s.Usage.Bytes) * sv.cfg.Space.overhead(all[i].ID))
		room.SnapshotBytes, room.More = s.SnapshotBytes, s.Partial
	}
	return out
}

// describeRecord describes what needs none of a volume's replicas.
func (sv *Service) describeRecord(v state.Volume) *api.Volume {
	out := &api.Volume{Id: uint32(v.ID), Name: api.Text(v.Name), State: v.State.String(), Group: uint64(v.ID.Group())}
	set := sv.cfg.Catalog.Settings(v.ID)
	out.Copies, out.Quota, out.Compressed = uint32(sv.cfg.Layout.Copies(v.ID)), set.Quota, set.Compressed
	out.FileQuota, out.UserQuota, out.UserFileQuota = set.FileQuota, set.UserQuota, set.UserFileQuota
	out.Require = api.Text(set.Require)
	out.Offline, out.Session, out.MirrorOf = set.Offline, set.Session, api.Text(set.Mirror.Site)
	if v.ID != 0 {
		out.Created, out.Maker = timestamppb.New(time.Unix(0, v.Created)), api.Text(v.Maker.String())
		out.Parent = new(uint32(v.Dir.Volume()))
	}
	if set.EC.Valid() {
		out.Stripes = &api.Stripes{Data: uint32(set.EC.K), Parity: uint32(set.EC.M), Unconverted: sv.cfg.Converter.Unconverted(v.ID, set.EC)}
	}
	return out
}

// splitPath returns a path's directory, relative to the mount, and its last element.
func (sv *Service) splitPath(p string) (dir, name string, err error) {
	rest, ok := strings.CutPrefix(path.Clean(p), path.Clean(sv.cfg.Mount)+"/")
	if !ok {
		return "", "", errs.E(errs.Invalid, "create volume", p, "the path is not in the shared file system, which is mounted at %s", sv.cfg.Mount)
	}
	if rest == meta.ProcName || strings.HasPrefix(rest, meta.ProcName+"/") {
		return "", "", errs.E(errs.Exists, "create volume", p, "%s is reserved for the cluster's status files", path.Join(sv.cfg.Mount, meta.ProcName))
	}
	dir, name = path.Split(rest)
	if name == snapshot.Name {
		return "", "", errs.E(errs.Exists, "create volume", p, "%s is reserved for snapshots", snapshot.Name)
	}
	return dir, name, meta.CheckName(name)
}

// Create creates a volume in idempotent steps. The cluster state assigns an ID, which makes its voters create
// replicas. The volume's root then gets its owner and a mount entry, which the cluster state records.
func (sv *Service) Create(ctx context.Context, req *api.CreateVolumeRequest) (*api.CreateVolumeResponse, error) {
	fail := func(err error) (*api.CreateVolumeResponse, error) {
		return nil, errs.Wrap(err, "create volume", req.Name)
	}
	if !state.ValidVolumeName(req.Name) { // it is a part of the path, too
		return fail(errs.E(errs.Invalid, "", "", "a volume name must consist of letters, digits and _ . -, have at most %d characters, and not begin with . or -", state.MaxVolumeName))
	}
	at := string(req.At)
	if at == "" {
		at = path.Join(sv.cfg.Mount, req.Name)
	}
	where, name, err := sv.splitPath(at)
	if err != nil {
		return fail(err)
	}
	was, known, err := sv.Named(ctx, req.Name)
	if err != nil {
		return fail(err)
	}
	if err := sv.cfg.Callers.RequireAdmin(ctx, "make volume"); err != nil { // else it would tell anybody what exists in others' directories
		return fail(err)
	}
	var dir ids.Inode
	if err := sv.cfg.WithoutRecovery(ctx, func(ctx context.Context) (err error) { // the root volume may not answer during one
		dir, err = sv.cfg.Files.Dir(ctx, where)
		return err
	}); err != nil {
		return fail(err)
	}
	switch there, err := sv.cfg.Files.Lookup(ctx, vfs.Request{}, dir, name); {
	case err == nil:
		sv.cfg.Files.Forget(there.Attr.Ino, 1)
		if !known || there.Attr.Ino != was.ID.Root() {
			return fail(errs.E(errs.Exists, "", "", "%s exists", at).WithRemedy("unum volume create %s --at PATH, with a path that does not exist yet", req.Name))
		}
	case !errs.Has(err, errs.NotFound):
		return fail(err)
	}
	var res *state.Result
	if err := sv.cfg.WithoutRecovery(ctx, func(ctx context.Context) (err error) {
		res, err = sv.cfg.Callers.Do(ctx, state.Command{AddVolume: &state.AddVolume{Name: req.Name, Dir: dir, Entry: name, Voters: sv.cfg.Replicas.PlaceNew()}})
		return err
	}); err != nil {
		if errs.Has(err, errs.Exists) && known {
			err = errs.E(errs.Exists, "", "", "%w", err).WithRemedy("unum volume list")
		}
		return fail(err)
	}
	v := res.Volume
	cut := func(err error) (*api.CreateVolumeResponse, error) {
		return nil, errs.E(errs.ClassOf(err), "create volume", req.Name, "the operation did not finish: %w", err).
			WithRemedy("repeat this command to resume; or unum volume delete %s", req.Name)
	}
	ctx, cancel := context.WithTimeout(ctx, finishLimit)
	defer cancel()
	who, now := api.Peer(ctx), clock.Cluster().UnixNano()
	if _, err := sv.cfg.Files.SetAttr(ctx, vfs.Request{}, v.ID.Root(), 0, vfs.SetAttr{Mask: meta.SetUid | meta.SetGid | meta.SetAtime | meta.SetMtime,
		Uid: who.UID, Gid: who.GID, Atime: now, Mtime: now}); err != nil {
		return cut(err)
	}
	if err := sv.cfg.Files.Done(ctx, v.ID); err != nil {
		return cut(err)
	}
	mount, err := sv.cfg.Files.Mount(ctx, vfs.Request{}, dir, name, v.ID)
	if err != nil {
		return cut(err)
	}
	if res, err = sv.cfg.Callers.Do(ctx, state.Command{UpdateVolume: &state.UpdateVolume{ID: v.ID, Mount: mount}}); err != nil {
		return cut(err)
	}
	return &api.CreateVolumeResponse{Volume: sv.Describe(ctx, *res.Volume), Warning: sv.mirrorWarning(v.Name, dir.Volume())}, nil
}

// mirrorWarning tells the creator of a volume that the mirrors of the volume around it do not protect it, or is "".
func (sv *Service) mirrorWarning(name string, outer ids.Volume) string {
	sites := sv.cfg.MirroringSites(outer)
	if len(sites) == 0 {
		return ""
	}
	around, _ := sv.cfg.Catalog.Volume(outer)
	return fmt.Sprintf("the mirror of volume %s at site %s does not include volume %s, which needs its own: unum site grant %s --volume %[3]s --mirror",
		around.Name, strings.Join(sites, ", "), name, sites[0])
}

// Delete deletes a volume in idempotent steps. The cluster state marks it, its own log is closed to new files,
// and its mount entry is removed. The cluster state then drops it, which makes all nodes drop their replicas.
func (sv *Service) Delete(ctx context.Context, req *api.DeleteVolumeRequest) (*api.DeleteVolumeResponse, error) {
	fail := func(err error) (*api.DeleteVolumeResponse, error) {
		return nil, errs.Wrap(err, "delete volume", req.Name)
	}
	if req.Name == state.RootVolume {
		return fail(errs.E(errs.Invalid, "", "", "the root volume contains all other volumes"))
	}
	v, known, err := sv.Named(ctx, req.Name)
	if err != nil {
		return fail(err)
	}
	if !known {
		return fail(errs.E(errs.NotFound, "", "", "there is no such volume").WithRemedy("unum volume list"))
	}
	if !req.Force && v.State == state.VolumeMounted {
		if err := sv.noSnapshots(ctx, v); err != nil {
			return fail(err)
		}
	}
	if _, err := sv.cfg.Callers.Do(ctx, state.Command{UpdateVolume: &state.UpdateVolume{ID: v.ID, Delete: true}}); err != nil {
		return fail(err)
	}
	ctx, cancel := context.WithTimeout(ctx, finishLimit)
	defer cancel()
	unfinished := func(err error) (*api.DeleteVolumeResponse, error) {
		return nil, errs.E(errs.ClassOf(err), "delete volume", req.Name, "the operation did not finish: %w", err).WithRemedy("repeat this command to resume")
	}
	stays := v.State != state.VolumeDeleting // else it may have been retired before
	if !sv.cfg.Catalog.IsMirror(v.ID) {      // only its updater can have live files open
		err = sv.InUse(ctx, v.ID)
	}
	if err == nil {
		err = sv.cfg.Files.Retire(ctx, v.ID, req.Force)
		stays = errs.Has(err, errs.NotEmpty) // only then it surely takes new files
		if stays {
			err = errs.E(errs.NotEmpty, "", "", "%w", err).WithRemedy("unum volume delete --force %s, which also deletes its contents", req.Name)
		}
		if err != nil && req.Force && sv.Describe(context.WithoutCancel(ctx), v).Leader == 0 {
			err = nil // nobody can say it to the volume itself, or use it
		}
	}
	if err != nil && !stays {
		return unfinished(err)
	}
	if err != nil {
		kctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), keepLimit)
		defer cancel()
		if _, kerr := sv.cfg.Callers.Do(kctx, state.Command{UpdateVolume: &state.UpdateVolume{ID: v.ID, Keep: true}}); kerr != nil {
			sv.cfg.Log.Warn("a volume that was not deleted is still marked for deletion", "volume", v.Name, "err", kerr)
		}
		return fail(err)
	}
	if err = sv.cfg.Files.Unmount(ctx, v.ID, v.Mount, v.Dir, v.Entry); err == nil {
		_, err = sv.cfg.Callers.Do(ctx, state.Command{DropVolume: v.ID})
	}
	if err != nil {
		return unfinished(err)
	}
	return &api.DeleteVolumeResponse{}, nil
}

// InUse is an error of class Busy if a node has something of a volume open, or lives
// and does not say.
func (sv *Service) InUse(ctx context.Context, v ids.Volume) error {
	ctx, cancel := context.WithTimeout(ctx, members.CallLimit)
	defer cancel()
	var wg sync.WaitGroup
	var mu sync.Mutex
	var where []string
	for _, m := range sv.cfg.Catalog.Members() {
		if m.Role != state.RoleStore || !sv.cfg.Tracker.Alive(m.ID) {
			continue
		}
		wg.Go(func() {
			var r busyReply
			_, err := sv.cfg.RPC.Call(ctx, m.ID, methodBusy, busyRequest{v}, nil, &r)
			mu.Lock()
			defer mu.Unlock()
			switch {
			case err != nil:
				where = append(where, fmt.Sprintf("perhaps some on %v, which does not answer", m.ID))
			case r.Open > 0:
				where = append(where, fmt.Sprintf("%d on %v", r.Open, m.ID))
			}
		})
	}
	wg.Wait()
	if len(where) == 0 {
		return nil
	}
	return errs.E(errs.Busy, "", "", "files or directories in the volume are open: %s", strings.Join(where, ", ")).WithRemedy("stop the programs that use it")
}
