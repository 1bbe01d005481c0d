package inspect

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Range is a mapping with attributes that CRIU does not restore.
type Range struct {
	PID    int    `cbor:"1,keyasint"` // in the job's namespace
	Start  uint64 `cbor:"2,keyasint"`
	Size   uint64 `cbor:"3,keyasint"`
	Prot   uint64 `cbor:"4,keyasint,omitempty"`
	Key    uint64 `cbor:"5,keyasint,omitempty"` // its protection key
	Sealed bool   `cbor:"6,keyasint,omitempty"`
	Policy string `cbor:"7,keyasint,omitempty"` // as numa_maps has it
	Name   string `cbor:"8,keyasint,omitempty"` // of private anonymous memory
}

// maxRanges is how many mappings with a protection key, a seal or a NUMA policy a job that moves may have.
const maxRanges = 10000

// ranges notes those of a frozen process.
func (s *surveyor) ranges(p *process) error {
	smaps, err := os.ReadFile(p.path("smaps"))
	if err != nil {
		return err
	}
	for _, r := range parseRanges(string(smaps), p.read("numa_maps")) {
		r.PID = p.inner
		s.Ranges = append(s.Ranges, r)
	}
	return s.limitRanges()
}

// limitRanges keeps the list within maxRanges. Names are only labels, so they are given up first.
func (s *Survey) limitRanges() error {
	if len(s.Ranges) > maxRanges {
		s.Ranges = slices.DeleteFunc(s.Ranges, func(r Range) bool { return !r.Sealed && r.Key == 0 && r.Policy == "" })
	}
	if len(s.Ranges) > maxRanges {
		return cannot("it has more than %d mappings with a protection key, a seal or a NUMA policy", maxRanges)
	}
	return nil
}

// parseRanges returns the mappings that have such attributes.
func parseRanges(smaps, numaMaps string) (found []Range) {
	policies, usual := map[uint64]string{}, ""
	for line := range strings.Lines(numaMaps) {
		start, policy := parseNumaLine(line)
		if usual == "" {
			usual = policy
		} else if policy != usual {
			policies[start] = policy
		}
	}
	var r Range
	kernels := false
	for line := range strings.Lines(smaps) {
		word, rest, _ := strings.Cut(line, " ")
		switch from, to, isHead := strings.Cut(word, "-"); {
		case isHead:
			start, _ := strconv.ParseUint(from, 16, 64)
			end, _ := strconv.ParseUint(to, 16, 64)
			r = Range{Start: start, Size: end - start, Policy: policies[start]}
			perms, _, _ := strings.Cut(rest, " ")
			for letter, prot := range map[string]uint64{"r": unix.PROT_READ, "w": unix.PROT_WRITE, "x": unix.PROT_EXEC} {
				if strings.Contains(perms, letter) {
					r.Prot |= prot
				}
			}
			f := strings.Fields(rest)
			kernels = len(f) == 5 && hasPrefix(f[4], "[v", "[uprobes]")
			if len(f) >= 5 && strings.HasPrefix(f[4], "[anon:") {
				_, name, _ := strings.Cut(rest, "[anon:")
				r.Name = strings.TrimSuffix(name, "]\n")
			}
		case word == "ProtectionKey:" && r.Prot != unix.PROT_EXEC: // the kernel gives execute-only memory a key by itself
			r.Key, _ = strconv.ParseUint(strings.TrimSpace(rest), 10, 8)
		case word == "VmFlags:": // the last line of a mapping
			if r.Sealed = strings.Contains(" "+rest, " sl "); !kernels && (r.Sealed || r.Key != 0 || r.Policy != "" || r.Name != "") {
				found = append(found, r)
			}
		}
	}
	return found
}

// parseNumaLine returns the address and the policy in a line of numa_maps.
func parseNumaLine(line string) (start uint64, policy string) {
	f := strings.Fields(line)
	if len(f) < 2 {
		return 0, ""
	}
	start, _ = strconv.ParseUint(f[0], 16, 64)
	if len(f) > 2 && (f[1] == "weighted" || strings.HasPrefix(f[2], "(many)")) {
		return start, f[1] + " " + f[2]
	}
	return start, f[1]
}

// memoryPolicy returns the NUMA policy of a thread, which numa_maps shows for each mapping that has
// none of its own. The kernel walks only the mappings that are read.
func (p *process) memoryPolicy() string {
	f, err := os.Open(p.path("numa_maps"))
	if err != nil {
		return ""
	}
	defer f.Close()
	line, _ := bufio.NewReaderSize(f, 64).ReadString('\n')
	_, policy := parseNumaLine(line)
	return policy
}

var (
	policyModes = map[string]uint64{"default": 0, "prefer": 1, "bind": 2, "interleave": 3, "local": 4, "prefer (many)": 5, "weighted interleave": 6}
	policyFlags = map[string]uint64{"": 0, "balancing": 1 << 13, "relative": 1 << 14, "static": 1 << 15}
)

// parsePolicy turns MODE[=FLAGS][:NODES] into the arguments of set_mempolicy and mbind.
func parsePolicy(policy string) (mode uint64, nodes []byte, err error) {
	head, list, _ := strings.Cut(policy, ":")
	name, flags, _ := strings.Cut(head, "=")
	mode, known := policyModes[name]
	for flag := range strings.SplitSeq(flags, "|") {
		bit, is := policyFlags[flag]
		mode, known = mode|bit, known && is
	}
	var m mask
	if !known {
		err = fmt.Errorf("unknown NUMA policy %q", policy)
	} else if list != "" {
		m, err = parseList(list)
	}
	nodes, _ = binary.Append(nil, binary.NativeEndian, m[:])
	return mode, nodes, err
}
