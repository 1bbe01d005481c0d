package datadir

import (
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
	"github.com/unum-os/unum/internal/store/disks"
)

// Dir is a data directory. It need not exist.
type Dir struct {
	Path string
	FS   disk.FS
	Log  *slog.Logger
}

// Join returns the path of a file in the directory.
func (dir Dir) Join(parts ...string) string {
	return filepath.Join(append([]string{dir.Path}, parts...)...)
}

const (
	// FileNode identifies the node; see Info. All names are relative to the directory.
	FileNode      = "node.json"
	fileLeft      = "node.left" // node.json, renamed while a node that has left deletes its data
	FileHasLeft   = "has-left"  // node.left, renamed after that; prevents creating a cluster here by accident
	FileLock      = "lock"      // held by the process that uses the directory
	FileCA        = "identity/ca.pem"
	FileCAKey     = "identity/ca.key" // only on storage voters
	FileCert      = "identity/node.pem"
	FileKey       = "identity/node.key"
	FileCSR       = "identity/node.csr"
	FileVolumeKey = "identity/volume.key"
	DirIdentity   = "identity"
	DirGroups     = "groups"
	DirBlocks     = "blocks"
	DirClaims     = "claims"           // which volumes need each block
	DirCache      = "cache"            // the disk cache
	DirVersions   = "versions"         // whole files of session volumes
	DirKept       = "blocks.kept"      // blocks of a quarantined node, for its successor
	DirOffline    = "offline"          // a client's copies of volumes, with unsent changes, by UID and volume
	DirLost       = "lost"             // unflushed changes of lost sessions
	FileFollowed  = "followed"         // the jobs whose changes are logged for checkpoints
	FileHistory   = "history"          // the nodes' load in the last day, for the console
	FileEvents    = "events"           // events that are not in the cluster state yet
	FileHosts     = jobstate.HostsFile // what jobs with an image see as /etc/hosts
)

// Has reports whether a file exists in the directory.
func (dir Dir) Has(name string) (bool, error) {
	is, err := disk.Exists(dir.FS, dir.Join(name))
	return is, errs.Wrap(err, "look for a node", dir.Join(name))
}

// Lock locks the directory, which must exist, for this process.
func (dir Dir) Lock() (io.Closer, error) {
	l, err := disk.Lock(dir.FS, dir.Join(FileLock))
	if errs.Has(err, errs.Busy) {
		return nil, &errs.Error{Op: "use the data directory", Subject: dir.Path, Class: errs.Busy, Err: err,
			Remedy: "stop that process, or give this node its own directory with --dir"}
	}
	return l, errs.Wrap(err, "use the data directory", dir.Path)
}

// Prepare creates and locks the directory, and removes the remains of an unfinished attempt to create a node. It
// changes nothing if there are blocks, because only a complete node has any. The caller releases the lock.
func (dir Dir) Prepare() (io.Closer, error) {
	const op = "create the data directory"
	if err := dir.FS.MkdirAll(dir.Path, 0o711); err != nil { // programs reach their job's output below
		return nil, errs.Wrap(err, op, dir.Path)
	}
	if err := disk.Chmod(dir.FS, dir.Path, 0o711); err != nil {
		return nil, errs.Wrap(err, op, dir.Path)
	}
	l, err := dir.Lock()
	if err != nil {
		return nil, err
	}
	if err := dir.clear(); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

func (dir Dir) clear() error {
	if was, err := dir.Has(FileNode); err != nil {
		return err
	} else if was { // made by another process, just now
		return errs.E(errs.Exists, "create a node in", dir.Path, "the directory already holds a node").WithRemedy("unum up")
	}
	if left, err := dir.Has(fileLeft); err != nil {
		return err
	} else if left { // and was cut off while it forgot
		if err := dir.purge(); err != nil {
			return errs.Wrap(err, "remove the state of the departed node from", dir.Path)
		}
	}
	if was, err := dir.Has(DirBlocks); err != nil {
		return err
	} else if was {
		return errs.E(errs.Corrupt, "create a node in", dir.Path, "the directory holds a node's blocks, but no %s", FileNode).
			WithRemedy("restore %s or, if it is lost: %s", dir.Join(FileNode), remedyRepair)
	}
	if err := dir.FS.MkdirAll(dir.Join(DirIdentity), 0o700); err != nil {
		return errs.Wrap(err, "create the data directory", dir.Path)
	}
	// An earlier attempt may have made the directory and those above without living
	// to sync them. Where none of ours can be, there is nothing to sync.
	for d := filepath.Clean(dir.Path); ; d = filepath.Dir(d) {
		err := disk.SyncDir(dir.FS, d)
		if d != filepath.Clean(dir.Path) && (errs.Has(err, errs.Permission) || errs.Has(err, errs.Invalid)) {
			err = nil
		}
		if err != nil {
			return errs.Wrap(err, "create the data directory", d)
		}
		if d == filepath.Dir(d) {
			break
		}
	}
	return errs.Wrap(dir.FS.RemoveAll(dir.Join(DirGroups)), "clear an unfinished node", dir.Join(DirGroups))
}

// Withdraw removes what Prepare and a refused join left behind. If itself is set, it also removes the directory,
// provided that it is empty.
func (dir Dir) Withdraw(itself bool) error {
	gone := []string{dir.Join(FileKey), dir.Join(FileCSR), dir.Join(DirIdentity), dir.Join(FileLock)}
	if itself {
		gone = append(gone, dir.Path)
	}
	var failed error
	for _, p := range gone {
		if err := dir.FS.Remove(p); err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTEMPTY) {
			failed = errors.Join(failed, err)
		}
	}
	return failed
}

// Forget deletes the state of a node that has left the cluster. If its first step fails, the node is intact and
// Forget can be repeated. After that step the directory no longer holds a node.
func (dir Dir) Forget() error {
	err := dir.FS.Rename(dir.Join(FileNode), dir.Join(fileLeft))
	if err == nil {
		err = disk.SyncDir(dir.FS, dir.Path)
	}
	if err == nil {
		err = dir.purge()
	}
	if err == nil {
		err = errors.Join(dir.FS.RemoveAll(dir.Join(FileLock)), disk.SyncDir(dir.FS, dir.Path))
	}
	return errs.Wrap(err, "remove the node's state from", dir.Path)
}

// purge deletes the data of a node that has left, and then creates FileHasLeft. If it is interrupted, the next
// Prepare completes it.
func (dir Dir) purge() error {
	if err := dir.keepUnpublished(); err != nil {
		return err
	}
	failed := disks.Wipe(dir.FS, dir.Path, dir.Log)
	for _, p := range []string{DirBlocks, DirClaims, DirCache, DirVersions, DirOffline, DirIdentity, DirGroups, DirLogins, FileCatalog, fileBallast, FileFollowed, FileEvents, FileHistory, FileHosts, FileRepairSpeed, FileLineage, jobstate.LogCopiesDir} {
		failed = errors.Join(failed, dir.FS.RemoveAll(dir.Join(p)))
	}
	if failed = errors.Join(failed, disk.SyncDir(dir.FS, dir.Path)); failed != nil {
		return failed
	}
	return dir.FS.Rename(dir.Join(fileLeft), dir.Join(FileHasLeft))
}

// keepUnpublished renames the copies of session volumes if any was still being written when the node left.
func (dir Dir) keepUnpublished() error {
	names, err := dir.FS.List(dir.Join(DirVersions))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil || !slices.ContainsFunc(names, copies.MarksUnpublished) {
		return err
	}
	aside := dir.Join(DirVersions + ".unpublished-" + clock.Wall().Format("20060102-150405"))
	dir.Log.Error("keeping the unpublished files of a node that has left", "dir", aside)
	return dir.FS.Rename(dir.Join(DirVersions), aside)
}

// DirLogins holds the credentials of a client node's users, one file per local UID.
const DirLogins = "logins"
