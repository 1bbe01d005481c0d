package home

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
)

// TimedLog reads a replica's output in order of time. It checks no rights.
type TimedLog struct {
	home *Home
	job  ids.Job
	has  seen
}

// TimedLog begins at the start of a job's output. With tail, the job's node may skip all but that many lines of each stream.
func (h *Home) TimedLog(job ids.Job, tail *uint32) *TimedLog {
	return &TimedLog{h, job, seen{view: logView{times: true, tail: tail}}}
}

// logView holds the options and state of a TimedLog.
type logView struct {
	times bool
	tail  *uint32 // nil once a node has applied it
	time  int64   // of the latest piece
}

// Read is Home.Logs for what earlier calls have not returned. The time is in Unix nanoseconds, or 0 if unknown.
func (l *TimedLog) Read(ctx context.Context, follow bool, out func(fd int, time int64, data []byte) error) error {
	defer func() { l.has.view.tail = nil }() // what comes later is new
	return l.home.output(ctx, l.job, 0, follow, &l.has, func(fd int, data []byte) error { return out(fd, l.has.view.time, data) })
}
