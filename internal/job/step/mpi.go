package step

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/pmi"
)

// MPI says how the tasks of an MPI program find each other.
type MPI uint8

// The ways.
const (
	AnyMPI  MPI = iota // OpenMPI for a program that links that library, and otherwise PMI for several tasks
	NoMPI              // not at all
	PMI                // through a PMI server in each part
	OpenMPI            // through mpirun, which starts the tasks; they have PMI too
)

// pmiFD is the descriptor of a task's socket to the PMI server. Scripts use those below 10, and shells the next few.
const pmiFD = 30

// meeting is how the PMI servers of a step's parts reach each other.
type meeting struct {
	Name   string   // "": the step has no PMI
	Layout [][2]int // runs of nodes: how many, and the tasks on each
}

func newMeeting(name string, sizes []size) meeting {
	m := meeting{Name: name}
	for _, s := range sizes {
		if n := len(m.Layout); n > 0 && m.Layout[n-1][1] == s.tasks {
			m.Layout[n-1][0]++
		} else {
			m.Layout = append(m.Layout, [2]int{1, s.tasks})
		}
	}
	return m
}

// tasks returns the number of tasks on each node, or nil if there are too many nodes.
func (m *meeting) tasks() (each []int) {
	for _, run := range m.Layout {
		if run[0] < 0 || run[0] > MaxCount-len(each) {
			return nil
		}
		each = append(each, slices.Repeat(run[1:], run[0])...)
	}
	return each
}

// gather calls the meeting with the given suffix to the step's name.
func (g *group) gather(suffix string, req jobapi.Gather) (pieces [][]byte, err error) {
	req.Name, req.AtHome = g.meeting+"."+suffix, g.remote
	answer, err := call(jobapi.VerbGather, req)
	if err == nil {
		err = wire.Unmarshal(answer, &pieces)
	}
	return pieces, err
}

// newServer returns the PMI server of a part, or nil.
func (g *group) newServer(p *part) *pmi.Server {
	if p.Meeting.Name == "" {
		return nil
	}
	layout := p.Meeting.tasks()
	index, count := p.Node, len(layout)
	if p.Single {
		index, count = p.First+p.Tasks-1, p.Total
	}
	return pmi.NewServer(pmi.Config{Name: p.Meeting.Name, Layout: layout, Node: p.Node, Single: p.Single, Exchange: func(round int, data []byte) ([][]byte, error) {
		return g.gather(strconv.Itoa(round), jobapi.Gather{Index: index, Count: count, Data: data})
	}})
}

// abort is a failure of a task that the other tasks of an MPI program would not survive.
type abort struct {
	m   *member
	err error
}

// code returns the step's exit code, which is never 0.
func (a abort) code() int {
	code, _ := errors.AsType[pmi.Abort](a.err)
	return max(int(code)&0xff, 1)
}

// connect gives a task a socket to a PMI server.
func (g *group) connect(m *member, s *pmi.Server, rank, size int) error {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		err = unix.SetNonblock(pair[0], true)
	}
	if err != nil {
		return fmt.Errorf("PMI socket of task %d: %w", rank, err)
	}
	ours := os.NewFile(uintptr(pair[0]), "pmi")
	m.cmd.ExtraFiles = append(make([]*os.File, pmiFD-3), os.NewFile(uintptr(pair[1]), "pmi"))
	m.cmd.Env = append(m.cmd.Env, fmt.Sprint("PMI_FD=", pmiFD), fmt.Sprint("PMI_RANK=", rank), fmt.Sprint("PMI_SIZE=", size), "PMI_JOBID="+g.meeting)
	go func() { // it ends with this process at the latest
		if err := s.Serve(context.Background(), rank, ours, m.joined.Store); err != nil {
			g.aborts <- abort{m, err}
		}
	}()
	return nil
}

// gracePeriod is how long tasks may outlive their time limit, or an MPI task that has failed. They may be saving their
// work after TERM, so this is a job's grace period.
const gracePeriod = 10 * time.Second

const abortSuffix = "abort"

// announceAbort lets srun know that the failure of this part must end the others.
func (g *group) announceAbort() {
	if g.remote {
		g.gather(abortSuffix, jobapi.Gather{Count: 1}) // srun still sees that the part has failed
	}
}

// breaksMPI reports whether a member that has failed leaves other tasks waiting for it.
func (g *group) breaksMPI(m *member) bool {
	if m.name != "" || g.meeting == "" || os.Getenv("UNUM_JOB") == "" {
		return m.joined.Load()
	}
	if slices.ContainsFunc(g.members, func(other *member) bool { return other.joined.Load() }) { // a part that is killed announces nothing
		return true
	}
	notes, _ := g.gather(abortSuffix, jobapi.Gather{Count: 1, Peek: true})
	return len(notes) > 0
}
