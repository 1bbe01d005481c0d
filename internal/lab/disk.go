package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/slowdown"
)

const (
	ext4Shutdown       = 0x8004587d // EXT4_IOC_SHUTDOWN, _IOR('X', 125, __u32)
	shutdownNoLogFlush = 2          // EXT4_GOING_FLAGS_NOLOGFLUSH: as if the power failed
)

func (s *state) image(node string) string { return filepath.Join(s.Dir, node, "disk.img") }

// makeDisk makes all of a node's disks.
func (s *state) makeDisk(ctx context.Context, n *nodeState) error {
	for _, d := range s.extraDisks(n) { // first: the main image shows that all are complete
		if err := s.makeImage(ctx, n.Name, d.Image); err != nil {
			return err
		}
	}
	return s.makeImage(ctx, n.Name, s.image(n.Name))
}

// makeImage makes a sparse image and a file system in it. Tables are
// initialised lazily and the journal is small: both are time before first use.
func (s *state) makeImage(ctx context.Context, node, image string) error {
	// Under another name until it is whole: an image that is there can be mounted.
	img := image + ".new"
	if err := os.MkdirAll(filepath.Dir(img), 0o755); err != nil {
		return errs.Wrap(err, "lab: make disk", img)
	}
	f, err := os.OpenFile(img, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return errs.Wrap(err, "lab: make disk", img)
	}
	err = errors.Join(f.Truncate(s.DiskSize), f.Close())
	if err != nil {
		return errs.Wrap(err, "lab: make disk", img)
	}
	journal := min(max(s.DiskSize>>20/64, 4), 32) // MiB; ext4 wants 1024 blocks at least
	_, err = tool(ctx, "", "mkfs.ext4", "-q", "-F", "-b", "4096", "-m", "0", "-O", "encrypt", "-J", fmt.Sprintf("size=%d", journal),
		"-E", "lazy_itable_init=1,lazy_journal_init=1,nodiscard", img)
	if err == nil {
		err = os.Rename(img, image)
	}
	return errs.Wrap(err, "lab: make disk of", node)
}

// loopsBelow returns the loop devices whose backing file is below dir.
func loopsBelow(dir string) ([]string, error) {
	files, err := filepath.Glob("/sys/block/loop*/loop/backing_file")
	if err != nil {
		return nil, err
	}
	var devs []string
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			continue // detached meanwhile
		}
		if strings.HasPrefix(string(b), strings.TrimSuffix(dir, "/")+"/") {
			devs = append(devs, "/dev/"+strings.Split(f, "/")[3])
		}
	}
	return devs, nil
}

// loopDevices lists the loop devices of this machine, used or not.
func loopDevices() []string {
	names, _ := filepath.Glob("/sys/block/loop*") // the pattern is right
	for i, n := range names {
		names[i] = "/dev/" + filepath.Base(n)
	}
	return names
}

// loopsBefore returns the loop devices that were there before any of the labs
// that stand: those a lab leaves when it is the last. Asked before lab name has any.
func loopsBefore(name string) []string {
	devs := loopDevices() // first: a lab that begins meanwhile has its state written by the time it adds one
	labs, err := List()
	if err != nil {
		return devs // then devices may stay; none is taken from anybody
	}
	for _, n := range labs {
		if n == name {
			continue
		}
		if p, err := readPointer(n); err == nil {
			if s, err := readState(p.Dir); err == nil && len(s.Loops) > 0 {
				devs = slices.DeleteFunc(devs, func(d string) bool { return !slices.Contains(s.Loops, d) })
			}
		}
	}
	return devs
}

// dropLoops removes the loop devices that nobody uses and that were not there
// before. A kernel comes with some (eight, often); more are added by asking for a
// free one, and would stay: also those that an init asked for and did not live to
// take. Who just now got one and has not opened it yet asks again (loop.Attach).
func dropLoops(before []string) {
	ctl, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return // then no lab was made since
	}
	defer ctl.Close()
	for _, d := range loopDevices() {
		n, err := strconv.Atoi(strings.TrimPrefix(d, "/dev/loop"))
		if err == nil && !slices.Contains(before, d) {
			_ = unix.IoctlSetInt(int(ctl.Fd()), unix.LOOP_CTL_REMOVE, n) // busy: it is used
		}
	}
}

// waitLoops returns when no loop device is backed by a file below dir.
func waitLoops(dir string) error {
	deadline := time.Now().Add(slowdown.Timeout(goneTimeout))
	for {
		devs, err := loopsBelow(dir)
		if err != nil || len(devs) == 0 {
			return errs.Wrap(err, "lab", dir)
		}
		if time.Now().After(deadline) {
			return errs.E(errs.Busy, "lab", dir, "still in use through %s", strings.Join(devs, ", ")).
				WithRemedy("losetup -l; find the process that has it mounted (grep %s /proc/*/mountinfo), unmount it, then run the command again", devs[0])
		}
		time.Sleep(2 * time.Millisecond)
	}
}

// cutDiskPower makes node's disk forget what it has not written and refuse all
// else, as a disk without power does.
func (s *state) cutDiskPower(n *nodeState) error {
	if !n.Ready {
		return nil // nothing has run on it yet; its disk may not be mounted
	}
	err := shutDownDisk(n, s.DataDir)
	for _, dir := range s.extraDirs(n) {
		_ = shutDownDisk(n, dir) // it may have failed or been unmounted
	}
	return err
}

// shutDownDisk shuts down the file system that a node has mounted at dir.
func shutDownDisk(n *nodeState, dir string) error {
	path := fmt.Sprintf("/proc/%d/root%s", n.Proc.Pid, dir)
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		if !n.Proc.alive() {
			return nil // it died by itself just now, and its disk with it
		}
		return errs.Wrap(err, "lab kill: disk of", n.Name)
	}
	defer unix.Close(fd)
	var st unix.Statfs_t
	if err := unix.Fstatfs(fd, &st); err != nil {
		return errs.Wrap(err, "lab kill: disk of", n.Name)
	}
	var dirSt, rootSt unix.Stat_t
	if err := errors.Join(unix.Fstat(fd, &dirSt), unix.Stat("/", &rootSt)); err != nil {
		return errs.Wrap(err, "lab kill: disk of", n.Name)
	}
	// Never the machine's own disk: 7 is the loop devices' major number.
	if st.Type != unix.EXT4_SUPER_MAGIC || unix.Major(dirSt.Dev) != 7 || dirSt.Dev == rootSt.Dev {
		return errs.E(errs.Invalid, "lab kill", n.Name, "%s is no longer the node's own disk", dir)
	}
	flag := uint32(shutdownNoLogFlush)
	if _, _, e := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), ext4Shutdown, uintptr(unsafe.Pointer(&flag))); e != 0 {
		return errs.Wrap(e, "lab kill: shut down the disk of", n.Name)
	}
	return nil
}
