package imagebuild

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/job/rootfs/image"
)

const (
	// cacheLife bounds the cache's growth. It is shorter than the age at which systemd-tmpfiles deletes single files of a layer.
	cacheLife = 7 * 24 * time.Hour
	// spareSpace is what a build leaves free, in bytes, or a quarter of a smaller disk. It is well above the level at
	// which a node ends containers and refuses writes.
	spareSpace = 1 << 30
	// pollEvery is how often the free space, and the lock of the cache, are checked.
	pollEvery = 100 * time.Millisecond
)

// Names in the cache.
const (
	stampFile  = "boot"              // the boot in which the cache was created
	workDir    = "work"              // lasts for one build
	resultFile = "image.tar"         // from the worker for the job
	tmpDir     = "tmp"               // buildah's TMPDIR
	mountsDir  = "tmp/buildah-cache" // the directories of RUN --mount=type=cache
)

// cacheEnv gives the cache's path to the worker, whose UID is 0.
const cacheEnv = "UNUM_BUILD_CACHE"

// cacheDir returns the directory of the user's cache.
func cacheDir() string {
	if dir := os.Getenv(cacheEnv); dir != "" && os.Getpid() == 1 {
		return dir
	}
	dir, _ := filepath.Abs(image.TempDir()) // without a working directory, the job does not start
	return filepath.Join(dir, fmt.Sprint("unum-build-", os.Geteuid()))
}

func inCache(name string) string { return filepath.Join(cacheDir(), name) }

// lockCache creates the cache, and waits until no other build uses it.
func lockCache(ctx context.Context, output io.Writer) (*os.File, error) {
	if err := os.Mkdir(cacheDir(), 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return nil, err
	}
	var st unix.Stat_t
	if err := unix.Lstat(cacheDir(), &st); err != nil || int(st.Uid) != os.Geteuid() || st.Mode&(unix.S_IFMT|0o077) != unix.S_IFDIR {
		return nil, errs.E(errs.Permission, "", "", "%s must be a directory that only you can enter", cacheDir()).WithRemedy("TMPDIR=DIRECTORY")
	}
	dir, err := os.Open(cacheDir())
	if err != nil {
		return nil, err
	}
	for first := true; ; first = false {
		if err = unix.Flock(int(dir.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil {
			return dir, nil
		} else if err != unix.EWOULDBLOCK || !clock.Sleep(ctx, pollEvery) {
			dir.Close()
			return nil, errs.Wrap(err, "lock", dir.Name())
		} else if first {
			fmt.Fprintln(output, "unum: waiting for your other build on this machine")
		}
	}
}

// emptyDir removes the entries of a directory, except one path.
func emptyDir(dir, keep string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if name := filepath.Join(dir, e.Name()); name != keep {
			err = errors.Join(err, os.RemoveAll(name))
		}
	}
	return err
}

// prepareCache removes what an earlier build has left. It discards a cache that is old, or that a power cut may have
// damaged, because buildah does not sync its layers.
func prepareCache() error {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return err
	}
	stamp, _ := os.ReadFile(inCache(stampFile)) // a new cache has none
	if st, err := os.Stat(inCache(stampFile)); err != nil || string(stamp) != string(boot) || time.Since(st.ModTime()) > cacheLife {
		if err := deleteCache(); err != nil {
			return err
		}
		if err := os.WriteFile(inCache(stampFile), boot, 0o600); err != nil {
			return err
		}
	}
	return errors.Join(os.RemoveAll(inCache(resultFile)), os.RemoveAll(inCache(workDir)), os.Mkdir(inCache(workDir), 0o700),
		os.MkdirAll(inCache(tmpDir), 0o700), emptyDir(inCache(tmpDir), inCache(mountsDir)))
}

// deleteCache removes the stamp first, so that no build uses a partly deleted cache.
func deleteCache() error {
	if err := os.RemoveAll(inCache(stampFile)); err != nil {
		return err
	}
	return emptyDir(cacheDir(), "")
}

// checkSpace fails if the cache's disk is nearly full.
func checkSpace() error {
	var st unix.Statfs_t
	if err := unix.Statfs(cacheDir(), &st); err != nil {
		return errs.Wrap(err, "statfs", cacheDir())
	}
	if spare := min(spareSpace, st.Blocks*uint64(st.Bsize)/4); st.Bavail*uint64(st.Bsize) < spare {
		return errs.E(errs.NoSpace, "", "", "the disk of %s has less than %s free, so the build is stopped and its cache deleted", cacheDir(), units.Bytes(spare)).
			WithRemedy("free some space, or set TMPDIR to a directory on a larger disk")
	}
	return nil
}
