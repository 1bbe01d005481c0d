package inspect

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// Settings are the attributes of a thread that CRIU does not restore. A zero field means that the
// thread has what its node gives every job, and gets what the next node gives.
type Settings struct {
	TID int `cbor:"1,keyasint"` // in the job's PID namespace

	// Another process can set these.
	CPUs       string `cbor:"2,keyasint,omitempty"` // its affinity, as a list such as 0-3,8
	IOPriority int    `cbor:"3,keyasint,omitempty"`
	TimerSlack string `cbor:"4,keyasint,omitempty"` // as /proc has it
	DumpFilter string `cbor:"5,keyasint,omitempty"` // the same, of a main thread
	Slice      uint64 `cbor:"6,keyasint,omitempty"` // in nanoseconds
	UtilMin    uint32 `cbor:"7,keyasint,omitempty"`
	UtilCut    uint32 `cbor:"8,keyasint,omitempty"` // by how much its utilization is capped below fullUtil

	// Only the thread itself can set these.
	Personality    uint64 `cbor:"9,keyasint,omitempty"`
	StoreBypass    uint64 `cbor:"10,keyasint,omitempty"` // PR_SPEC_DISABLE or PR_SPEC_FORCE_DISABLE
	IndirectBranch uint64 `cbor:"11,keyasint,omitempty"` // the same
	MemoryPolicy   string `cbor:"12,keyasint,omitempty"` // as numa_maps has it
	Flags          Flags  `cbor:"13,keyasint,omitempty"` // of a main thread; only after Probe
}

const (
	// usualSlack is the timer slack that the shim gives a job, in nanoseconds.
	usualSlack = "50000"
	// fullUtil is the kernel's scale of a processor's capacity.
	fullUtil = 1024
	// ioprioThread is IOPRIO_WHO_PROCESS.
	ioprioThread = 1
)

func (p *process) read(name string) string {
	b, _ := os.ReadFile(p.path(name))
	return strings.TrimSpace(string(b))
}

func (p *process) line(name string) string { return strings.Join(p.status.Words(name), " ") }

// settings returns those of a thread in full.
func (p *process) settings() Settings {
	set := Settings{TID: p.inner, CPUs: p.line("Cpus_allowed_list"), TimerSlack: p.read("timerslack_ns"), MemoryPolicy: p.memoryPolicy(),
		StoreBypass: mitigation(p.line("Speculation_Store_Bypass")), IndirectBranch: mitigation(p.line("SpeculationIndirectBranch"))}
	set.Personality, _ = strconv.ParseUint(p.read("personality"), 16, 32)
	if p.status.Number("Tgid", 0) == p.pid {
		set.DumpFilter = p.read("coredump_filter")
	}
	if priority, _, errno := unix.Syscall(unix.SYS_IOPRIO_GET, ioprioThread, uintptr(p.pid), 0); errno == 0 {
		set.IOPriority = int(priority)
	}
	if attr, err := unix.SchedGetAttr(p.pid, 0); err == nil && attr.Priority == 0 { // the real-time policies have none of these
		set.Slice, set.UtilMin = attr.Runtime, attr.Util_min
		if attr.Util_max != 0 { // else the kernel has no clamps
			set.UtilCut = fullUtil - attr.Util_max
		}
	}
	return set
}

// mitigation returns what a thread has requested, by a line about speculation in its status.
func mitigation(line string) uint64 {
	return map[string]uint64{
		"thread mitigated": unix.PR_SPEC_DISABLE, "thread force mitigated": unix.PR_SPEC_FORCE_DISABLE,
		"conditional disabled": unix.PR_SPEC_DISABLE, "conditional force disabled": unix.PR_SPEC_FORCE_DISABLE,
	}[line]
}

func omit[T comparable](field *T, usual T) {
	if *field == usual {
		var zero T
		*field = zero
	}
}

// without clears the fields that equal those of the shim.
func (set Settings) without(shim Settings) Settings {
	omit(&set.CPUs, shim.CPUs)
	omit(&set.IOPriority, shim.IOPriority)
	omit(&set.TimerSlack, usualSlack)
	omit(&set.DumpFilter, shim.DumpFilter)
	omit(&set.Slice, shim.Slice)
	omit(&set.UtilMin, shim.UtilMin)
	omit(&set.UtilCut, shim.UtilCut)
	omit(&set.Personality, shim.Personality)
	omit(&set.StoreBypass, shim.StoreBypass)
	omit(&set.IndirectBranch, shim.IndirectBranch)
	omit(&set.MemoryPolicy, shim.MemoryPolicy)
	return set
}

// maxListed bounds the numbers in a list of processors or memory nodes.
const maxListed = 1024

// mask is a set of processors or memory nodes, as the kernel takes it.
type mask [maxListed / 64]uint64

// parseList reads a list such as 0-3,8.
func parseList(list string) (m mask, err error) {
	for part := range strings.SplitSeq(list, ",") {
		from, to, _ := strings.Cut(part, "-")
		first, err1 := strconv.ParseUint(from, 10, 32)
		last, err2 := strconv.ParseUint(cmp.Or(to, from), 10, 32)
		if err1 != nil || err2 != nil || first > last || last >= maxListed {
			return mask{}, cannot("the list %q of processors or memory nodes is invalid or exceeds %d", list, maxListed-1)
		}
		for n := first; n <= last; n++ {
			m[n/64] |= 1 << (n % 64)
		}
	}
	return m, nil
}

func (m mask) within(all mask) bool {
	for i := range m {
		if m[i]&^all[i] != 0 {
			return false
		}
	}
	return true
}

// numbers lists the members of a mask.
func (m mask) numbers() (list []int) {
	for n := range maxListed {
		if m[n/64]&(1<<(n%64)) != 0 {
			list = append(list, n)
		}
	}
	return list
}

// Repin translates the threads' affinities to the processors of a shim, for a job to which each node assigns its own.
// Threads that were pinned to different processors stay so, if there are enough.
func (s *Survey) Repin(shim int) error {
	return s.repin(processOf(shim).line("Cpus_allowed_list"))
}

func (s *Survey) repin(list string) error {
	allowed, err := parseList(list)
	if err != nil {
		return err
	}
	var used mask
	pins := map[*Settings]mask{}
	for i := range s.Settings {
		if set := &s.Settings[i]; set.CPUs != "" {
			if pins[set], err = parseList(set.CPUs); err != nil {
				return err
			}
			for w := range used {
				used[w] |= pins[set][w]
			}
		}
	}
	if used.within(allowed) {
		return nil
	}
	from, to := used.numbers(), allowed.numbers()
	for set, pin := range pins {
		var cpus []string
		for _, cpu := range pin.numbers() {
			cpus = append(cpus, strconv.Itoa(to[slices.Index(from, cpu)%len(to)]))
		}
		set.CPUs = strings.Join(cpus, ",")
	}
	return nil
}

// Fits returns nil if this node has the processors and memory nodes to which the job has bound itself. With repinned,
// any processors will do.
func (s *Survey) Fits(repinned bool) error {
	self := processOf(os.Getpid())
	for _, set := range s.Settings {
		if repinned {
			set.CPUs = ""
		}
		_, nodes, _ := strings.Cut(set.MemoryPolicy, ":")
		for _, c := range [][3]string{{"processors", set.CPUs, self.line("Cpus_allowed_list")}, {"memory nodes", nodes, self.line("Mems_allowed_list")}} {
			if c[1] == "" {
				continue
			}
			want, err := parseList(c[1])
			if have, unknown := parseList(c[2]); err == nil && unknown == nil && !want.within(have) {
				err = cannot("pid %d is bound to the %s %s, and this node has only %s", set.TID, c[0], c[1], c[2])
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// impose sets on a restored thread what another process can set.
func (set *Settings) impose(t *process) error {
	var failed []error
	try := func(what string, err error) {
		failed = append(failed, errs.Wrap(err, "restore the "+what+" of", fmt.Sprint("pid ", set.TID)))
	}
	if set.CPUs != "" {
		m, err := parseList(set.CPUs)
		if err == nil {
			var cpus unix.CPUSet
			for _, n := range m.numbers() {
				cpus.Set(n)
			}
			err = unix.SchedSetaffinity(t.pid, &cpus)
		}
		try("CPU affinity", err)
	}
	if set.IOPriority != 0 {
		if _, _, errno := unix.Syscall(unix.SYS_IOPRIO_SET, ioprioThread, uintptr(t.pid), uintptr(set.IOPriority)); errno != 0 {
			try("I/O priority", errno)
		}
	}
	if set.TimerSlack != "" {
		try("timer slack", os.WriteFile(t.path("timerslack_ns"), []byte(set.TimerSlack), 0))
	}
	if set.DumpFilter != "" {
		try("core dump filter", os.WriteFile(t.path("coredump_filter"), []byte("0x"+set.DumpFilter), 0))
	}
	if set.Slice != 0 || set.UtilMin != 0 || set.UtilCut != 0 {
		attr, err := unix.SchedGetAttr(t.pid, 0)
		if err == nil {
			if attr.Runtime = set.Slice; attr.Util_max != 0 && set.UtilMin+set.UtilCut != 0 {
				attr.Util_min, attr.Util_max = set.UtilMin, fullUtil-set.UtilCut
				attr.Flags |= unix.SCHED_FLAG_UTIL_CLAMP
			}
			err = unix.SchedSetAttr(t.pid, attr, 0)
		}
		try("scheduling attributes", err)
	}
	return errors.Join(failed...)
}

// state surveys what the kernel keeps for a process besides its files.
func (s *surveyor) state(p *process, shim *process, usual Settings) error {
	threads := p.threads()
	if err := s.arrangement(p, threads); err != nil {
		return err
	}
	s.terminals.controls(p, shim)
	for _, t := range threads {
		if set := t.settings().without(usual); set != (Settings{TID: t.inner}) {
			s.Settings = append(s.Settings, set)
		}
	}
	if shim.status.Number("NoNewPrivs", 0) == 0 && slices.ContainsFunc(threads, func(t *process) bool { return t.status.Number("NoNewPrivs", 0) != 0 }) {
		s.Risks.Add("it has set no_new_privs and so may be in a Landlock sandbox, which a move or a restore removes")
	}
	if !s.still { // reading the mappings takes time in proportion to the memory, and refuses nothing
		return nil
	}
	return s.ranges(p)
}

// states calls state for the processes that were found, and looks at what they share.
func (s *surveyor) states(j Job) error {
	if s.images != 0 { // CRIU has not finished them
		return nil
	}
	shim := processOf(j.Shim)
	usual := shim.settings()
	var live []*process
	for _, pid := range s.PIDs {
		p := processOf(s.Here[pid])
		err := p.headless(s.still)
		if p.status != "" && !p.zombie() {
			live, err = append(live, p), s.state(p, shim, usual)
		}
		if err != nil {
			return err
		}
	}
	if len(live) == 0 {
		return nil
	}
	if err := s.ipc(live); err != nil && (s.still || !live[0].exiting()) {
		return err
	}
	return cmp.Or(s.datagrams.judge(), s.keyring(shim))
}
