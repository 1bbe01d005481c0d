package console

import (
	"cmp"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/httpfs"
)

// version is a file or directory as a snapshot holds it.
type version struct {
	Snapshot string    `json:"snapshot"`
	Taken    time.Time `json:"taken"`
	Path     string    `json:"path"` // encoded
	Size     uint64    `json:"size"`
	Modified time.Time `json:"modified"`
	Current  bool      `json:"current"` // the contents have not changed since
}

// listVersions looks for a path in the snapshots of the volumes above it, the newest first.
func listVersions(r *fileRequest) (any, error) {
	now, err := r.lstat(r.path)
	if err != nil {
		return nil, err
	}
	snapshots, err := snapshotsOf(r.request, r.server.cfg.Mount+r.path.String())
	if err != nil {
		return nil, err
	}
	versions := []version{}
	for _, s := range snapshots {
		root, _ := belowMount(r.server.cfg.Mount, string(s.Path))
		_, volume, known := root.live()
		rest, inside := r.path.cut(volume)
		if !known || !inside {
			continue
		}
		p := slices.Concat(root, rest)
		then, err := r.lstat(p)
		if absent(err) || err == nil && typeOf(then) != typeOf(now) {
			continue
		} else if err != nil {
			return nil, err
		}
		// A program can set the modification time back, but not the change time.
		current := then.Ctime == now.Ctime && then.Mtime == now.Mtime && then.Size == now.Size
		versions = append(versions, version{s.Name, s.Taken.AsTime(), p.encoded(), then.Size, time.Unix(0, then.Mtime), current})
	}
	return versions, nil
}

// restoreFile copies a file of a snapshot to the same path outside it. A file that is still there keeps its owner and
// permissions.
func restoreFile(r *fileRequest) (any, error) {
	folder, name, err := r.parent(r.path)
	if err != nil {
		return nil, err
	}
	source, err := r.view.Lookup(r.ctx, folder.ID, name)
	if err != nil {
		return nil, err
	}
	snapshot, target, ok := r.path.live()
	if !ok || source.ID.Snapshot == 0 {
		return nil, errs.E(errs.Invalid, "", "", "it is not in a snapshot")
	}
	open, size, err := r.openRegular(source)
	if err != nil {
		return nil, err
	}
	defer open.Close()
	d, err := r.destination(target[:len(target)-1], name)
	if errs.Has(err, errs.NotFound) {
		return nil, errs.E(errs.NotFound, "", "", "its folder no longer exists").WithRemedy("create the folder first, or copy it from the snapshot with cp -a")
	} else if err != nil {
		return nil, err
	}
	if d.dir.ID.Inode != folder.ID.Inode && d.dir.Uid != folder.Uid { // a rename can misdirect a restore as a link can
		return nil, errs.E(errs.Exists, "", "", "its folder has been replaced by one that belongs to %s, not %s", r.server.cfg.Users.Name(d.dir.Uid), r.server.cfg.Users.Name(folder.Uid)).
			WithRemedy("if the file belongs there, copy it from the snapshot with cp -a")
	}
	err = r.store(d, httpfs.NewReader(r.ctx, open, size), cmp.Or(d.old, &source))
	return outcome{Text: "restored the version of the snapshot " + snapshot}, err
}
