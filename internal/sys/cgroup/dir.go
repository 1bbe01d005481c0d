package cgroup

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Dir is the directory of one group, of either version. A missing file reads as empty: the group
// lacks that controller, or has been removed.
type Dir string

// Read returns the text of a file, without surrounding space.
func (d Dir) Read(file string) string {
	fd, err := d.open(file, unix.O_RDONLY)
	if err != nil {
		return ""
	}
	defer unix.Close(fd)
	var text strings.Builder
	for buf := make([]byte, 4096); ; {
		if n, err := unix.Read(fd, buf); n > 0 {
			text.Write(buf[:n])
		} else if err != unix.EINTR {
			return strings.TrimSpace(text.String())
		}
	}
}

// open avoids package os, which would register the file with the poller and so double the system calls.
func (d Dir) open(file string, flags int) (fd int, err error) {
	for err = unix.EINTR; err == unix.EINTR; {
		fd, err = unix.Open(filepath.Join(string(d), file), flags|unix.O_CLOEXEC, 0)
	}
	return fd, err
}

// Write writes text to a file.
func (d Dir) Write(file, text string) error {
	fd, err := d.open(file, unix.O_WRONLY|unix.O_CREAT|unix.O_TRUNC)
	if err == nil {
		defer unix.Close(fd)
		for err = unix.EINTR; err == unix.EINTR; {
			_, err = unix.Write(fd, []byte(text))
		}
	}
	if err != nil {
		return &os.PathError{Op: "write", Path: filepath.Join(string(d), file), Err: err}
	}
	return nil
}

// Words returns the words of a file.
func (d Dir) Words(file string) []string { return strings.Fields(d.Read(file)) }

// Number returns the number in a file. It returns false for "max" and -1, which mean no limit.
func (d Dir) Number(file string) (uint64, bool) { return number(d.Read(file)) }

// Field returns the number in the line "key number" of a file.
func (d Dir) Field(file, key string) (uint64, bool) { return field(d.Read(file), key) }

// Pids returns the processes of the group itself. One outside the caller's PID namespace is 0.
func (d Dir) Pids() (pids []int) {
	for _, word := range d.Words("cgroup.procs") {
		if pid, err := strconv.Atoi(word); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids
}

// CPUTime returns the processor time that the group has used, if its hierarchy counts that.
func (d Dir) CPUTime() (time.Duration, bool) {
	if n, ok := d.Number("cpuacct.usage"); ok {
		return time.Duration(min(n, 1<<62)), true
	}
	n, ok := d.Field("cpu.stat", "usage_usec")
	return time.Duration(min(n, 1<<50)) * time.Microsecond, ok
}

// CPULimit returns how many processors the group's own quota allows, if it has one.
func (d Dir) CPULimit() (float64, bool) {
	q, p, unified := strings.Cut(d.Read("cpu.max"), " ")
	if !unified {
		q, p = d.Read("cpu.cfs_quota_us"), d.Read("cpu.cfs_period_us")
	}
	quota, _ := number(q)
	period, _ := number(p)
	if quota == 0 || period == 0 {
		return 0, false
	}
	return float64(quota) / float64(period), true
}

// noMemoryLimit is below the huge number that version 1 reports instead of none, and above any real limit.
const noMemoryLimit = 1 << 62

// MemoryLimit returns the group's own limit in bytes, if it has one.
func (d Dir) MemoryLimit() (uint64, bool) {
	if text := d.Read("memory.max"); text != "" {
		return number(text)
	}
	if n, ok := d.Number("memory.limit_in_bytes"); ok && n < noMemoryLimit {
		return n, true
	}
	return 0, false
}

// Memory is what a group and its descendants use, in bytes.
type Memory struct {
	Used                     uint64 // including cached files
	ActiveFile, InactiveFile uint64 // cached files, which the kernel can evict
	Held                     uint64 // anonymous and shared memory, including files in tmpfs
	Mapped                   uint64 // files that processes have mapped, including those in tmpfs
}

// Memory returns the group's use of memory.
func (d Dir) Memory() (m Memory) {
	prefix, anon, mapped, unified := "", "anon", "file_mapped", false
	if m.Used, unified = d.Number("memory.current"); !unified {
		m.Used, _ = d.Number("memory.usage_in_bytes")
		prefix, anon, mapped = "total_", "rss", "mapped_file"
	}
	stat := d.Read("memory.stat")
	m.ActiveFile, _ = field(stat, prefix+"active_file")
	m.InactiveFile, _ = field(stat, prefix+"inactive_file")
	m.Mapped, _ = field(stat, prefix+mapped)
	private, _ := field(stat, prefix+anon)
	shared, _ := field(stat, prefix+"shmem")
	m.Held = private + shared
	return m
}

// OOMKilled reports whether the kernel has killed a process of the group for lack of memory.
func (d Dir) OOMKilled() bool { return d.OOMKills() > 0 }

// OOMKills returns how many it has killed.
func (d Dir) OOMKills() uint64 {
	v1, _ := d.Field("memory.oom_control", "oom_kill")
	v2, _ := d.Field("memory.events", "oom_kill")
	return v1 + v2
}

func number(text string) (uint64, bool) {
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, false
	}
	return n, true
}

func field(text, key string) (uint64, bool) {
	for line := range strings.SplitSeq(text, "\n") {
		if k, v, _ := strings.Cut(line, " "); k == key {
			return number(v)
		}
	}
	return 0, false
}
