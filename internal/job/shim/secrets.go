package shim

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
)

// secretsDir is where a job finds its secrets.
const secretsDir = "/run/secrets"

// nobody is the conventional ID of a user without rights.
const nobody = 65534

// SecretPermissions returns the owner and mode of a job's secrets, which only its processes can reach. A server that
// starts as root often reads them as another user. Root does not own them then, because ssh would refuse such a key.
func SecretPermissions(user idmap.IDs, server bool) (uid, gid, mode uint32) {
	if user.UID == 0 && server {
		return nobody, 0, 0o444
	}
	return user.UID, user.GID, 0o400
}

// mountSecrets puts the secrets into this thread's mount namespace. The node gets at most the empty mount point.
// It uses descriptors only: the files are written as root, and the owner of an image can change its paths meanwhile.
func (sp *Spec) mountSecrets() error {
	if len(sp.Secrets) == 0 {
		return nil
	}
	dir, err := mountMemory(secretsDir)
	if err != nil {
		return &os.PathError{Op: "mount", Path: secretsDir, Err: err}
	}
	defer unix.Close(dir)
	uid, gid, mode := SecretPermissions(sp.Who(), sp.Server)
	for name, value := range sp.Secrets {
		path := filepath.Join(secretsDir, name)
		fd, err := unix.Openat(dir, name, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, 0o400)
		if err != nil {
			return &os.PathError{Op: "create", Path: path, Err: err}
		}
		f := os.NewFile(uintptr(fd), path)
		_, err = f.Write(value)
		if err := errors.Join(err, f.Chown(int(uid), int(gid)), unix.Fchmod(fd, mode), f.Close()); err != nil {
			return err
		}
	}
	return os.NewSyscallError("mount_setattr", unix.MountSetattr(dir, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}))
}

// mountMemory mounts a file system that is never swapped out, two levels below the root, and returns its descriptor.
// It refuses symbolic links, which a user's image may have.
func mountMemory(path string) (_ int, err error) {
	at := unix.AT_FDCWD
	for _, name := range []string{filepath.Dir(path), filepath.Base(path)} {
		if err := unix.Mkdirat(at, name, 0o755); err != nil && err != unix.EEXIST {
			return -1, err
		}
		if at, err = unix.Openat(at, name, unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0); err != nil {
			return -1, err
		}
		defer unix.Close(at)
	}
	fs, err := unix.Fsopen("ramfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	defer unix.Close(fs)
	if err := errors.Join(unix.FsconfigSetString(fs, "source", "secrets"), unix.FsconfigSetString(fs, "mode", "755"), unix.FsconfigCreate(fs)); err != nil {
		return -1, err
	}
	dir, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NODEV|unix.MOUNT_ATTR_NOEXEC)
	if err != nil {
		return -1, err
	}
	if err = unix.MoveMount(dir, "", at, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH); err != nil {
		unix.Close(dir)
	}
	return dir, err
}
