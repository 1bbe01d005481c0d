package doctor

import (
	"context"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/fs/fusefs"
)

// device checks that the mount has the device number that it has on other machines.
func (m *Machine) device(context.Context) []Finding {
	if m.Mount == "" || m.Client { // no job moves to a client
		return nil
	}
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, m.Mount, unix.AT_STATX_DONT_SYNC, 0, &st) // which does not wait for the daemon
	if err != nil {
		return []Finding{{Code: "device-number", Severity: Info, Text: fmt.Sprintf("the device number of %s is unknown: %v", m.Mount, err),
			Effect: "this check cannot tell whether moves to this node are safe for all jobs", Remedy: "unum status"}}
	}
	return []Finding{judgeDevice(m.Mount, st.Dev_major, st.Dev_minor)}
}

func judgeDevice(mount string, major, minor uint32) Finding {
	f := Finding{Code: "device-number", Severity: Wanted, OK: major == 0 && minor == fusefs.TreeDevice,
		Text: fmt.Sprintf("%s has device number %d:%d", mount, major, minor),
		Effect: "a job that moves to or from this node sees its files under another device number: tar and tail -F may mistake them for other files, " +
			"and jobs with locks or shared mappings, such as SQLite, do not move automatically",
		Remedy: "stop the programs that use an earlier mount, then unum down and unum up -d, or reboot; in a lab this is normal"}
	if !f.OK {
		f.Text += fmt.Sprintf(" instead of the common 0:%d", fusefs.TreeDevice)
	}
	return f
}
