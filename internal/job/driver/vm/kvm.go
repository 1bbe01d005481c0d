package vm

import (
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/fsuser"
	"github.com/unum-os/unum/internal/auth/idmap"
)

// kvmCreateVM is the ioctl KVM_CREATE_VM.
const kvmCreateVM = 0xae01

// usableKVM returns the extension with which KVM runs a user's guests on this node, or "".
func usableKVM(user idmap.IDs) string {
	info, _ := os.ReadFile("/proc/cpuinfo") // without it there is no extension
	name := extension(string(info))
	if name == "" || fsuser.As(user, createVM) != nil {
		return ""
	}
	return name
}

// extension returns the virtualization extension of a processor that can provide cpuModel, or "". Some hosts offer
// /dev/kvm without one. They run only modified guests, and ordinary ones hang.
func extension(cpuinfo string) string {
	_, line, _ := strings.Cut(cpuinfo, "\nflags")
	line, _, _ = strings.Cut(line, "\n")
	flags := strings.Fields(line)
	for _, f := range []string{"ssse3", "sse4_1", "sse4_2", "popcnt", "aes", "pclmulqdq"} {
		if !slices.Contains(flags, f) {
			return ""
		}
	}
	for _, f := range []string{"vmx", "svm"} {
		if slices.Contains(flags, f) {
			return f
		}
	}
	return ""
}

// createVM fails without access to KVM, or if another hypervisor holds the processor.
func createVM() error {
	kvm, err := unix.Open("/dev/kvm", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(kvm)
	for {
		if vm, err := unix.IoctlRetInt(kvm, kvmCreateVM); err == nil {
			return unix.Close(vm)
		} else if err != unix.EINTR {
			return err
		}
	}
}
