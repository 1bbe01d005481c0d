package container

import (
	"slices"
	"strings"
)

// AllCapabilities lists the capabilities by their numbers.
func AllCapabilities() []string {
	return strings.Fields(`CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE
		NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO SYS_CHROOT SYS_PTRACE
		SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE
		AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE`)
}

// defaultCapabilities are Docker's.
var defaultCapabilities = []string{"CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID", "SETPCAP",
	"NET_BIND_SERVICE", "NET_RAW", "SYS_CHROOT", "MKNOD", "AUDIT_WRITE", "SETFCAP"}

const everyCapability = "ALL"

func capabilityName(text string) string { return strings.TrimPrefix(strings.ToUpper(text), "CAP_") }

// Names reports whether a list such as CapAdd has a capability by name.
func Names(list []string, capability string) bool {
	return slices.ContainsFunc(list, func(text string) bool { return capabilityName(text) == capability })
}

// Grants reports whether the container gets one of AllCapabilities.
func (o *Options) Grants(capability string) bool {
	switch {
	case o.Privileged:
		return true
	case Names(o.CapAdd, everyCapability):
		return !Names(o.CapDrop, capability)
	case Names(o.CapAdd, capability):
		return true
	}
	return slices.Contains(defaultCapabilities, capability) && !Names(o.CapDrop, everyCapability) && !Names(o.CapDrop, capability)
}

func checkCapability(text string) error {
	if name := capabilityName(text); name != everyCapability && !slices.Contains(AllCapabilities(), name) {
		return invalid("unknown capability %.100q", text)
	}
	return nil
}
