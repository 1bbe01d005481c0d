package home

import (
	"os"
	"testing"

	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

func TestNewDaemonKeepsTheJobsOfLiveCallers(t *testing.T) {
	c := callers{daemon: 2}
	q := &proto.AbandonedReq{Job: 1}
	q.Caller.Daemon, q.Caller.PID, q.Caller.Born = 1, os.Getpid(), procinfo.StatOf(os.Getpid()).Born
	if c.abandoned(q) {
		t.Error("the caller may only be stopped")
	}
	if q.Caller.Born--; !c.abandoned(q) {
		t.Error("another process has the caller's PID")
	}
}
