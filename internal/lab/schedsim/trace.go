package schedsim

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/textfile"
)

// maxTrace bounds the processes of a trace, and the bytes of one of its lines.
const maxTrace = 1 << 20

// maxProcesses bounds those of one job, which all begin at once: each machine looks at
// all that it has whenever one comes or ends.
const maxProcesses = 4096

// maxSeconds bounds what a job of a trace takes: three years.
const maxSeconds = 1e8

// lan is the speed of the network between the machines of a trace, in bytes a second:
// 1 Gbit/s.
const lan = 125_000_000

// ReadTrace reads the jobs of a trace for machines: in the Standard Workload Format
// (Feitelson's archive of parallel workloads), or what unum ps --all --json says of a
// cluster's own. Jobs that did not end or used no CPU are left out. A job that is too
// large for every machine is an error: all policies would only thrash.
func ReadTrace(r io.Reader, name string, machines []Machine) ([]Job, error) {
	in := bufio.NewReader(textfile.NewReader(r))
	for {
		b, err := in.Peek(1)
		if err != nil {
			return nil, errs.E(errs.Invalid, "read trace", name, "it is empty")
		}
		if !strings.ContainsRune(" \t\r\n", rune(b[0])) {
			break
		}
		in.ReadByte()
	}
	read := readSWF
	if b, _ := in.Peek(1); b[0] == '[' {
		read = readRecord
	}
	jobs, err := read(in, name, len(machines))
	if err != nil {
		return nil, err
	}
	if len(jobs) == 0 {
		return nil, errs.E(errs.Invalid, "read trace", name, "no job in it has ended and used CPU time")
	}
	job := slices.MaxFunc(jobs, func(a, b Job) int { return cmp.Compare(a.Memory, b.Memory) })
	machine := slices.MaxFunc(machines, func(a, b Machine) int { return cmp.Compare(a.Memory, b.Memory) })
	if job.Memory > machine.Memory {
		return nil, errs.E(errs.Invalid, "read trace", name, "its largest job, number %d, needs %d MiB of memory; the largest machine has %d", job.ID, (job.Memory+mib-1)/mib, machine.Memory/mib).
			WithRemedy("larger --machines, or leave that job out")
	}
	slices.SortStableFunc(jobs, func(a, b Job) int { return cmp.Compare(a.At, b.At) })
	return jobs, nil
}

// readSWF reads lines of 18 numbers; those after ; are comments.
func readSWF(r io.Reader, name string, machines int) (jobs []Job, err error) {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxTrace)
	n := 0
	for lines.Scan() {
		n++
		line, _, _ := strings.Cut(lines.Text(), ";")
		fields := strings.Fields(line)
		if len(fields) == 0 {
			continue
		}
		bad := func(format string, args ...any) error {
			return errs.E(errs.Invalid, "read trace", fmt.Sprintf("%s:%d", name, n), format, args...)
		}
		if len(fields) != 18 {
			return nil, bad("%d fields; a line of the Standard Workload Format has 18 numbers", len(fields))
		}
		var x [18]float64
		for i, f := range fields {
			if x[i], err = strconv.ParseFloat(f, 64); err != nil || !(x[i] >= -1 && x[i] <= 1e12) {
				return nil, bad("field %d is %.40q; a number from -1 (unknown) to 1e12 is expected", i+1, f)
			}
		}
		submit, run, cpu, memory := x[1], x[3], x[5], x[6]
		if cpu <= 0 {
			cpu = run
		}
		if cpu > maxSeconds {
			return nil, bad("a job of %g seconds; %g at most are expected", cpu, float64(maxSeconds))
		}
		procs := int(min(max(x[4], 1), maxTrace+1))
		if procs > maxProcesses {
			return nil, bad("a job of more than %d processes", maxProcesses)
		}
		if len(jobs)+procs > maxTrace {
			return nil, bad("more than %d processes", maxTrace)
		}
		if cpu <= 0 || submit < 0 {
			continue // cancelled before it ran
		}
		request := &Request{UID: uint32(min(max(x[11], 0), math.MaxUint32))}
		request.Time = nanoseconds(min(max(x[8], 0), maxSeconds))
		for range procs {
			jobs = append(jobs, Job{ID: int(x[0]), At: submit, CPU: cpu, Memory: uint64(max(memory, 0)) << 10, Home: int(max(x[11], 0)) % machines, Request: request})
		}
	}
	if err := lines.Err(); err != nil {
		return nil, errs.Wrap(err, "read trace", fmt.Sprintf("%s:%d", name, n+1))
	}
	return jobs, nil
}

// readRecord reads the cluster's own list of jobs.
func readRecord(r io.Reader, name string, machines int) (jobs []Job, err error) {
	var rows []struct {
		ID      uint64  `json:"id"`
		Home    string  `json:"home"`
		CPU     float64 `json:"cpu_seconds"`
		RSS     int64   `json:"rss_bytes"`
		Started string  `json:"started"`
		Ended   string  `json:"ended"`
	}
	if err := json.NewDecoder(r).Decode(&rows); err != nil {
		return nil, errs.E(errs.Invalid, "read trace", name, "%s; the output of unum ps --all --json is expected", jsonFault(err))
	}
	if len(rows) > maxTrace {
		return nil, errs.E(errs.Invalid, "read trace", name, "more than %d jobs", maxTrace)
	}
	for _, row := range rows {
		home, err := strconv.ParseUint(strings.TrimPrefix(row.Home, "n"), 10, 32)
		if err != nil || !(row.CPU >= 0 && row.CPU <= maxSeconds) {
			return nil, errs.E(errs.Invalid, "read trace", fmt.Sprintf("%s: job %d", name, row.ID), "home %.40q, %g CPU seconds; a node like n1 and a number from 0 are expected", row.Home, row.CPU)
		}
		if row.Ended != "" && row.CPU > 0 {
			started, err := time.Parse(time.RFC3339, row.Started)
			if err != nil {
				return nil, errs.E(errs.Invalid, "read trace", fmt.Sprintf("%s: job %d", name, row.ID), "started is %.40q; a time like 2026-12-21T18:50:00Z is expected", row.Started)
			}
			jobs = append(jobs, Job{ID: int(row.ID), At: float64(started.UnixNano()) / 1e9, CPU: row.CPU, Memory: uint64(max(row.RSS, 0)), Home: (int(home) + machines - 1) % machines})
		}
	}
	return jobs, nil
}

// jsonFault says what is wrong with a JSON trace in the terms of JSON, not of Go.
func jsonFault(err error) string {
	var syntax *json.SyntaxError
	var kind *json.UnmarshalTypeError
	switch {
	case errors.Is(err, io.ErrUnexpectedEOF):
		return "the file ends in the middle of the list"
	case errors.As(err, &syntax):
		return fmt.Sprintf("it is not JSON near byte %d: %v", syntax.Offset, err)
	case !errors.As(err, &kind):
		return err.Error()
	}
	what, want := "a job", "an object"
	if _, field, ok := strings.Cut(kind.Field, "."); ok { // the path begins with the job's index in the list
		what = "the value of " + strconv.Quote(field)
		want = map[reflect.Kind]string{reflect.String: "a string", reflect.Float64: "a number", reflect.Int64: "a whole number", reflect.Uint64: "a whole number from 0"}[kind.Type.Kind()]
	}
	return fmt.Sprintf("near byte %d, %s is not %s", kind.Offset, what, want)
}

// Part returns the i-th of n parts of a trace as a scenario for machines.
func Part(jobs []Job, machines []Machine, i, n int) *Scenario {
	s := &Scenario{Machines: machines, Network: lan, Jobs: slices.Clone(jobs[i*len(jobs)/n : (i+1)*len(jobs)/n])}
	from := s.Jobs[0].At
	for k := range s.Jobs {
		s.Jobs[k].At -= from
		s.Jobs[k].Peer = k
	}
	return s
}
