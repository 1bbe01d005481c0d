package process

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
)

func (t *task) Paused() bool { return t.marked(pausedFile) }

func (t *task) Pause() error {
	t.control.Lock()
	defer t.control.Unlock()
	proc, cg := t.parts()
	mount := t.d.cfg.Mount
	dev, err := deviceOf(mount)
	if err == nil && !cg.frozen() {
		err = t.waits.Suspend(proc.Pid, cg.freeze)
	}
	if err != nil {
		return fmt.Errorf("the job cannot be paused: %w", err)
	}
	pids := t.programPIDs()
	if len(pids) == 0 {
		return errors.New("the job was about to exit")
	}
	for _, pid := range pids {
		if uses(pid, dev) {
			return errors.New("the job had its working directory or an open file there")
		}
		if procinfo.Namespace(pid, "mnt") != procinfo.Namespace(pids[0], "mnt") {
			return errors.New("the job has mount namespaces of its own")
		}
	}
	if err := os.WriteFile(filepath.Join(t.dir, pausedFile), nil, 0o600); err != nil {
		return fmt.Errorf("the job cannot be paused: %w", err)
	}
	// Where unmounts do not propagate, the job's copy would keep the old mount's device number.
	return inMountsOf(pids[0], func() error { return unix.Unmount(mount, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW) })
}

func (t *task) Unpause() error {
	t.control.Lock()
	defer t.control.Unlock()
	if pids := t.programPIDs(); len(pids) > 0 {
		if err := attachMount(pids[0], t.d.cfg.Mount); err != nil {
			return err
		}
	}
	var err error
	if !t.marked(suspendedFile) {
		err = t.cg.thaw()
	}
	return errors.Join(err, os.Remove(filepath.Join(t.dir, pausedFile)))
}

// deviceOf returns the device of a file without asking its file system, which may not answer.
func deviceOf(path string) (uint64, error) {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, unix.AT_STATX_DONT_SYNC|unix.AT_NO_AUTOMOUNT, 0, &st)
	return unix.Mkdev(st.Dev_major, st.Dev_minor), err
}

// uses reports whether a process has a directory, descriptor, watch or mapping on the device.
func uses(pid int, dev uint64) bool {
	glob := func(pattern string) []string {
		paths, _ := filepath.Glob(fmt.Sprintf("/proc/%d/%s", pid, pattern))
		return paths
	}
	for _, link := range slices.Concat(glob("task/*/cwd"), glob("task/*/root"), glob("fd/*")) {
		if d, err := deviceOf(link); err == nil && d == dev {
			return true
		}
	}
	mapped := fmt.Sprintf(" %02x:%02x ", unix.Major(dev), unix.Minor(dev))
	watched := fmt.Sprintf(" sdev:%x ", unix.Major(dev)<<20|unix.Minor(dev))
	return slices.ContainsFunc(append(glob("fdinfo/*"), glob("maps")...), func(path string) bool {
		b, _ := os.ReadFile(path)
		return strings.Contains(string(b), mapped) || strings.Contains(string(b), watched)
	})
}

// attachMount makes the mount at dir appear for a process, unless it has propagated there.
func attachMount(pid int, dir string) error {
	dev, err := deviceOf(dir)
	if err != nil {
		return err
	}
	tree, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(tree)
	return inMountsOf(pid, func() error {
		if d, err := deviceOf(dir); err == nil && d == dev {
			return nil
		}
		if err := unix.MoveMount(tree, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
			return err
		}
		return unix.Mount("", dir, "", unix.MS_SLAVE, "")
	})
}

// inMountsOf calls f in the mount namespace of a process.
func inMountsOf(pid int, f func() error) error {
	if procinfo.Namespace(pid, "mnt") == procinfo.Namespace(os.Getpid(), "mnt") {
		return errors.New("the job has entered the machine's mount namespace")
	}
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", pid))
	if err != nil {
		return err
	}
	defer ns.Close()
	done := make(chan error)
	var enter func()
	enter = func() {
		runtime.LockOSThread()            // a thread that stays locked ends with its goroutine
		if unix.Gettid() == os.Getpid() { // but not the main thread: occupy it while another does the work
			defer runtime.UnlockOSThread()
			var wg sync.WaitGroup
			wg.Go(enter)
			wg.Wait()
			return
		}
		err := unix.Unshare(unix.CLONE_FS)
		if err == nil {
			err = unix.Setns(int(ns.Fd()), unix.CLONE_NEWNS)
		}
		if err == nil {
			err = f()
		}
		done <- err
	}
	go enter()
	return <-done
}
