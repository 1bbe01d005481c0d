package lab

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// Where a node with a root of its own finds what it needs of the machine. Not at the
// machine's paths: the node would seem to have the directories above them.
const (
	rootProgram = "/usr/local/bin/unum" // Hooks.Program
	rootNodeDir = "/run/unum-lab-node"  // its directory in the lab's, for the clock file
)

// overlayDir, in a node's directory, has what the node wrote over its root.
const overlayDir = "root"

// checkRoots returns c.Roots with each directory as checkRoot gives it.
func (c *Config) checkRoots() (map[string]string, error) {
	planned := state{Name: c.Name, Nodes: make([]*nodeState, len(c.kinds()))}
	roots := map[string]string{}
	for _, node := range slices.Sorted(maps.Keys(c.Roots)) {
		_, err := planned.node(node)
		if err != nil {
			return nil, errs.E(errs.Invalid, "lab up: root of", node, "the lab will have no such node, only n1 to n%d", len(planned.Nodes))
		}
		if roots[node], err = checkRoot("lab up", c.Roots[node], c.Dir); err != nil {
			return nil, err
		}
	}
	return roots, nil
}

// checkRoot returns the real path of dir, if that can be a root in the lab at labDir.
func checkRoot(op, dir, labDir string) (string, error) {
	op += ": root"
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", errs.Wrap(err, op, dir)
	}
	defer unix.Close(fd)
	root, err := os.Readlink(fdPath(fd))
	if err != nil {
		return "", errs.Wrap(err, op, dir)
	}
	if !utf8.ValidString(root) {
		return "", errs.E(errs.Invalid, op, dir, "the path is not UTF-8, so the lab's state file cannot store it")
	}
	if lab := realPath(labDir); within(lab, root) || within(root, lab) {
		return "", errs.E(errs.Invalid, op, dir, "overlaps the lab's directory %s, so the lab would modify it", labDir)
	}
	// Links are followed as the node will: an absolute one does not lead to the machine's shell.
	sh, err := unix.Openat2(fd, "bin/sh", &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
	if err == nil {
		unix.Close(sh)
	} else if err != unix.EAGAIN { // a rename somewhere on the machine; init tries the shell anyway
		return "", errs.E(errs.Invalid, op, dir, "not a root file system: /bin/sh: %v", err).
			WithRemedy("debootstrap --variant=minbase stable DIR creates one")
	}
	return root, nil
}

// realPath resolves the links in as much of an absolute path as exists.
func realPath(path string) string {
	if p, err := filepath.EvalSymlinks(path); err == nil {
		return p
	}
	return filepath.Join(realPath(filepath.Dir(path)), filepath.Base(path))
}

func within(path, dir string) bool {
	return strings.HasPrefix(path+"/", strings.TrimSuffix(dir, "/")+"/")
}

func fdPath(fd int) string { return fmt.Sprintf("/proc/self/fd/%d", fd) }

// mountRoot puts an overlay over the node's root and makes it init's working
// directory, where enterRoot finds it whatever is mounted meanwhile.
func mountRoot(spec initSpec) error {
	defer unix.Umask(unix.Umask(0o022))
	dir := filepath.Join(filepath.Dir(spec.Image), overlayDir)
	upper, work, top := dir+"/upper", dir+"/work", dir+"/top"
	// 0700: set-id programs in there are not for the machine's users. In work, a
	// volatile mount has left a mark that forbids the next.
	err := errors.Join(os.MkdirAll(dir, 0o700), os.RemoveAll(work), os.Mkdir(work, 0o755), os.MkdirAll(upper, 0o755), os.MkdirAll(top, 0o755))
	if err != nil {
		return err
	}
	// volatile: or a power loss would wait for a sync of the machine's whole disk.
	options := "volatile,index=off,redirect_dir=on"
	for key, path := range map[string]string{"lowerdir": spec.Root, "upperdir": upper, "workdir": work} {
		// By descriptor: commas and colons in a path would be taken for syntax.
		fd, err := unix.Open(path, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		defer unix.Close(fd)
		options += "," + key + "=" + fdPath(fd)
	}
	if err := unix.Mount("overlay", top, "overlay", 0, options); err != nil {
		return fmt.Errorf("overlay over %s: %w (it needs overlayfs of Linux 5.10, and a --dir that is not on an overlay itself)", spec.Root, err)
	}
	return os.Chdir(top)
}

// enterRoot makes the overlay the node's /, takes along what every node has, and
// lets go of the rest of the machine's tree.
func enterRoot(spec initSpec) error {
	defer unix.Umask(unix.Umask(0o022))
	type mount struct {
		from, to string
		readOnly bool
		fd       int
	}
	mounts := []mount{{from: spec.Hosts, to: "/etc/hosts"}}
	for _, p := range []string{"/proc", "/sys", "/dev", "/run", spec.DataDir} {
		mounts = append(mounts, mount{from: p, to: p})
	}
	mounts = append(mounts, mount{from: filepath.Dir(spec.Image), to: rootNodeDir, readOnly: true})
	if spec.Program != "" {
		mounts = append(mounts, mount{from: spec.Program, to: rootProgram, readOnly: true})
	}
	for i, m := range mounts {
		flags := uint(unix.OPEN_TREE_CLONE | unix.OPEN_TREE_CLOEXEC)
		if !m.readOnly {
			flags |= unix.AT_RECURSIVE
		}
		fd, err := unix.OpenTree(unix.AT_FDCWD, m.from, flags)
		if err != nil {
			return fmt.Errorf("%s: %w", m.from, err)
		}
		defer unix.Close(fd)
		mounts[i].fd = fd
	}
	if err := unix.PivotRoot(".", "."); err != nil {
		return fmt.Errorf("enter %s: %w", spec.Root, err)
	}
	if err := errors.Join(unix.Unmount(".", unix.MNT_DETACH), os.Chdir("/")); err != nil {
		return fmt.Errorf("leave the machine's root: %w", err)
	}
	// Only now is anything made: no link in the root leads to the machine any more.
	for _, m := range mounts {
		err := mountOn(m.fd, m.to)
		if err == nil && m.readOnly {
			err = unix.Mount("", m.to, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY, "")
		}
		if err != nil {
			return fmt.Errorf("%s in root %s: %w", m.to, spec.Root, err)
		}
	}
	if os.Mkdir("/tmp", 0o755) == nil {
		if err := os.Chmod("/tmp", 0o777|os.ModeSticky); err != nil {
			return err
		}
	}
	if _, err := tool(context.Background(), "", "/bin/sh", "-c", ":"); err != nil {
		return fmt.Errorf("the shell of root %s does not run; are its libraries there, and is it for this processor? %w", spec.Root, err)
	}
	return os.MkdirAll(spec.Mount, 0o755)
}

// mountOn attaches the mount fd, of a directory or a file, at path, which it makes.
func mountOn(fd int, path string) error {
	var st unix.Stat_t
	err := unix.Fstat(fd, &st)
	if st.Mode&unix.S_IFMT == unix.S_IFDIR {
		err = os.MkdirAll(path, 0o755)
	} else if err == nil {
		_ = os.Remove(path) // it may be a link to nowhere
		err = errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, nil, 0o644))
	}
	if err != nil {
		return err
	}
	return unix.MoveMount(fd, "", unix.AT_FDCWD, path, unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_SYMLINKS)
}

// inRoot turns the machine's paths in a request into those of a node with its own root.
func (r *request) inRoot() {
	if r.Program != "" && r.Argv[0] == r.Program {
		r.Argv[0] = rootProgram
	}
	bin := filepath.Dir(rootProgram)
	for i, e := range r.Env {
		switch key, value, _ := strings.Cut(e, "="); {
		case key == ClockEnv && r.Op == "daemon":
			r.Env[i] = key + "=" + filepath.Join(rootNodeDir, filepath.Base(value))
		case key == "PATH" && !slices.Contains(filepath.SplitList(value), bin):
			r.Env[i] += ":" + bin
		}
	}
}

// removeNodeDir removes a node's directory. The lab mounts nothing there that the
// machine sees, but who looks into an overlay by hand may have: so that goes
// through a view in which there are no mounts.
func removeNodeDir(dir string) error {
	if _, err := os.Lstat(filepath.Join(dir, overlayDir)); err == nil {
		fd, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		if err := os.RemoveAll(filepath.Join(fdPath(fd), overlayDir)); errors.Is(err, unix.EBUSY) {
			return errs.E(errs.Busy, "", "", "something is mounted in %s", filepath.Join(dir, overlayDir)).
				WithRemedy("findmnt shows it; unmount it, then run the command again")
		} else if err != nil {
			return err
		}
	}
	return os.RemoveAll(dir)
}
