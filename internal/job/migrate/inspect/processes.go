package inspect

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// process is one that is looked at.
type process struct {
	pid, inner int
	status     procinfo.Status
}

func (p *process) path(name string) string { return "/proc/" + strconv.Itoa(p.pid) + "/" + name }

func (p *process) String() string {
	return fmt.Sprintf("pid %d, %s", p.inner, strings.Join(p.status.Words("Name"), " "))
}

// children returns those of a process, of each thread the eldest first.
func children(pid int) (ps []*process) {
	for _, child := range procinfo.Children(pid) {
		if status := procinfo.StatusOf(child); status != "" {
			ps = append(ps, &process{child, status.Inner(), status})
		}
	}
	return ps
}

// roots returns the job's processes that are children of the shim: the program, then the orphans that are
// alive. It returns none if the program has ended.
func roots(j Job) []*process {
	isProgram := func(p *process) bool { return p.inner == j.Program || j.Program == 0 }
	ps := slices.DeleteFunc(children(j.Shim), func(p *process) bool { return p.inner == j.Not || p.zombie() })
	if j.Images != 0 { // until a restore is complete, a stand-in is the parent of a program that has orphans
		for i, p := range ps {
			if below := children(p.pid); slices.ContainsFunc(below, isProgram) {
				ps = slices.Replace(ps, i, i+1, below...)
				break
			}
		}
	}
	i := slices.IndexFunc(ps, isProgram)
	if i < 0 {
		return nil
	}
	ps[0], ps[i] = ps[i], ps[0]
	return ps
}

// Orphans returns the job's processes whose parent has exited, by their PIDs in the job.
func Orphans(j Job) (pids []int) {
	for i, p := range roots(j) {
		if i > 0 {
			pids = append(pids, p.inner)
		}
	}
	return pids
}

// Take surveys a job. still says that CRIU holds its processes.
func Take(j Job, still bool) (*Survey, error) {
	for _, p := range children(j.Shim) { // roots would skip such a process as a zombie
		if err := p.headless(still); err != nil {
			return nil, err
		}
	}
	ps := roots(j)
	if len(ps) == 0 {
		return nil, errs.E(errs.NotFound, "", "", "the job is exiting")
	}
	s := &surveyor{still: still, images: j.Images, shares: j.Shares, Survey: Survey{Here: map[int]int{}, Kept: j.Kept}, seen: map[fileKey]int{}, twoWay: map[string]bool{}}
	s.sockets.ownAddress, s.sockets.still = j.OwnAddress, still
	s.layer, s.sockets.layer, s.sockets.keeps = j.Layer, j.Layer, s.keeps
	if err := s.surroundings(j, ps[0]); err != nil {
		return nil, err
	}
	for ; len(ps) > 0; ps = ps[1:] {
		p := ps[0]
		s.PIDs, s.Here[p.inner] = append(s.PIDs, p.inner), p.pid
		if !still && p.status.Number("TracerPid", 0) != 0 {
			return nil, cannot("a process is being traced (%v)", p)
		}
		if !p.zombie() {
			if err := s.process(p); err != nil && (still || errs.Has(err, errs.NotSupported)) { // else it has just ended
				return nil, err
			}
		}
		ps = append(ps, children(p.pid)...)
	}
	if j.Rooted {
		s.LocalUse = ""
	}
	s.judgeCopies()
	if j.Departs && !still {
		if err := s.checkSharedMemory(); err != nil {
			return nil, err
		}
	}
	if err := s.states(j); err != nil {
		return nil, err
	}
	if err := s.sockets.judge(&s.Survey, still); err != nil {
		return nil, err
	}
	s.Terminal = Terminal(j.Shim)
	if err := s.terminals.judge(&s.Survey); err != nil {
		return nil, err
	}
	return &s.Survey, nil
}

func (p *process) zombie() bool { return slices.Contains(p.status.Words("State"), "Z") }

// surroundings notes what the shim has given the program.
func (s *surveyor) surroundings(j Job, program *process) error {
	if st, err := look(j.Tree); j.Tree != "" && err == nil {
		s.tree, s.treePath = device(st), j.Tree
	}
	shim := &process{pid: j.Shim}
	s.spaces = map[string]string{}
	for _, ns := range []string{"pid", "net", "user", "uts", "cgroup"} {
		s.spaces[ns], _ = os.Readlink(shim.path("ns/" + ns))
	}
	for _, ns := range []string{"ipc", "time"} { // CRIU makes them anew
		s.spaces[ns], _ = os.Readlink(program.path("ns/" + ns))
	}
	mnt, _ := os.Readlink(program.path("ns/mnt"))
	threads, _ := filepath.Glob(shim.path("task/*/ns/mnt"))
	if slices.ContainsFunc(threads, func(t string) bool { its, _ := os.Readlink(t); return its == mnt }) {
		s.spaces["mnt"] = mnt
	} else {
		s.spaces["mnt"] = "the shim's"
	}
	groups, _ := os.ReadFile(shim.path("cgroup"))
	s.Groups = strings.Fields(strings.ReplaceAll(string(groups), ".init\n", "\n")) // the shim of a job with limits is in a sibling group
	table, err := procinfo.Mounts(program.path("mountinfo"))
	if err != nil {
		return errs.E(errs.NotFound, "", "", "the job is exiting")
	}
	s.mounts, s.binds = map[uint64]bool{}, map[uint64]*procinfo.Mount{}
	for _, m := range table {
		s.mounts[uint64(m.ID)] = true
		if m.FSType == "fuse.unum" && m.Mountpoint != s.treePath {
			s.binds[uint64(m.ID)] = m
		}
	}
	return nil
}

func (s *surveyor) process(p *process) error {
	for ns, want := range s.spaces {
		if its, err := os.Readlink(p.path("ns/" + ns)); err == nil && its != want {
			return cannot("a process is in a container or sandbox: it has a %s namespace of its own (%v)", ns, p)
		}
	}
	if root, err := os.Readlink(p.path("root")); err == nil && root != "/" {
		return cannot("a process has %s as its root (%v)", root, p)
	}
	s.Memory += int64(p.status.Number("RssAnon", 0)+p.status.Number("RssShmem", 0)+p.status.Number("VmSwap", 0)) << 10
	s.Threads += p.status.Number("Threads", 0)
	if err := s.sharedMappings(p); err != nil {
		return err
	}
	return s.files(p)
}
