package step

import (
	"debug/elf"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/proctitle"
)

// Open MPI needs a PMIx server, which only its own mpirun has. So that starts the tasks, each through serveRank, which
// gives it what srun would have. That includes PMI, because a script may hide another MPI library, whose tasks would
// otherwise each run alone and succeed.

// rankVariable describes the step to serveRank. mpirun would interpret some arguments, such as a colon.
const rankVariable = "UNUM_STEP"

// openMPIComplaint is what Open MPI 4 prints in a task that mpirun has not started. It goes on to advise a rebuild.
const openMPIComplaint = "OMPI was not built with SLURM's PMI support"

// linkedMPI returns the way that a program's MPI library needs, or AnyMPI if it links none that is known.
func linkedMPI(name string) MPI {
	program, _ := findProgram(name)
	return importedMPI(program)
}

// importedMPI is linkedMPI for the path of a program or a shared library.
func importedMPI(path string) MPI {
	f, err := elf.Open(path)
	if err != nil {
		return AnyMPI
	}
	defer f.Close()
	libraries, _ := f.ImportedLibraries()
	return mpiOf(libraries)
}

func mpiOf(libraries []string) MPI {
	links := func(prefixes ...string) bool {
		return slices.ContainsFunc(libraries, func(l string) bool {
			return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(l, p) })
		})
	}
	switch {
	case links("libmpi.so.40", "libmpi.so.20", "libmpi_mpifh.", "libmpi_usempi"):
		return OpenMPI
	case links("libmpi.so.12", "libmpich", "libmpifort."):
		return PMI
	}
	return AnyMPI
}

// addMpirun adds the mpirun that starts all parts.
func (a *Allocation) addMpirun(g *group, s *shape, parts []*part, command []string) error {
	mpirun, err := exec.LookPath("mpirun")
	if err != nil {
		return fmt.Errorf("the tasks of an Open MPI program need its mpirun: %w", err)
	}
	if _, err := findProgram(command[0]); err != nil && len(g.Programs) == 0 {
		return err
	}
	self, err := Program()
	if err != nil {
		return err
	}
	first, input := *parts[0], "none"
	first.Single, first.NodeGPUs, first.Home, first.Meeting = true, map[string][]string{}, a.Hosts[a.own], newMeeting(g.meeting, s.parts)
	if os.Getenv("UNUM_JOB") != "" {
		g.forward = func(sig syscall.Signal) bool { return signalRanks(first.Step, sig) }
	}
	var hosts []string
	for _, p := range parts {
		host := p.Host
		if first.NodeGPUs[host] = p.GPUs; a.find(host) == a.own { // the name goes out of date if the job migrates
			host = "localhost"
		}
		hosts = append(hosts, fmt.Sprintf("%s:%d", host, p.Tasks))
	}
	if task, single := first.reader(); single || first.sharesInput() {
		input = strconv.Itoa(task)
	}
	cmd := exec.Command(mpirun, "--allow-run-as-root", "--mca", "ras", "^slurm", "--host", strings.Join(hosts, ","), "-n", strconv.Itoa(first.Total),
		"--map-by", "slot", "--bind-to", "none", "--stdin", input,
		"--mca", "plm_rsh_no_tree_spawn", "1", // all parts must have this node as their home
		"--leave-session-attached", // a part ends with its first process
		"/bin/sh", "-c", `[ -x "$0" ] && exec "$0" "$@"; exec unum "$@"`, self, "slurm", ServeName)
	cmd.Env = append(Environ(), rankVariable+"="+base64.StdEncoding.EncodeToString([]byte(strings.Join(append(first.encode(), command...), "\x00"))))
	g.add(&member{cmd: cmd, reads: input != "none"}, g.stdout, g.stderr, "")
	return nil
}

// rankPart returns the part that consists of the one task for which mpirun has started this process.
func rankPart() (*part, []string, error) {
	text, err := base64.StdEncoding.DecodeString(os.Getenv(rankVariable))
	p, command, err2 := decode(strings.Split(string(text), "\x00"))
	rank, err3 := strconv.Atoi(os.Getenv("OMPI_COMM_WORLD_RANK"))
	local, err4 := strconv.Atoi(os.Getenv("OMPI_COMM_WORLD_LOCAL_RANK"))
	if errors.Join(err, err2, err3, err4) != nil {
		return nil, nil, errInternal
	}
	if len(p.NodeGPUs) > 1 {
		p.Host = os.Getenv(nodeVariable)
	}
	for _, e := range p.Env {
		if hosts, ok := strings.CutPrefix(e, nodeListVariable+"="); ok {
			p.Node = slices.Index(strings.Split(hosts, ","), p.Host)
		}
	}
	p.GPUs, p.First, p.Tasks = p.NodeGPUs[p.Host], rank-local, local+1
	if a, _ := Current(); a != nil {
		p.Env = append(p.Env, a.nodeVariables(max(a.find(p.Host), 0))...)
	}
	if local < 0 || p.Node < 0 || !p.valid() {
		return nil, nil, fmt.Errorf("mpirun has placed task %d on %s, where the step has no room for it", rank, p.Host)
	}
	return p, command, os.Unsetenv(rankVariable)
}

// serveRank runs one task for mpirun.
func serveRank(signals <-chan os.Signal) (int, error) {
	p, command, err := rankPart()
	if err != nil {
		return 0, err
	}
	for _, e := range os.Environ() { // whatever --export says
		if strings.HasPrefix(e, "OMPI_") || strings.HasPrefix(e, "PMIX_") || strings.HasPrefix(e, "PRTE_") {
			p.Env = append(p.Env, e)
		}
	}
	os.Args[0] = jobapi.RankName
	proctitle.Set()
	g := newGroup(&p.Options, 1)
	g.meeting, g.remote = p.Meeting.Name, p.Host != p.Home
	if err := g.addTasks(p, p.Tasks-1, command); err != nil {
		return 0, fmt.Errorf("%s: %w", p.Host, err)
	}
	o := g.run(signals, 0)
	if o.aborted || o.code != 0 && p.KillOnFailure || p.Total == 1 || os.Getenv("UNUM_JOB") == "" {
		return o.code, nil
	}
	return g.awaitRanks(p, o.code), nil
}

// awaitRanks gives the other tasks their grace period, because mpirun kills them as soon as one fails or ends without
// finalizing MPI. If they all end within it, awaitRanks returns their highest exit code, and otherwise this task's.
func (g *group) awaitRanks(p *part, code int) int {
	ended := make(chan [][]byte, 1)
	go func() { // without an answer, the step only ends sooner
		codes, _ := g.gather("end", jobapi.Gather{Index: p.First + p.Tasks - 1, Count: p.Total, Data: []byte{byte(code)}})
		ended <- codes
	}()
	var grace countdown
	for grace.start(gracePeriod); ; {
		select {
		case codes := <-ended:
			return int(slices.Max(append(slices.Concat(codes...), byte(code))))
		case <-grace.ticks:
			if grace.over() {
				return code
			}
		}
	}
}
