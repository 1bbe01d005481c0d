package shim

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/fsuser"
	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/accounts"
)

// A job with an image from a registry writes to an overlay whose upper layer is a tmpfs in its own mount namespace.
// The layer therefore counts as the job's memory, and ends with the job.

// besideLayer are the node's directories in such a job's root.
var besideLayer = []string{"dev", "proc", "sys", "unum"}

// fdPath returns a path below an open directory.
func fdPath(dir int, name string) string { return "/proc/self/fd/" + strconv.Itoa(dir) + "/" + name }

// enterLayer makes an overlay of the image this thread's root. top, which holds the upper layer, becomes jobapi.LayerDir.
func (sp *Spec) enterLayer(top int) error {
	image, err := sp.mountLayer(top)
	if err != nil {
		return err
	}
	defer image.Close()
	root, err := unix.OpenTree(top, "merged", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("open_tree", err)
	}
	defer unix.Close(root)
	layer, err := unix.OpenTree(top, "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH|unix.AT_RECURSIVE)
	if err != nil {
		return os.NewSyscallError("open_tree", err)
	}
	defer unix.Close(layer)
	// The hooks of a GPU driver need root to be the only mount over the node's.
	if err := cmp.Or(unix.Unmount(fdPath(top, ""), unix.MNT_DETACH), unix.MoveMount(root, "", unix.AT_FDCWD, "/", unix.MOVE_MOUNT_F_EMPTY_PATH),
		unix.MoveMount(layer, "", root, jobapi.LayerDir, unix.MOVE_MOUNT_F_EMPTY_PATH)); err != nil {
		return fmt.Errorf("mount the writable layer: %w", err)
	}
	if err := graftOwn(root, besideLayer); err != nil {
		return err
	}
	if err := errors.Join(mountSharedMemory(root), sp.coverEtc(root, layer)); err != nil {
		return err
	}
	if err := sp.Root.Mounts.Attach(int(image.Fd()), root); err != nil {
		return err
	}
	return sp.pivot(root)
}

// mountLayer mounts the overlay in top, and returns it. It gives root's job the image's user.
func (sp *Spec) mountLayer(top int) (*os.File, error) {
	owner := sp.Who()
	lower, err := OpenImage(sp.Root.Dir, owner)
	if err != nil {
		return nil, err
	}
	defer unix.Close(lower)
	if owner.UID == 0 {
		if err := sp.takeImageUser(lower); err != nil {
			return nil, err
		}
	}
	layer, upper, merged := fdPath(top, "."), fdPath(top, "upper"), fdPath(top, "merged")
	const flags = unix.MS_NOSUID | unix.MS_NODEV
	if err := errors.Join(unix.Chmod(layer, 0o700), os.Mkdir(layer+"/work", 0o700), os.Mkdir(merged, 0o700), sp.fillLayer(upper, owner)); err != nil {
		return nil, err
	}
	// Without these features the upper layer has whole files, whiteouts and opaque directories, which a migration can copy.
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s/work,redirect_dir=nofollow,metacopy=off,index=off,xino=off", fdPath(lower, "."), upper, layer)
	if err := unix.Mount("image", merged, "overlay", flags, options); err != nil {
		return nil, fmt.Errorf("mount overlayfs: %w", err)
	}
	dir, names, err := list(merged)
	if err != nil {
		return nil, err
	}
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
	return dir, nil
}

func (sp *Spec) takeImageUser(image int) error {
	f, err := os.Open(sp.Root.Dir + jobapi.ImageConfigSuffix)
	if err != nil {
		return err
	}
	defer f.Close()
	c, err := jobapi.ReadImageConfig(f)
	if err == nil && c.UserName != "" { // release 0.4 stored another group for a user without an account
		c.User, _, err = accounts.Read(image).ForJob(c.UserName)
	}
	sp.UID, sp.GID, sp.Groups = c.User.UID, c.User.GID, c.User.Groups
	return err
}

// fillLayer creates the upper layer. The sticky directories let the job change all their files but root's.
func (sp *Spec) fillLayer(upper string, owner idmap.IDs) (err error) {
	mkdir := func(name string, shared bool) {
		mode := uint32(0o755)
		if shared {
			mode = 0o1777
		}
		err = errors.Join(err, os.Mkdir(upper+name, 0o700), unix.Chmod(upper+name, mode))
	}
	mkdirOpaque := func(name string) { // the image can neither show through it, nor replace it
		mkdir(name, false)
		err = errors.Join(err, unix.Setxattr(upper+name, "trusted.overlay.opaque", []byte("y"), 0))
	}
	mkdir("", false)
	if owner.UID != 0 { // if all could write there, fs.protected_symlinks would keep root from following the image's links
		err = errors.Join(err, os.Chown(upper, 0, int(owner.GID)), unix.Chmod(upper, 0o1775))
	}
	for _, name := range append([]string{jobapi.LayerDir}, besideLayer...) {
		mkdirOpaque("/" + name)
	}
	mkdir("/dev/shm", true)
	mkdir("/tmp", true)
	mkdir("/run", sp.UID != 0)
	mkdirOpaque("/run/secrets") // root writes there
	mkdir("/etc", owner.UID != 0)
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
func mountSharedMemory(root int) error {
	if err := unix.Mount(fdPath(root, jobapi.LayerUpper+"/dev/shm"), fdPath(root, "dev/shm"), "", unix.MS_BIND, ""); err != nil && err != unix.ENOENT {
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
