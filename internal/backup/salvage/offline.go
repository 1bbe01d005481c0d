package salvage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/archive"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/store/segment"
	"github.com/unum-os/unum/internal/sys/fscrypt"
)

// Dir is the data directory of a stopped storage node, opened for reading. Nothing in the
// directory changes, so it can be a copy or on a read-only mount.
type Dir struct {
	node    ids.Node
	host    *multiraft.Host
	store   block.Config // this directory's blocks and their key
	blocks  block.Offline
	volumes []state.Volume
	others  []*Dir // see AddBlocks
	open    []io.Closer
}

// Open opens a data directory and keeps its node from starting until Close. Errors: Busy
// if the node runs, NotFound, Invalid for a node that stores no files, Corrupt.
func Open(dir string) (_ *Dir, err error) {
	o := &Dir{}
	defer func() {
		if err != nil {
			err = errors.Join(err, o.Close())
		}
	}()
	if err := fscrypt.CheckUnlocked(dir); err != nil {
		return nil, err
	}
	c := datadir.Dir{Path: dir, FS: disk.Overlay(disk.Real), Log: slog.New(slog.DiscardHandler)}
	read := func(name string, err error) error { return errs.Wrap(err, "read", c.Join(name)) }
	lock, err := disk.Share(c.Join(datadir.FileLock))
	if errs.Has(err, errs.Busy) {
		return nil, errs.E(errs.Busy, "read", dir, "its node is running").WithRemedy("sudo unum volume send, if the cluster has a majority; otherwise sudo unum down first")
	} else if err != nil {
		return nil, read(datadir.FileLock, err)
	}
	o.open = append(o.open, lock)
	b, err := pki.Load(c.FS, c.Join(datadir.FileNode))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errs.E(errs.NotFound, "read", dir, "there is no node in this directory").WithRemedy("give the data directory with --dir")
	} else if err != nil {
		return nil, read(datadir.FileNode, err)
	}
	d, err := datadir.DecodeInfo(b)
	if err != nil {
		return nil, read(datadir.FileNode, err)
	}
	if d.Role != state.RoleStore {
		return nil, errs.E(errs.Invalid, "read", dir, "%v is a %v node and has no files", d.Node, d.Role)
	}
	if b, err = pki.Load(c.FS, c.Join(datadir.FileVolumeKey)); err == nil {
		o.store.Key, err = datadir.DecodeKey(b)
	}
	if err != nil {
		return nil, read(datadir.FileVolumeKey, err)
	}
	for _, db := range []string{datadir.DirGroups + "/raftlog", datadir.DirGroups + "/state"} { // an empty one would be made in its place
		if _, err := c.FS.Stat(c.Join(db)); err != nil {
			return nil, read(db, err)
		}
	}
	o.node = d.Node
	if o.host, err = c.OfflineHost(d.Node, false); err != nil {
		return nil, read(datadir.DirGroups, err)
	}
	o.open = append(o.open, o.host)
	primary, err := segment.Open(segment.Config{Dir: c.Join(datadir.DirBlocks), FS: c.FS})
	if err != nil {
		return nil, err
	}
	owner := disks.Owner{Cluster: d.Cluster, Node: d.Node}
	if o.store.Local, err = disks.Open(primary, disks.Config{Dir: dir, Owner: owner, Rescue: true, Protect: fscrypt.CheckUnlocked, FS: c.FS, Log: c.Log}); err != nil {
		return nil, err
	}
	o.open = append(o.open, o.store.Local)
	o.blocks.Add(o.store)
	st, err := o.host.Replay(ids.RecordGroup, &state.Machine{})
	if err != nil {
		return nil, read(datadir.DirGroups, err)
	}
	defer st.Close()
	vs, err := state.NewView(st, multiraft.NewSpace(ids.RecordGroup)).Volumes()
	if err != nil {
		return nil, read(datadir.DirGroups, err)
	}
	o.volumes = catalog.WithRoot(vs)
	return o, nil
}

// Close releases the directory.
func (o *Dir) Close() (err error) {
	for _, c := range slices.Backward(o.open) {
		err = errors.Join(err, c.Close())
	}
	o.open = nil
	return err
}

// Volumes returns the names of the volumes.
func (o *Dir) Volumes() (names []string) {
	for _, v := range o.volumes {
		names = append(names, v.Name)
	}
	return names
}

// Export writes a whole backup of a volume: of one of its snapshots or, if snapshot is empty, of
// the latest state that the directory has. A file is left out if any of its content is missing or
// damaged, and omitted is called with each of its paths.
func (o *Dir) Export(ctx context.Context, w io.Writer, name, snapshot string, omitted func(path string)) error {
	i := slices.IndexFunc(o.volumes, func(v state.Volume) bool { return v.Name == name })
	if i < 0 {
		return errs.E(errs.NotFound, "", "", "there is no such volume; the directory has %q", o.Volumes())
	}
	id := o.volumes[i].ID
	st, err := o.replay(&o.volumes[i])
	if err != nil {
		return err
	}
	defer st.Close()
	decided, err := o.rollForward(st, id)
	if err != nil {
		return err
	}
	if !decided && snapshot == "" {
		omitted(Undecided)
	}
	view := meta.NewView(st, multiraft.NewSpace(id.Group()))
	now := time.Now()
	at := meta.Snapshot{Name: "export-" + now.Format("2006-01-02T15:04:05"), Time: now.UnixNano()}
	if snapshot != "" {
		all, err := view.Snapshots()
		if err != nil {
			return err
		}
		var names []string
		for _, s := range all {
			names = append(names, s.Name)
		}
		i := slices.Index(names, snapshot)
		if i < 0 {
			return errs.E(errs.NotFound, "", "", "there is no snapshot %s; the volume has %q", snapshot, names)
		}
		at = all[i]
	}
	return archive.Send(ctx, w, archive.Source{
		Volume: id, Name: name, Blocks: &o.blocks,
		Look: func(f func(meta.View) error) error { return f(view) },
		Omit: omitted,
	}, at, nil)
}

// Undecided stands for the paths of a transaction that Export has left out, because no directory has its outcome.
const Undecided = "(a transaction that was being committed; a node with the root volume has its outcome)"

// rollForward applies a volume's prepared transactions that are committed, and reports whether it could tell of all.
func (o *Dir) rollForward(st *pebble.Batch, v ids.Volume) (decided bool, _ error) {
	root, space := st, multiraft.NewSpace(v.Group())
	if decided = v == 0; !decided {
		// Otherwise it reads the applied state, if there is one. The root volume must not prevent this export.
		if replayed, err := o.replay(&o.volumes[0]); err == nil {
			defer replayed.Close()
			root, decided = replayed, true
		}
	}
	if err := meta.RollForward(st, space, meta.NewView(root, multiraft.NewSpace(ids.RootGroup))); err != nil {
		return false, err
	}
	c, err := meta.NewView(st, space).TxCounts()
	return decided || len(c.Prepared) == 0, err
}

// replay returns a volume's state from the first directory that has a replica of it. One that has moved away, and is
// not erased yet, comes last.
func (o *Dir) replay(v *state.Volume) (*pebble.Batch, error) {
	for _, placed := range []bool{true, false} {
		for _, d := range append([]*Dir{o}, o.others...) {
			if v.Placement.Keeps(d.node) != placed {
				continue
			}
			if st, err := d.host.Replay(v.ID.Group(), &meta.Machine{}); !errs.Has(err, errs.NotFound) {
				return st, err
			}
		}
	}
	where := "another storage node"
	if p := v.Placement; !p.Everywhere() {
		where = "one of " + strings.Trim(fmt.Sprint(slices.Concat(p.Voters, p.Incoming)), "[]")
	}
	return nil, errs.E(errs.NotFound, "", "", "the directory has no replica of the volume's metadata").
		WithRemedy("add --with and the data directory of %s", where)
}

// AddBlocks lets Export also use the copies and shards in the data directory of another stopped node, and its replicas of
// the volumes that this directory lacks.
func (o *Dir) AddBlocks(dir string) error {
	other, err := Open(dir)
	if err != nil {
		return err
	}
	o.open = append(o.open, other)
	if other.store.Key != o.store.Key {
		return errs.E(errs.Invalid, "read", dir, "it belongs to another cluster")
	}
	o.blocks.Add(other.store)
	o.others = append(o.others, other)
	return nil
}
