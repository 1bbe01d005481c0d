package controller

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestWhichEndsAreCrashes(t *testing.T) {
	for _, test := range []struct {
		job     jobstate.Job
		crashed bool
	}{
		{jobstate.Job{State: jobstate.Exited, Code: 1}, true},
		{jobstate.Job{State: jobstate.Exited, Signal: 13}, true},
		{jobstate.Job{State: jobstate.Exited}, false},
		{jobstate.Job{State: jobstate.Exited, Signal: 15}, false},
		{jobstate.Job{State: jobstate.Exited, Code: 143}, false},
		{jobstate.Job{State: jobstate.Exited, Code: 125, Text: "no network"}, false},
		{jobstate.Job{State: jobstate.Killed, Code: 137}, false},
	} {
		if o := observe(&servicestate.Service{}, &servicestate.Replica{}, &test.job); o.Crashed != test.crashed {
			t.Errorf("%+v: %+v", test.job, o)
		}
	}
}

func TestAnOutageBeginsWithTheAbsenceThatItsDaemonEnded(t *testing.T) {
	now := clock.Instant(time.Hour)
	a := absence{from: now.Add(-50 * time.Second), until: now.Add(-20 * time.Second)}
	for uptime, gone := range map[time.Duration]time.Duration{
		21 * time.Second: 50 * time.Second, // it has ended the absence
		5 * time.Second:  5 * time.Second,  // it has restarted again, unnoticed by gossip
		time.Minute:      time.Minute,      // it was only unreachable
	} {
		if got := a.gone(now, uptime); got != gone {
			t.Errorf("after %v: gone for %v, want %v", uptime, got, gone)
		}
	}
}
