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

// mountRoot mounts the writable layer over the image. It creates the layer unless an earlier container has left one.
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
	layer := int(dir.Fd())
	if err := errors.Join(m.readImageConfig(), os.Mkdir(Rootfs, 0o755)); err != nil {
		return err
	}
	if err = unix.Access(fdPath(layer)+"/upper", unix.F_OK); err == unix.ENOENT {
		err = m.createLayer(lower, layer)
	}
	if err != nil {
		return err
	}
	if m.root, err = m.mountOverlay(lower, layer, "upper", ""); err == nil && m.SingleUser() {
		shim.AddAccounts(m.root, m.User, m.Home)
	}
	return err
}

// mountOverlay mounts the directory upper of the layer at Rootfs, and opens that. more are further mount options.
func (m *monitor) mountOverlay(lower, layer int, upper, more string) (root int, _ error) {
	// With metacopy, whoever can change the image could later put somebody else's file under the new owner.
	features, flags := "index=off,metacopy=off,redirect_dir=nofollow", uintptr(0)
	if shim.PulledByRoot(m.Image) {
		features = "index=off,metacopy=on,redirect_dir=on"
	}
	if !m.Options.Privileged {
		flags |= unix.MS_NODEV
	}
	if m.SingleUser() {
		flags |= unix.MS_NOSUID
	}
	work := fdPath(layer) + "/work" // the kernel refuses one that a volatile mount has used
	if err := cmp.Or(os.RemoveAll(work), os.Mkdir(work, 0o700)); err != nil {
		return -1, err
	}
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s/%s,workdir=%s,%s%s", fdPath(lower), fdPath(layer), upper, work, features, more)
	if err := unix.Mount("image", Rootfs, "overlay", flags, options); err != nil {
		return -1, fmt.Errorf("mount overlayfs with its writable layer in %s: %w", m.Dir, err)
	}
	return unix.Open(Rootfs, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
}

// createLayer prepares the upper directory under another name, so that no container gets an incomplete one.
func (m *monitor) createLayer(lower, layer int) error {
	const draft = "draft"
	path := fdPath(layer) + "/" + draft
	if err := cmp.Or(os.RemoveAll(path), m.makeUpper(path)); err != nil {
		return err
	}
	if !m.SingleUser() {
		root, err := m.mountOverlay(lower, layer, draft, ",volatile") // or else the kernel would sync each file that it copies
		if err != nil {
			return err
		}
		if err := cmp.Or(attrs.Apply(m.Image, root, m.mapping()), unix.Close(root), os.NewSyscallError("umount", unix.Unmount(Rootfs, 0))); err != nil {
			return err
		}
	}
	if m.Subordinate.Count > 0 { // only then were the contents of files copied
		if err := unix.Syncfs(layer); err != nil {
			return os.NewSyscallError("syncfs", err)
		}
	}
	return os.Rename(path, fdPath(layer)+"/upper")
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

// makeUpper creates the upper directory of the overlay. A container that is not confined can always write to /tmp and
// /run, like any job with an image.
func (m *monitor) makeUpper(upper string) (err error) {
	uid, gid := m.mapping().Of(0, 0)
	mkdir := func(path string, mode uint32) {
		err = cmp.Or(err, os.Mkdir(path, 0o700), os.Chown(path, int(uid), int(gid)), unix.Chmod(path, mode))
	}
	mkdir(upper, 0o755)
	if !m.Options.Confined {
		mkdir(upper+"/tmp", 0o1777)
	}
	if m.SingleUser() || !m.Options.Confined && m.image.User.UID != 0 {
		mkdir(upper+"/run", 0o1777)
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
