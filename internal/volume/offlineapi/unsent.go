package offlineapi

import (
	"errors"
	"io/fs"
	"strconv"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/offline"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
	"github.com/unum-os/unum/internal/member/datadir"
)

// CheckSent returns an error if any user has, or may have, unsent changes in a data directory. If a user is logged in,
// mounted is that user's Tree and uid the cluster UID. No other Tree may open meanwhile.
func CheckSent(dir datadir.Dir, mounted *offline.Tree, uid uint32) error {
	users, err := dir.FS.List(dir.Join(datadir.DirOffline))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, user := range users {
		if mounted != nil && user == strconv.FormatUint(uint64(uid), 10) {
			err = errors.Join(err, checkMounted(mounted))
		} else {
			err = errors.Join(err, checkStored(dir, user))
		}
	}
	return err
}

func checkMounted(t *offline.Tree) error {
	for _, v := range t.Status() {
		if v.Changes > 0 {
			return errs.E(errs.Busy, "", "", "volume %s has unsent changes", v.Name).
				WithRemedy("unum offline sync; or unum offline export FILE, then unum offline discard %s", v.Name)
		}
	}
	if err := errors.Join(t.Damage()...); err != nil {
		return errs.E(errs.Corrupt, "", "", "%w", err).WithRemedy("unum logout, then move that cache out of the data directory")
	}
	return nil
}

func checkStored(dir datadir.Dir, user string) error {
	top := dir.Join(datadir.DirOffline, user)
	volumes, err := dir.FS.List(top)
	for _, volume := range volumes {
		path := dir.FS.PathJoin(top, volume)
		if changes, err := backlog(dir, path); err != nil {
			return errs.E(errs.Corrupt, "", "", "%s may hold unsent changes: %w", path, err).WithRemedy("move it out of the data directory")
		} else if changes > 0 {
			return errs.E(errs.Busy, "", "", "the user with cluster UID %s is logged out and has unsent changes", user).
				WithRemedy("unum login as that user, then unum offline sync; or move %s out of the data directory", top)
		}
	}
	return err
}

func backlog(dir datadir.Dir, path string) (changes int, _ error) {
	id, err := strconv.ParseUint(dir.FS.PathBase(path), 10, 32)
	if err != nil {
		return 0, errors.New("it is not an intact offline cache")
	}
	local, err := localcopy.Open(localcopy.Config{Volume: ids.Volume(id), FS: dir.FS, Dir: path, Limit: func() int64 { return 0 }, Now: clock.Wall, Log: dir.Log})
	if err != nil {
		return 0, err
	}
	changes, _ = local.Reintegrator.Backlog()
	return changes, local.Close()
}

// SaveUnsent renames the offline caches of a node that has left, if changes were made while it was leaving. They are
// then neither deleted nor applied to the machine's next cluster.
func SaveUnsent(dir datadir.Dir) error {
	why := CheckSent(dir, nil, 0)
	if why == nil {
		return nil
	}
	aside := dir.Join(datadir.DirOffline + ".unsent-" + clock.Wall().Format("20060102-150405"))
	dir.Log.Error("keeping the offline caches of a node that has left", "dir", aside, "reason", errs.Line(why))
	if err := dir.FS.Rename(dir.Join(datadir.DirOffline), aside); err != nil {
		return errs.Wrap(err, "keep unsent changes in", aside)
	}
	return disk.SyncDir(dir.FS, dir.Path)
}
