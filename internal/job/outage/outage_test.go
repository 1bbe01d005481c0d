package outage

import (
	"context"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

const s = time.Second

func TestWait(t *testing.T) {
	for name, c := range map[string]struct {
		kind                 kind
		ran, sinceCheckpoint time.Duration // before the outage
		own                  patience.Choice
		restarting           bool
		want                 time.Duration
	}{
		"new job":                  {kind: restartable, ran: s, want: 5 * s},
		"young job":                {kind: restartable, ran: 40 * s, want: 40 * s},
		"old job":                  {kind: restartable, ran: 72 * time.Hour, want: 300 * s},
		"checkpoint":               {kind: restartable, ran: time.Hour, sinceCheckpoint: 20 * s, want: 20 * s},
		"own patience":             {kind: restartable, ran: 72 * time.Hour, own: patience.Of(time.Hour), want: time.Hour},
		"no patience":              {kind: restartable, ran: time.Hour, own: patience.Of(0), want: leastWait},
		"clock ahead":              {kind: restartable, ran: -time.Hour, want: 300 * s},
		"daemon restart":           {kind: restartable, ran: s, restarting: true, want: 300 * s},
		"no restart":               {kind: irreplaceable, ran: s, want: 300 * s},
		"not started":              {kind: expendable, own: patience.Of(time.Hour), want: 4 * s},
		"service":                  {kind: replica, ran: time.Hour, restarting: true, want: 4 * s},
		"patient service":          {kind: replica, own: patience.Of(30 * s), want: 30 * s},
		"guest":                    {kind: guest, ran: time.Hour, want: 60 * s},
		"patient guest":            {kind: guest, own: patience.Of(time.Hour), want: time.Hour},
		"guest and daemon restart": {kind: guest, restarting: true, want: 300 * s},
	} {
		cut, status := time.Unix(1e9, 0), Status{For: 7 * s, Restarting: c.restarting}
		j := &jobstate.Job{Start: cut.Add(-c.ran).UnixNano(), Spec: jobstate.Spec{Patience: c.own}}
		if c.sinceCheckpoint != 0 {
			j.Local.Saved = cut.Add(-c.sinceCheckpoint).UnixNano()
		}
		if got := wait(j, c.kind, status, patience.Default, cut.Add(status.For)); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
		if got := wait(j, c.kind, status, 0, cut.Add(status.For)); c.own == 0 && got != leastWait {
			t.Errorf("%s, in a cluster without patience: %v", name, got)
		}
	}
}

// scene is what a watcher sees of node 2 for some time.
type scene struct {
	lasts               time.Duration
	looksDead, minority bool
	probe               error
}

type stage struct {
	sync.Mutex
	scene   scene
	planned atomic.Bool
}

func (st *stage) now() scene                            { st.Lock(); defer st.Unlock(); return st.scene }
func (st *stage) Nodes() map[ids.Node]bool              { return map[ids.Node]bool{2: !st.now().looksDead} }
func (st *stage) Majority() bool                        { return !st.now().minority }
func (st *stage) Probe(context.Context, ids.Node) error { return st.now().probe }
func (st *stage) Planned(ids.Node) bool                 { return st.planned.Load() }
func (st *stage) Patience() time.Duration               { return patience.Default }

func TestWatcher(t *testing.T) {
	well, alone := scene{lasts: s}, scene{time.Hour, true, true, syscall.ETIMEDOUT}
	dead := func(d time.Duration) scene { return scene{d, true, false, syscall.ETIMEDOUT} }
	refusing := scene{s, true, false, syscall.ECONNREFUSED}
	for name, c := range map[string]struct {
		scenes []scene
		want   Status
	}{
		"death right after our start": {[]scene{well, dead(2 * s)}, Status{For: 4 * s}},
		"false death":                 {[]scene{well, {lasts: time.Minute, looksDead: true}}, Status{}},
		"no majority":                 {[]scene{well, alone}, Status{}},
		"time to report back":         {[]scene{well, alone, dead(29 * s)}, Status{}},
		"no report":                   {[]scene{well, dead(8 * s), alone, dead(31 * s)}, Status{For: 41 * s}},
		"death after its report":      {[]scene{well, alone, well, dead(2 * s)}, Status{For: 4 * s}},
		"return":                      {[]scene{well, refusing, dead(time.Minute), well, dead(s)}, Status{For: 3 * s}},
		"daemon restart":              {[]scene{well, refusing, dead(7 * s)}, Status{For: 10 * s, Restarting: true}},
	} {
		synctest.Test(t, func(t *testing.T) {
			st := &stage{}
			w := NewWatcher(st)
			go w.Run(t.Context())
			time.Sleep(watchEvery / 2)
			for _, scene := range c.scenes {
				st.Lock()
				st.scene = scene
				st.Unlock()
				time.Sleep(scene.lasts)
			}
			got := w.Suspects()[2]
			if got.For = got.For.Round(s); got != c.want {
				t.Errorf("%s: %+v, want %+v", name, got, c.want)
			}
		})
	}
}

func TestPlannedRestartDefersTheAbsence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := &stage{}
		w := NewWatcher(st)
		go w.Run(t.Context())
		time.Sleep(s + watchEvery/2)
		st.planned.Store(true)
		st.Lock()
		st.scene = scene{looksDead: true, probe: syscall.ECONNREFUSED}
		st.Unlock()
		time.Sleep(20 * s)
		if got, suspect := w.Suspects()[2]; !suspect || got.For != 0 {
			t.Errorf("during the restart: %+v, suspect: %v", got, suspect)
		}
		st.planned.Store(false)
		if got := w.Suspects()[2]; got.For < 20*s {
			t.Errorf("the waits begin again after the restart's grace: %+v", got)
		}
	})
}

func TestOwnStallDoesNotCount(t *testing.T) {
	w := NewWatcher(&stage{scene: scene{looksDead: true}})
	w.look(watchEvery)
	w.probe(t.Context(), 2)
	w.look(time.Hour)
	w.look(watchEvery)
	if got := w.Suspects()[2]; got.For != 0 {
		t.Errorf("%+v", got)
	}
}
