package postcopy

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// mapping is an entry of /proc/PID/maps. Only smaps gives the last two fields.
type mapping struct {
	criu.Run
	readable bool
	filled   bool // it has pages that are in no file
	wiped    bool // MADV_WIPEONFORK
}

// mappings returns those of a process from "maps" or "smaps"; none if it has ended.
func mappings(pid int, file string) []mapping {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
	return parseMappings(string(b))
}

func parseMappings(text string) (all []mapping) {
	for line := range strings.Lines(text) {
		key, rest, _ := strings.Cut(line, " ")
		if from, to, ok := strings.Cut(key, "-"); ok {
			start, _ := strconv.ParseUint(from, 16, 64)
			end, _ := strconv.ParseUint(to, 16, 64)
			all = append(all, mapping{Run: criu.Run{Addr: start, Size: max(end, start) - start}, readable: strings.HasPrefix(rest, "r")})
		}
		if len(all) == 0 {
			continue
		}
		switch m := &all[len(all)-1]; key {
		case "Anonymous:", "Swap:":
			m.filled = m.filled || !strings.HasPrefix(strings.TrimSpace(rest), "0 ")
		case "VmFlags:":
			m.wiped = slices.Contains(strings.Fields(rest), "wf")
		}
	}
	return all
}

// Readable reports whether this process can read all memory of those processes. Since Linux 6.12 a kernel may keep
// pages that their owner cannot read (PROT_NONE) from everyone but a tracer.
func Readable(pids map[int]int) bool {
	for _, pid := range pids {
		mem, err := os.Open(fmt.Sprintf("/proc/%d/mem", pid))
		if err != nil {
			continue // it has ended
		}
		ok := readable(pid, mem)
		if mem.Close(); !ok {
			return false
		}
	}
	return true
}

func readable(pid int, mem io.ReaderAt) bool {
	denied := func(m mapping) bool {
		_, err := mem.ReadAt(make([]byte, 1), int64(m.Addr))
		return err != nil
	}
	// The first probe mostly settles it, and smaps is slow.
	all := mappings(pid, "maps")
	i := slices.IndexFunc(all, func(m mapping) bool { return !m.readable && int64(m.Addr) > 0 }) // not the vsyscall page
	if i < 0 || !denied(all[i]) {
		return true
	}
	return !slices.ContainsFunc(mappings(pid, "smaps"), func(m mapping) bool { return !m.readable && m.filled && denied(m) })
}

// Usage is the memory of some processes that is in no file, in bytes.
type Usage struct {
	Own    int64 // with each page once
	Copies int64 // what it grows by if each process gets its own copy of the pages that fork has left shared
}

// Measure returns that of those processes.
func Measure(pids map[int]int) (u Usage) {
	for _, pid := range pids {
		b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
		size := func(name string) int64 { return int64(procinfo.Status(b).Number(name, 0)) << 10 }
		private := size("Pss_Anon") + size("SwapPss")
		u.Own += private + size("Pss_Shmem")
		u.Copies += max(size("Anonymous")+size("Swap")-private, 0)
	}
	return u
}
