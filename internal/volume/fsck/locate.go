package fsck

import (
	"cmp"
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// locateFiles is how many files one scan looks for.
	locateFiles = 1 << 15
	// locateBytes bounds the paths in its reply, which is one message. A later scan looks for the rest.
	locateBytes = 2 << 20
)

// location says where people find a file. A file below a damaged directory has no path.
type location struct {
	Snapshot string `cbor:"1,keyasint,omitempty"`
	Path     string `cbor:"2,keyasint,omitempty"`
	Removed  bool   `cbor:"3,keyasint,omitempty"` // but possibly still open
}

// locate has a node with a replica find files, because that reads all names.
func (c *check) locate(ctx context.Context, v ids.Volume, files []fileID) (map[fileID]location, error) {
	at := map[fileID]location{}
	err := error(errs.E(errs.Unavailable, "", "", "no node with a replica answers"))
	for _, p := range c.cfg.Replicas.Holders(v) {
		for c.silent[p] == nil && len(files) > 0 {
			q := newScanRequest(v)
			q.Locate = files[:min(len(files), locateFiles)]
			var r scanReply
			if r, err = c.scan(ctx, p, q, func(uint64) {}); err != nil || len(r.Located) == 0 || len(r.Located) > len(files) {
				break
			}
			for i, l := range r.Located {
				at[files[i]] = l
			}
			files = files[len(r.Located):]
		}
	}
	if len(files) > 0 {
		return nil, cmp.Or(err, error(errs.E(errs.Corrupt, "", "", "a reply lacks the paths of files")))
	}
	return at, nil
}

// locate returns the locations of the first files, at least one. It gives up when more returns false.
func locate(now meta.View, files []fileID, more func() bool) ([]location, error) {
	at, found := make([]location, len(files)), make([]bool, len(files))
	find := func(view meta.View, snapshot string, which func(fileID) bool) error {
		var inos []ids.Inode
		for i, f := range files {
			if !found[i] && which(f) {
				inos = append(inos, f.Ino)
			}
		}
		if len(inos) == 0 || !more() {
			return nil
		}
		paths, err := view.Paths(inos)
		for i, f := range files {
			if p, ok := paths[f.Ino]; ok && !found[i] && which(f) {
				at[i], found[i] = location{Snapshot: snapshot, Path: p}, true
			}
		}
		return err
	}
	if err := find(now, "", func(f fileID) bool { return f.Snapshot == 0 }); err != nil {
		return nil, err
	}
	ss, err := now.Snapshots()
	if err != nil {
		return nil, err
	}
	for _, s := range slices.Backward(ss) { // older ones may have what one keeps
		then := now.At(s)
		if err := find(then, s.Name, func(f fileID) bool {
			if f.Snapshot < s.ID {
				return false
			}
			_, err := then.GetAttr(f.Ino)
			return !errs.Has(err, errs.NotFound)
		}); err != nil {
			return nil, err
		}
	}
	bytes := 0
	for i, f := range files {
		if bytes > locateBytes {
			return at[:i], nil
		}
		if bytes += len(at[i].Snapshot) + len(at[i].Path); !found[i] {
			a, err := now.GetAttr(f.Ino)
			at[i].Removed = err == nil && a.Nlink == 0 || errs.Has(err, errs.NotFound)
		}
	}
	return at, nil
}
