package jobnet

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/netns"
)

// tapWait is how long the kernel may take to remove a closed macvtap that has the same hardware address.
// It removes namespaces one batch at a time, which is slow on a busy machine.
const tapWait = 15 * time.Second

// OpenTap creates a macvtap on the interface whose subnet contains near. Its frames have a virtio-net header, and it
// sends none by itself. It is in a namespace that only the file keeps alive, so it goes with the last descriptor.
func OpenTap(near netip.Addr, mac net.HardwareAddr) (tap *os.File, err error) {
	up, err := UplinkFor(near)
	if err != nil {
		return nil, err
	}
	ns, err := netns.New()
	if err != nil {
		return nil, err
	}
	defer ns.Close()
	if err = netlink.LinkAdd(&netlink.Macvtap{Macvlan: *up.macvlan(ns, mac)}); err == nil {
		err = ns.Do(func() error {
			if err := disableIPv6(mainLink); err != nil {
				return err
			}
			link, err := raise(mainLink)
			for began := time.Now(); errors.Is(err, unix.EADDRINUSE) && time.Since(began) < tapWait; link, err = raise(mainLink) {
				time.Sleep(socketPoll)
			}
			if err == nil {
				tap, err = openTapDevice(link.Attrs().Index)
			}
			return err
		})
	}
	return tap, errs.Wrap(err, "add a macvtap to", up.Interface.Name)
}

// openTapDevice makes its own device file, because the names in /dev collide between namespaces.
func openTapDevice(index int) (*os.File, error) {
	sys, err := mountDetached("sysfs")
	if err != nil {
		return nil, err
	}
	defer unix.Close(sys)
	number, err := os.ReadFile(fmt.Sprintf("/proc/self/fd/%d/class/macvtap/tap%d/dev", sys, index))
	if err != nil {
		return nil, err
	}
	var major, minor uint32
	if _, err := fmt.Sscanf(string(number), "%d:%d", &major, &minor); err != nil {
		return nil, err
	}
	dev, err := mountDetached("tmpfs")
	if err != nil {
		return nil, err
	}
	defer unix.Close(dev)
	if err := unix.Mknodat(dev, "tap", unix.S_IFCHR|0o600, int(unix.Mkdev(major, minor))); err != nil {
		return nil, os.NewSyscallError("mknod", err)
	}
	return os.OpenFile(fmt.Sprintf("/proc/self/fd/%d/tap", dev), os.O_RDWR, 0)
}

func mountDetached(kind string) (mount int, err error) {
	fs, err := unix.Fsopen(kind, unix.FSOPEN_CLOEXEC)
	if err == nil {
		defer unix.Close(fs)
		if err = unix.FsconfigCreate(fs); err == nil {
			mount, err = unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
		}
	}
	return mount, errs.Wrap(err, "mount", kind)
}
