package image

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// readings is how often an archive that changes while it is read is begun with.
	readings = 3
	// fineTick is the time within which two writes may give a file one ctime: two ticks of the slowest kernel.
	fineTick = 20 * time.Millisecond
	// coarseTick is the same where times are kept in whole seconds.
	coarseTick = 2 * time.Second
	// clockDoubt is how far the clock that gave a file its times may be behind this machine's.
	clockDoubt = time.Hour
	// lockFirst is how soon one who waits for another's unpacking tries the lock again. It doubles up to
	// lockMost: in the tree each try is work for the leader, and a whole sweep may be waiting.
	lockFirst = 50 * time.Millisecond
	lockMost  = time.Second
	// seenFor is how long a file's digest is remembered at least; stamps of files that are gone would pile up.
	seenFor = 30 * 24 * time.Hour
)

const (
	seenPrefix = ".seen-"
	lockPrefix = ".lock-"
	workPrefix = ".work-"
	envSuffix  = ".env"
)

var errChanged = errs.E(errs.Busy, "", "", "the archive changed while it was being read").WithRemedy("the same command after the archive is completely written")

// Keep makes sure that the content of the archive file is unpacked in a directory of store, and returns that
// directory; of an image, the files for a processor. Store exists and is the caller's. A file that was seen before and has not changed is not read.
func Keep(ctx context.Context, file, store, processor string) (dir string, err error) {
	for range readings {
		if dir, err = keep(ctx, file, store, processor); err != errChanged {
			break
		}
	}
	if err != nil && ctx.Err() != nil {
		return "", errs.E(errs.Interrupted, "unpack", file, "%w", context.Cause(ctx))
	}
	return dir, errs.Wrap(err, "unpack", file)
}

func keep(ctx context.Context, file, store, processor string) (string, error) {
	f, err := os.OpenFile(file, os.O_RDONLY|unix.O_NONBLOCK, 0) // a pipe must not make it wait
	if err != nil {
		return "", errors.Unwrap(err)
	}
	defer f.Close()
	was, err := stampOf(f)
	if err != nil {
		return "", err
	}
	seen := was.link(store, processor)
	if name, err := os.Readlink(seen); err == nil && complete(store, name) {
		return filepath.Join(store, name), nil
	}

	if !clock.Sleep(ctx, was.unsettled(time.Now())) {
		return "", ctx.Err()
	}
	// From here on every write changes the stamp.
	unchanged := func() error {
		now, err := stampOf(f)
		if err == nil && now != was {
			return errChanged
		}
		return err
	}
	content := io.NewSectionReader(f, 0, was.size)
	sum := sha256.New()
	if _, err := io.Copy(sum, reading(ctx, content)); err != nil {
		return "", err
	}
	if err := unchanged(); err != nil {
		return "", err
	}
	if err := Sweep(store); err != nil {
		return "", err
	}
	digest := hex.EncodeToString(sum.Sum(nil))
	name := kept(store, digest, processor)
	if name == "" {
		if name, err = add(ctx, content, store, digest, processor, unchanged); err != nil {
			return "", err
		}
	}
	if seen != "" {
		os.Symlink(name, seen) // without it the next call is slower, no more
	}
	return filepath.Join(store, name), nil
}

// add unpacks an archive into the store, unless another does so first, and returns its name there.
func add(ctx context.Context, content *io.SectionReader, store, digest, processor string, unchanged func() error) (string, error) {
	lock, err := awaitLock(ctx, store, digest)
	if err != nil {
		return "", err
	}
	defer unlock(lock)
	if name := kept(store, digest, processor); name != "" {
		return name, nil
	}
	clearWork(store, digest)
	work := workName(store, digest)
	if err := os.Mkdir(work, 0o700); err != nil {
		return "", err
	}
	defer removeAll(work)

	root := filepath.Join(work, "root")
	im, err := unpack(ctx, content, root, filepath.Join(work, "tar"), processor)
	if err := unchanged(); err != nil {
		return "", err
	}
	if err != nil {
		return "", err
	}
	// A disk hears syncfs. The tree does not, but there one fsync is for all that the node
	// has done, and that of the lock fails if the session was lost (decision 0021).
	if err := errors.Join(unix.Syncfs(int(lock.Fd())), syncDir(root), lock.Sync()); err != nil {
		return "", err
	}
	name := digest
	if im != nil {
		name += "-" + processor
		if err := keepEnv(im.conf.Config.Env, filepath.Join(work, "env"), filepath.Join(store, name+envSuffix)); err != nil {
			return "", err
		}
	}
	if err := os.Rename(root, filepath.Join(store, name)); err != nil && kept(store, digest, processor) == "" {
		return "", err
	}
	return name, syncDir(store)
}

// keepEnv stores an image's environment at path, by way of tmp. Each variable ends with a NUL.
func keepEnv(env []string, tmp, path string) error {
	if err := checkEnv(env); err != nil {
		return err
	}
	var b []byte
	for _, e := range env {
		b = append(append(b, e...), 0)
	}
	return replaceFile(b, tmp, path)
}

func checkEnv(env []string) error {
	for _, e := range env {
		if strings.IndexByte(e, '=') < 1 || strings.Contains(e, "\x00") {
			return refuse(errs.Invalid, "the image's environment has %.200q, which is not KEY=VALUE", e)
		}
	}
	return nil
}

// replaceFile stores b at path, by way of tmp.
func replaceFile(b []byte, tmp, path string) error {
	f, err := os.OpenFile(tmp, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(tmp, path)
}

// complete reports whether the store has all of a root. An image that lacks its environment,
// as those unpacked by release 0502f17 do, is read once more.
func complete(store, name string) bool {
	path := filepath.Join(store, name)
	return isDir(path) && (!strings.Contains(name, "-") || unix.Access(path+envSuffix, unix.F_OK) == nil)
}

// kept returns the name under which the store has an archive, or "".
func kept(store, digest, processor string) string {
	for _, name := range []string{digest, digest + "-" + processor} {
		if complete(store, name) {
			return name
		}
	}
	return ""
}

// A stamp tells a file from all others, and from itself at other times.
type stamp struct {
	dev, ino     uint64
	size         int64
	mtime, ctime unix.Timespec
}

func stampOf(f *os.File) (stamp, error) {
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil {
		return stamp{}, err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG {
		return stamp{}, refuse(errs.Invalid, "not a regular file")
	}
	return stamp{st.Dev, st.Ino, st.Size, st.Mtim, st.Ctim}, nil
}

// link returns the path at which the store remembers the file, or "" if it cannot.
func (s stamp) link(store, processor string) string {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	sum := sha256.Sum256(fmt.Append(boot, processor, s))
	return filepath.Join(store, seenPrefix+hex.EncodeToString(sum[:16]))
}

// unsettled returns for how long a write might still leave the stamp as it is.
func (s stamp) unsettled(now time.Time) time.Duration {
	switch {
	case now.Sub(time.Unix(s.ctime.Unix())) > clockDoubt:
		return 0
	case s.ctime.Nsec == 0:
		return coarseTick
	}
	return fineTick
}

// awaitLock waits for the lock of a digest.
func awaitLock(ctx context.Context, store, digest string) (*os.File, error) {
	lock, err := tryLock(store, digest)
	for b := backoff.New(lockFirst, lockMost); lock == nil && err == nil; lock, err = tryLock(store, digest) {
		if !b.Wait(ctx) {
			return nil, ctx.Err()
		}
	}
	return lock, err
}

// tryLock takes the lock of a digest. It returns nil if another has it.
func tryLock(store, digest string) (*os.File, error) {
	path := filepath.Join(store, lockPrefix+digest)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, err
	}
	if err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil && named(f) {
		return f, nil
	}
	f.Close()
	if err == nil || err == unix.EWOULDBLOCK || err == unix.EINTR || err == unix.ESTALE || err == unix.ENOENT {
		return nil, nil // held, or just removed by who held it
	}
	return nil, errs.Wrap(err, "lock", path)
}

func unlock(f *os.File) {
	if named(f) {
		os.Remove(f.Name())
	}
	f.Close()
}

// named reports whether a file still has the name by which it was opened.
func named(f *os.File) bool {
	open, err1 := f.Stat()
	there, err2 := os.Lstat(f.Name())
	return err1 == nil && err2 == nil && os.SameFile(open, there)
}

// Sweep removes what killed processes have left, and old stamps. What does not go is tried again the next time.
func Sweep(store string) error {
	entries, err := os.ReadDir(store)
	for _, e := range entries {
		switch name := e.Name(); {
		case strings.HasPrefix(name, seenPrefix):
			if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > seenFor {
				os.Remove(filepath.Join(store, name))
			}
		case strings.HasPrefix(name, builtPrefix):
			if _, err := os.Stat(filepath.Join(store, name)); errors.Is(err, fs.ErrNotExist) { // its image has been removed
				os.Remove(filepath.Join(store, name))
			}
		case strings.HasPrefix(name, lockPrefix), strings.HasPrefix(name, workPrefix):
			digest := strings.Split(name, "-")[1]
			if lock, _ := tryLock(store, digest); lock != nil {
				clearWork(store, digest)
				unlock(lock)
			}
		}
	}
	return err
}

func workName(store, digest string) string {
	return filepath.Join(store, workPrefix+digest+"-"+rand.Text())
}

// clearWork removes the work directories of a digest, whose lock the caller has.
func clearWork(store, digest string) {
	entries, _ := os.ReadDir(store)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), workPrefix+digest+"-") {
			if aside := workName(store, digest); os.Rename(filepath.Join(store, e.Name()), aside) == nil {
				removeAll(aside)
			}
		}
	}
}

// removeAll removes a directory, also if the modes in it forbid that to their owner.
func removeAll(dir string) error {
	if os.RemoveAll(dir) == nil {
		return nil
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	openUp(root)
	return os.RemoveAll(dir)
}

func openUp(dir *os.Root) {
	entries, _ := fs.ReadDir(dir.FS(), ".")
	for _, e := range entries {
		if e.IsDir() && dir.Chmod(e.Name(), 0o700) == nil {
			if sub, err := dir.OpenRoot(e.Name()); err == nil {
				openUp(sub)
				sub.Close()
			}
		}
	}
}

func isDir(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.IsDir()
}

func syncDir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// refuse says what is wrong with an archive.
func refuse(c errs.Class, format string, args ...any) *errs.Error {
	return errs.E(c, "", "", format, args...)
}
