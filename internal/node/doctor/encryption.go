package doctor

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/diskkey"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/sys/fscrypt"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// encryption reports what a thief of the disks could read, and whether the node will get its key at the next boot.
func (m *Machine) encryption(ctx context.Context) []Finding {
	dirs := []string{m.Dir}
	for _, path := range m.Disks {
		if _, failed := m.FailedDisks[path]; !failed { // it may hang
			dirs = append(dirs, disks.OwnDir(path))
		}
	}
	for _, dir := range dirs {
		dirs = append(dirs, diskkey.Elsewhere(dir)...)
		if _, err := os.Stat(dir + diskkey.UnusedSuffix); err == nil {
			dirs = append(dirs, dir+diskkey.UnusedSuffix)
		}
	}
	plain := slices.DeleteFunc(slices.Clone(dirs), func(dir string) bool { return fscrypt.Encrypted(dir) || onEncryptedDevice(existing(dir)) })
	f := Finding{Code: "encryption", Severity: Info, OK: len(plain) == 0, Text: "encrypted: " + strings.Join(dirs, ", "),
		Effect: "whoever obtains the disk can read its files and the cluster's keys", Remedy: "use LUKS or the setting key-command; see docs/operations/encryption.md"}
	if !f.OK {
		f.Text = "neither fscrypt nor LUKS protects " + strings.Join(plain, ", ")
	}
	if f.OK && len(m.FailedDisks) > 0 {
		f.OK, f.Text, f.Remedy = false, f.Text+"; failed disks were not checked", "unum status says why they have failed"
	}
	if len(plain) == len(dirs) && m.KeyCommand == "" {
		return []Finding{f}
	}
	f.Severity = Wanted
	swaps, _ := os.ReadFile("/proc/swaps") // a kernel without swap lacks the file
	out := []Finding{f, judgeSwap(string(swaps), onEncryptedDevice)}
	if _, err := os.Stat(filepath.Join(m.Dir, datadir.FileNode)); err == nil && m.KeyCommand != "" || diskkey.Required(m.Dir) {
		out = append(out, m.diskKey(ctx))
	}
	return out
}

func (m *Machine) diskKey(ctx context.Context) Finding {
	f := Finding{Code: "disk-key", Severity: Wanted, OK: true, Text: "key-command prints the key of " + m.Dir,
		Effect: "after a reboot, the node waits until it gets its key", Remedy: "correct the setting key-command, or make the key available"}
	if unix.Access(m.Dir, unix.W_OK) == unix.EACCES {
		return Finding{Code: f.Code, Severity: Info, Text: "key-command was not tried", Remedy: "sudo unum doctor"}
	}
	if m.KeyCommand == "" {
		f.OK, f.Text, f.Effect = false, m.Dir+" is encrypted, but the settings file has no key-command", "the node starts only with --key-command"
	} else if !fscrypt.Encrypted(existing(m.Dir)) {
		f.OK, f.Text, f.Effect = false, "key-command is set, but "+m.Dir+" is not encrypted", "the node does not start again"
		f.Remedy = "convert the node with unum disk encrypt, or remove the setting"
	} else if err := m.KeyCommand.Check(ctx, existing(m.Dir)); err != nil {
		f.OK, f.Text = false, errs.Line(err)
	}
	return f
}

// judgeSwap reads the text of /proc/swaps.
func judgeSwap(swaps string, encrypted func(path string) bool) Finding {
	var plain []string
	for line := range strings.Lines(swaps) {
		if strings.HasPrefix(line, "/") {
			if path := strings.ReplaceAll(strings.Fields(line)[0], `\040`, " "); !encrypted(path) {
				plain = append(plain, path)
			}
		}
	}
	if len(plain) == 0 {
		return Finding{Code: "swap", Severity: Wanted, OK: true, Text: "no memory is swapped to an unencrypted disk"}
	}
	return Finding{Code: "swap", Severity: Wanted, Text: "unencrypted swap: " + strings.Join(plain, ", "),
		Effect: "files and keys can reach the disk unencrypted, through the memory of the daemon and of jobs",
		Remedy: "encrypt the swap in /etc/crypttab, use zram, or remove it from /etc/fstab and run swapoff -a"}
}

// onEncryptedDevice reports whether a block device, or the one that holds a file, stores nothing unencrypted.
func onEncryptedDevice(path string) bool {
	var st unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_TYPE|unix.STATX_MNT_ID, &st) != nil {
		return false
	}
	if st.Mode&unix.S_IFMT == unix.S_IFBLK {
		return encryptedDevice(sysBlock(st.Rdev_major, st.Rdev_minor))
	} else if st.Dev_major != 0 {
		return encryptedDevice(sysBlock(st.Dev_major, st.Dev_minor))
	}
	// Btrfs has an anonymous device number, and may have several devices.
	mounts, _ := procinfo.Mounts(procinfo.OwnMounts)
	for _, m := range mounts {
		if uint64(m.ID) == st.Mnt_id && m.FSType == "btrfs" {
			source, _ := filepath.EvalSymlinks(m.Source)
			own, _ := filepath.Glob("/sys/fs/btrfs/*/devices/" + filepath.Base(source))
			return len(own) == 1 && allEncrypted(filepath.Dir(own[0]))
		}
	}
	return false
}

func sysBlock(major, minor uint32) string { return fmt.Sprintf("/sys/dev/block/%d:%d", major, minor) }

// encryptedDevice follows a device's directory in sysfs down through LVM and RAID.
func encryptedDevice(dir string) bool {
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return false
	}
	read := func(name string) string {
		b, _ := os.ReadFile(filepath.Join(dir, name))
		return strings.TrimSpace(string(b))
	}
	switch uuid := read("dm/uuid"); {
	case strings.HasPrefix(uuid, "CRYPT-LUKS"), strings.HasPrefix(uuid, "CRYPT-PLAIN"): // other kinds, such as VERITY, do not encrypt
		return true
	case strings.HasPrefix(filepath.Base(dir), "zram"):
		backing := read("backing_dev")
		return backing == "" || backing == "none"
	case read("partition") != "":
		return encryptedDevice(filepath.Dir(dir))
	}
	return allEncrypted(filepath.Join(dir, "slaves"))
}

// allEncrypted reports whether a directory of sysfs lists devices, and only encrypted ones.
func allEncrypted(dir string) bool {
	devices, _ := os.ReadDir(dir)
	return len(devices) > 0 && !slices.ContainsFunc(devices, func(d os.DirEntry) bool { return !encryptedDevice(filepath.Join(dir, d.Name())) })
}
