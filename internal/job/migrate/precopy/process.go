package precopy

import (
	"encoding/binary"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/job/migrate/criu"
)

// process gives access to the memory of one. Its files keep referring to that memory if the PID is reused.
type process struct {
	mem, pagemap *os.File
}

func openProcess(pid, flag int) (*process, error) {
	mem, err := os.OpenFile(fmt.Sprintf("/proc/%d/mem", pid), flag, 0)
	if err != nil {
		return nil, err
	}
	pagemap, err := os.Open(fmt.Sprintf("/proc/%d/pagemap", pid))
	if err != nil {
		mem.Close()
		return nil, err
	}
	return &process{mem, pagemap}, nil
}

// processes has open ones by their PIDs in the job.
type processes map[int]*process

func (ps processes) close() {
	for _, p := range ps {
		p.mem.Close()
		p.pagemap.Close()
	}
}

// Bits of an entry of /proc/PID/pagemap.
const (
	entryExclusive = 0x01 << 56 // no other process maps the page
	entryFile      = 0x20 << 56
	entrySwapped   = 0x40 << 56
	entryPresent   = 0x80 << 56
)

// pages returns those of a block that the process has used, and those that are in memory and belong to it alone.
func (p *process) pages(addr uint64) (used, own pageSet, err error) {
	entries := make([]byte, 8*blockPages)
	// The last block may reach beyond the address space. An exited process has no entries at all.
	if n, err := p.pagemap.ReadAt(entries, int64(addr/uint64(pageSize))*8); n == 0 {
		return used, own, err
	}
	for i := range blockPages {
		entry := binary.NativeEndian.Uint64(entries[8*i:])
		if entry&(entryPresent|entrySwapped) != 0 {
			used.add(i)
		}
		if entry&(entryPresent|entryExclusive|entryFile) == entryPresent|entryExclusive {
			own.add(i)
		}
	}
	return used, own, nil
}

// read fills b. process_vm_readv would be faster, but it pins the pages. That copies each one that has not been written since
// a fork, and the copies count against the job's memory limit.
func (p *process) read(addr uint64, b []byte) error {
	_, err := p.mem.ReadAt(b, int64(addr))
	return err
}

// mapping is private anonymous memory, which a lazy dump leaves out of the images.
type mapping struct {
	criu.Run
	used int64 // bytes in memory or in swap
}

// mappingsOf returns those of a process; none if it has ended.
func mappingsOf(pid int) []mapping {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/smaps", pid))
	return parseMappings(string(b))
}

func parseMappings(smaps string) (all []mapping) {
	var m mapping
	for line := range strings.Lines(smaps) {
		words := strings.Fields(line)
		if len(words) < 2 {
			continue
		}
		switch from, to, isHead := strings.Cut(words[0], "-"); {
		case isHead:
			start, _ := strconv.ParseUint(from, 16, 64)
			end, _ := strconv.ParseUint(to, 16, 64)
			if m = (mapping{}); len(words) >= 5 && strings.HasSuffix(words[1], "p") && words[4] == "0" && start < end { // no inode
				m.Run = criu.Run{Addr: start, Size: end - start}
			}
		case words[0] == "Anonymous:", words[0] == "Swap:":
			kib, _ := strconv.ParseUint(words[1], 10, 40)
			m.used += int64(kib) << 10
		case words[0] == "VmFlags:" && m.Size > 0 && m.used > 0 && !slices.Contains(words, "lo"): // CRIU dumps locked memory itself
			all = append(all, m)
		}
	}
	return all
}

// Size returns how many bytes of the processes' memory pre-copy keeps out of their images.
func Size(here map[int]int) (size int64) {
	for _, pid := range here {
		for _, m := range mappingsOf(pid) {
			size += m.used
		}
	}
	return size
}
