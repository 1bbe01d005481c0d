package shim

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/fsuser"
	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// A job with an image from a registry writes to an overlay whose upper layer is a tmpfs in its own mount namespace.
// The layer therefore counts as the job's memory, and ends with the job.

// besideLayer are the names in such a job's root that do not come from the overlay.
var besideLayer = []string{"dev", "proc", "sys", "unum"}

// fdPath returns a path below an open directory.
func fdPath(dir int, name string) string { return "/proc/self/fd/" + strconv.Itoa(dir) + "/" + name }

// mountLayer mounts the overlay in top, and returns it with its names. It gives root's job the image's user.
func (sp *Spec) mountLayer(top int) (*os.File, []string, error) {
	owner := sp.Who()
	lower, err := OpenImage(sp.Root.Dir, owner)
	if err != nil {
		return nil, nil, err
	}
	defer unix.Close(lower)
	if owner.UID == 0 {
		if err := sp.takeImageUser(); err != nil {
			return nil, nil, err
		}
	}
	layer, upper, merged := fdPath(top, jobapi.LayerDir), fdPath(top, jobapi.LayerUpper), fdPath(top, jobapi.LayerMerged)
	const flags = unix.MS_NOSUID | unix.MS_NODEV
	if err := errors.Join(os.Mkdir(layer, 0o700), unix.Mount("layer", layer, "tmpfs", flags, "mode=700")); err != nil {
		return nil, nil, fmt.Errorf("mount the writable layer: %w", err)
	}
	if err := errors.Join(os.Mkdir(layer+"/work", 0o700), os.Mkdir(merged, 0o700), sp.fillLayer(upper, owner.UID)); err != nil {
		return nil, nil, err
	}
	// Without these features the upper layer has whole files, whiteouts and opaque directories, which a migration can copy.
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s/work,redirect_dir=nofollow,metacopy=off,index=off,xino=off", fdPath(lower, "."), upper, layer)
	if err := unix.Mount("image", merged, "overlay", flags, options); err != nil {
		return nil, nil, fmt.Errorf("mount overlayfs: %w", err)
	}
	dir, names, err := list(merged)
	if err != nil {
		return nil, nil, err
	}
	names = slices.DeleteFunc(names, func(name string) bool { return name == jobapi.LayerDir || slices.Contains(besideLayer, name) })
	for _, name := range names {
		copyUp(int(dir.Fd()), name)
	}
	if v, err := unix.Openat(int(dir.Fd()), "var", unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0); err == nil {
		copyUp(v, "run")
		unix.Close(v)
	}
	if owner.UID != 0 {
		AddAccounts(int(dir.Fd()), owner, sp.Program.Getenv("HOME"))
	}
	return dir, names, nil
}

func (sp *Spec) takeImageUser() error {
	f, err := os.Open(sp.Root.Dir + jobapi.ImageConfigSuffix)
	if err != nil {
		return err
	}
	defer f.Close()
	c, err := jobapi.ReadImageConfig(f)
	sp.UID, sp.GID, sp.Groups = c.User.UID, c.User.GID, c.User.Groups
	return err
}

// fillLayer creates the upper layer. The sticky directories let the job change all their files but root's.
func (sp *Spec) fillLayer(upper string, owner uint32) (err error) {
	mkdir := func(name string, shared bool) {
		mode := uint32(0o755)
		if shared {
			mode = 0o1777
		}
		err = errors.Join(err, os.Mkdir(upper+name, 0o700), unix.Chmod(upper+name, mode))
	}
	mkdir("", false)
	mkdir("/dev", false)
	mkdir("/dev/shm", true)
	mkdir("/tmp", true)
	mkdir("/run", sp.UID != 0)
	mkdir("/run/secrets", false) // root writes there, so nothing of the image may show through
	err = errors.Join(err, unix.Setxattr(upper+"/run/secrets", "trusted.overlay.opaque", []byte("y"), 0))
	mkdir("/etc", owner != 0)
	files := map[string]string{"hosts": "", "resolv.conf": ""} // mount points, which the image must not redirect
	maps.Copy(files, toolSettings())
	for name, text := range files {
		path := upper + "/etc/" + name
		err = errors.Join(err, os.WriteFile(path, []byte(text), 0o644), os.Chmod(path, 0o644))
	}
	return err
}

// copyUp puts a directory or link into the upper layer, where a change to the stored image cannot replace it.
// A migration relies only on paths that it finds there.
func copyUp(dir int, name string) {
	var st unix.Stat_t
	if unix.Fstatat(dir, name, &st, unix.AT_SYMLINK_NOFOLLOW) == nil && st.Mode&unix.S_IFMT != unix.S_IFREG {
		unix.UtimesNanoAt(dir, name, []unix.Timespec{st.Atim, st.Mtim}, unix.AT_SYMLINK_NOFOLLOW)
	}
}

// mountSharedMemory gives the job its own /dev/shm. Older C libraries insist on a tmpfs there, so it bypasses the overlay.
func mountSharedMemory(top int) error {
	if err := unix.Mount(fdPath(top, jobapi.LayerUpper+"/dev/shm"), fdPath(top, "dev/shm"), "", unix.MS_BIND, ""); err != nil && err != unix.ENOENT {
		return &os.PathError{Op: "mount", Path: "/dev/shm", Err: err}
	}
	return nil
}

// AddAccounts names the job's user and group if the image does not, because programs such as initdb need that.
// Most do not, so it ignores failures.
func AddAccounts(root int, who idmap.IDs, home string) {
	add := func(path string, id uint32, entry string) {
		fd, err := unix.Openat2(root, path, &unix.OpenHow{Flags: unix.O_RDWR | unix.O_APPEND | unix.O_CREAT | unix.O_NONBLOCK | unix.O_CLOEXEC,
			Mode: 0o644, Resolve: unix.RESOLVE_NO_SYMLINKS})
		if err != nil {
			return
		}
		f := os.NewFile(uintptr(fd), path)
		defer f.Close()
		if st, err := f.Stat(); err != nil || !st.Mode().IsRegular() {
			return
		}
		text, _ := io.ReadAll(io.LimitReader(f, maxAccounts))
		for line := range strings.Lines(string(text)) {
			if fields := strings.Split(line, ":"); len(fields) > 2 && fields[2] == strconv.Itoa(int(id)) {
				return
			} else if !strings.HasSuffix(line, "\n") {
				entry = "\n" + entry
			}
		}
		f.WriteString(entry)
	}
	if home == "" || strings.ContainsAny(home, ":\n") {
		home = "/"
	}
	fsuser.As(who, func() error {
		add("etc/passwd", who.UID, fmt.Sprintf("unum:x:%d:%d::%s:/bin/sh\n", who.UID, who.GID, home))
		add("etc/group", who.GID, fmt.Sprintf("unum:x:%d:\n", who.GID))
		return nil
	})
}
