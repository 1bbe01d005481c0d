package shim

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// secretsDir is where a job finds its secrets.
const secretsDir = "/run/secrets"

// mountSecrets puts the secrets into this thread's mount namespace. The node gets at most the empty mount point.
func (sp *Spec) mountSecrets() error {
	if len(sp.Secrets) == 0 {
		return nil
	}
	if err := mountMemory(secretsDir); err != nil {
		return &os.PathError{Op: "mount", Path: secretsDir, Err: err}
	}
	for name, value := range sp.Secrets {
		path := filepath.Join(secretsDir, name)
		if err := errors.Join(os.WriteFile(path, value, 0o400), os.Chown(path, int(sp.UID), int(sp.GID))); err != nil {
			return err
		}
	}
	return os.NewSyscallError("mount_setattr", unix.MountSetattr(unix.AT_FDCWD, secretsDir, 0, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}))
}

// mountMemory mounts a file system that is never swapped out. It refuses symbolic links, which a user's image may have.
func mountMemory(path string) error {
	for _, dir := range []string{filepath.Dir(path), path} {
		if err := unix.Mkdir(dir, 0o755); err != nil && err != unix.EEXIST {
			return err
		}
		if st, err := os.Lstat(dir); err != nil || !st.IsDir() {
			return unix.ENOTDIR
		}
	}
	return unix.Mount("secrets", path, "ramfs", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "mode=755")
}
