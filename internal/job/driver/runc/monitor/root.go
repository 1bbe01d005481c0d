package monitor

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/fsuser"
	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/accounts"
	"github.com/unum-os/unum/internal/job/rootfs/attrs"
	"github.com/unum-os/unum/internal/job/shim"
)

// mountRoot mounts a writable layer over the image.
func (m *monitor) mountRoot() error {
	lower, err := shim.OpenImage(m.Image, m.User)
	if err != nil {
		return err
	}
	defer unix.Close(lower)
	dir, err := os.Open(m.Dir)
	if err != nil {
		return err
	}
	defer dir.Close()
	layer := fdPath(int(dir.Fd()))
	if err := errors.Join(m.readImageConfig(), m.makeLayer(layer), os.Mkdir(Rootfs, 0o755)); err != nil {
		return err
	}
	// No layer is used after a crash, so it need not be synced. With metacopy, whoever can change the image could
	// later put somebody else's file under the new owner.
	features, flags := "volatile,index=off,metacopy=off,redirect_dir=nofollow", uintptr(0)
	if shim.PulledByRoot(m.Image) {
		features = "volatile,index=off,metacopy=on,redirect_dir=on"
	}
	if !m.Options.Privileged {
		flags |= unix.MS_NODEV
	}
	if m.SingleUser() {
		flags |= unix.MS_NOSUID
	}
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s/upper,workdir=%[2]s/work,%s", fdPath(lower), layer, features)
	if err := unix.Mount("image", Rootfs, "overlay", flags, options); err != nil {
		return fmt.Errorf("mount overlayfs with its writable layer in %s: %w", m.Dir, err)
	}
	if m.root, err = unix.Open(Rootfs, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0); err != nil {
		return err
	}
	if m.SingleUser() {
		shim.AddAccounts(m.root, m.User, m.Home)
		return nil
	}
	return attrs.Apply(m.Image, m.root, m.mapping())
}

func (m *monitor) readImageConfig() error {
	return fsuser.As(shim.ImageReader(m.Image, m.User), func() error {
		f, err := os.OpenFile(m.Image+jobapi.ImageConfigSuffix, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		m.image, err = jobapi.ReadImageConfig(f)
		return err
	})
}

// makeLayer creates the directories of the overlay. A container that is not confined can always write to /tmp and /run,
// like any job with an image.
func (m *monitor) makeLayer(layer string) (err error) {
	uid, gid := m.mapping().Of(0, 0)
	mkdir := func(name string, mode uint32) {
		path := layer + "/" + name
		err = cmp.Or(err, os.Mkdir(path, 0o700), os.Chown(path, int(uid), int(gid)), unix.Chmod(path, mode))
	}
	mkdir("work", 0o700)
	mkdir("upper", 0o755)
	if !m.Options.Confined {
		mkdir("upper/tmp", 0o1777)
	}
	if m.SingleUser() || !m.Options.Confined && m.image.User.UID != 0 {
		mkdir("upper/run", 0o1777)
	}
	return err
}

// firstUser returns the user and HOME of the first process.
func (m *monitor) firstUser() (idmap.IDs, string, error) {
	name := m.Options.User
	if name == "" && !m.SingleUser() {
		if name = m.image.UserName; m.image.Format == 0 {
			name = fmt.Sprintf("%d:%d", m.image.User.UID, m.image.User.GID)
		}
	}
	who, home, err := m.identify(name)
	if m.Home != m.image.Home || slices.ContainsFunc(m.image.Env, func(e string) bool { return strings.HasPrefix(e, "HOME=") }) {
		home = cmp.Or(m.Home, home) // the image or the service has set it
	}
	return who, home, err
}

// identify interprets USER[:GROUP] with the container's account files.
func (m *monitor) identify(name string) (who idmap.IDs, home string, err error) {
	if m.SingleUser() {
		who, err = container.OnlyUser(m.User, name, m.Options.GroupAdd)
		return who, m.Home, err
	}
	var files accounts.Files
	if err := fsuser.As(m.User, func() error { files = accounts.Read(m.root); return nil }); err != nil {
		return who, "", err
	}
	if who, home, err = files.ForContainer(name, m.Options.GroupAdd); err != nil {
		return who, "", err
	}
	if most := max(who.UID, slices.Max(who.Groups)); m.User.UID != 0 && most > m.Subordinate.Count {
		err = fmt.Errorf("an ordinary user's container has the IDs up to %d, but not %d", m.Subordinate.Count, most)
	}
	return who, home, err
}
