package agent

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

const (
	// maxProcesses bounds the list of one job, which must fit into one message.
	maxProcesses = 20_000
	// argvLimit is how long a list waits for the command lines.
	argvLimit = 2 * time.Second
)

// processList shows a job's processes to its user, and signals single ones.
type processList struct {
	j       *job
	reading chan struct{} // full while command lines are read
}

func newProcessList(j *job) processList { return processList{j, make(chan struct{}, 1)} }

// processTask is a task whose processes its user may see. A virtual machine is not.
type processTask interface {
	// Processes returns PIDs of the daemon's namespace.
	Processes() []int
}

// nestedTask is a task whose program may have a PID namespace below the sandbox's. The processes between the two are Unum's.
type nestedTask interface {
	Nested() bool
}

// pidView translates the daemon's PIDs to those that a job sees.
type pidView struct {
	task   processTask
	nested bool
	level  int // of the job's namespace in NSpid
}

// inner returns 0 for a process that has ended, or is outside the job's namespace.
func (v pidView) inner(pid int) uint32 {
	return uint32(procinfo.StatusOf(pid).Number("NSpid", v.level))
}

// outer returns the daemon's PID of one of the job's processes, or 0.
func (v pidView) outer(inner uint32) int {
	for _, pid := range v.task.Processes() {
		if v.inner(pid) == inner {
			return pid
		}
	}
	return 0
}

func errNoProcess(r *proto.ProcessesReq) error {
	return errs.E(errs.NotFound, "", "", "job %d has no process %d", r.Job, r.PID).WithRemedy("unum ps %d", r.Job)
}

func errMoving(id ids.Job) error {
	return errs.E(errs.Stale, "", "", "job %d is moving or being checkpointed", id)
}

func (s peerServer) handleProcesses(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var r proto.ProcessesReq
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	j, err := s.m.running(r.Job, r.UID)
	if err != nil {
		return nil, nil, err
	}
	task, ok := j.task.(processTask)
	switch started := j.hasStarted(); {
	case !ok:
		return nil, nil, errs.E(errs.NotSupported, "", "", "job %d is a virtual machine, whose processes only its guest system knows", r.Job)
	case j.move.Busy(), !started && j.record().Moves > 0: // CRIU is among its processes
		return nil, nil, errMoving(r.Job)
	case !started:
		return nil, nil, errs.E(errs.NotFound, "", "", "job %d is still starting", r.Job)
	}
	v := pidView{task: task, level: len(procinfo.StatusOf(j.task.PID()).Words("NSpid")) - 1}
	if v.level < 0 {
		return nil, nil, errs.E(errs.NotFound, "", "", "job %d has ended", r.Job)
	}
	if t, ok := task.(nestedTask); ok && t.Nested() {
		v.nested, v.level = true, v.level+1
	}
	var list []proto.Process
	if r.PID == 0 {
		list, err = j.processes.list(ctx, v)
	} else {
		list, err = []proto.Process{{PID: r.PID}}, j.processes.signal(v, &r)
	}
	if r.Signal == nil { // what it has seen may have been a dump, or the next job in the sandbox
		if _, gone := s.m.running(r.Job, r.UID); gone != nil {
			err = gone
		} else if j.move.Busy() {
			err = errMoving(r.Job)
		}
	}
	return list, nil, err
}

// list returns the job's processes, sorted by PID.
func (pl *processList) list(ctx context.Context, v pidView) ([]proto.Process, error) {
	all := v.task.Processes()
	if len(all) > maxProcesses {
		return nil, errs.E(errs.TooLarge, "", "", "job %d has %d processes, but a list holds at most %d", pl.j.l.Job, len(all), maxProcesses)
	}
	var list []proto.Process
	argvs := pl.commandLines(ctx, all)
	for i, pid := range all {
		inner, stat := v.inner(pid), procinfo.StatOf(pid)
		if inner == 0 || stat.State == 0 {
			continue
		}
		p := proto.Process{PID: inner, Parent: v.inner(stat.Parent), State: stat.State, CPU: stat.CPU, RSS: int64(stat.RSS) * int64(os.Getpagesize())}
		if i < len(argvs) && len(argvs[i]) > 0 {
			p.Argv = bytes.Split(argvs[i], []byte{0})
		} else {
			p.Argv = [][]byte{fmt.Appendf(nil, "[%s]", bytes.TrimSuffix(readProc(pid, "comm", proto.KeptArgv), []byte("\n")))} // as in ps(1)
		}
		list = append(list, p)
	}
	slices.SortFunc(list, func(a, b proto.Process) int { return cmp.Compare(a.PID, b.PID) })
	return slices.CompactFunc(list, func(a, b proto.Process) bool { return a.PID == b.PID }), nil
}

// commandLines returns those of the first processes, or of all. Reading one blocks while its process waits for a mapped
// file, so a separate goroutine reads them, and a job has at most one of those.
func (pl *processList) commandLines(ctx context.Context, pids []int) (argvs [][]byte) {
	ctx, cancel := context.WithTimeout(ctx, argvLimit)
	defer cancel()
	select {
	case pl.reading <- struct{}{}:
	case <-ctx.Done():
		return nil
	}
	read := make(chan []byte, len(pids))
	go func() {
		defer func() { <-pl.reading }()
		for _, pid := range pids {
			read <- bytes.TrimRight(readProc(pid, "cmdline", min(proto.KeptArgv, proto.ListArgv/len(pids))), "\x00")
		}
	}()
	for range pids {
		select {
		case argv := <-read:
			argvs = append(argvs, argv)
		case <-ctx.Done():
			return argvs
		}
	}
	return argvs
}

// readProc returns up to most bytes of a process's file, or nothing if the process has ended.
func readProc(pid int, name string, most int) []byte {
	f, err := os.Open(fmt.Sprintf("/proc/%d/%s", pid, name))
	if err != nil {
		return nil
	}
	defer f.Close()
	b, _ := io.ReadAll(io.LimitReader(f, int64(most)))
	return b
}

// signal finds one of the job's processes, and sends it the request's signal, if any.
func (pl *processList) signal(v pidView, r *proto.ProcessesReq) error {
	j := pl.j
	pid := v.outer(r.PID)
	if pid == 0 {
		return errNoProcess(r)
	} else if r.Signal == nil {
		return nil
	}
	// The PID may have been reused until now. The checks below see either the descriptor's process, or a later one, and
	// then the signal fails.
	fd, err := unix.PidfdOpen(pid, 0)
	if err == unix.ESRCH {
		return errNoProcess(r)
	} else if err != nil {
		return os.NewSyscallError("pidfd_open", err)
	}
	defer unix.Close(fd)
	rec, status := j.record(), procinfo.StatusOf(pid)
	owner := int(rec.Person().Here.UID)
	switch why := j.suspension.frozenWhy(); {
	case !slices.Contains(v.task.Processes(), pid) || v.inner(pid) != r.PID || closed(j.over):
		return errNoProcess(r)
	case r.UID != 0 && !v.nested && status.Number("Uid", 0) != owner && status.Number("Uid", 2) != owner: // the rule of kill(2)
		return errs.E(errs.Permission, "", "", "process %d of job %d runs as another user", r.PID, r.Job)
	case why != "" && *r.Signal != 0:
		return errs.E(errs.Busy, "", "", "job %d is frozen, because %s", r.Job, why)
	}
	if !j.move.UnlessBusy(func() { err = unix.PidfdSendSignal(fd, unix.Signal(*r.Signal), nil, 0) }) {
		return errMoving(r.Job)
	} else if err == unix.ESRCH {
		_, moved := j.m.running(r.Job, r.UID)
		return cmp.Or(moved, errNoProcess(r))
	}
	return os.NewSyscallError("pidfd_send_signal", err)
}
