package linear

import (
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/lab/memcluster"
)

// silence is a cluster in memory, of which one node has saved a file without syncing it, and holds a lock.
type silence struct {
	*memcluster.Cluster
	t             *testing.T
	silent, other *memcluster.Machine
	locked        *memcluster.File
}

func (s *silence) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *silence) open(m *memcluster.Machine, name string, flags uint32) *memcluster.File {
	s.t.Helper()
	f, err := m.Mount().Open(name, flags)
	s.must(err)
	return f
}

func (s *silence) save(m *memcluster.Machine, name, text string) {
	s.t.Helper()
	f := s.open(m, name, syscall.O_CREAT|syscall.O_WRONLY|syscall.O_TRUNC)
	s.must(errors.Join(f.Pwrite([]byte(text), 0), f.Close()))
}

// expect reads a file on a machine, which must take about so long.
func (s *silence) expect(m *memcluster.Machine, name, want string, least, most time.Duration) {
	s.t.Helper()
	began := time.Now()
	f := s.open(m, name, syscall.O_RDONLY)
	got, err := f.Pread(100, 0)
	s.must(errors.Join(err, f.Close()))
	if took := time.Since(began); string(got) != want || took < least || took > most {
		s.t.Errorf("%v reads %q in %s after %v, want %q after %v to %v", m.ID, got, name, took, want, least, most)
	}
}

func (s *silence) tryLock(m *memcluster.Machine) error {
	s.t.Helper()
	f := s.open(m, "w/lock", syscall.O_RDONLY)
	defer f.Close()
	return f.Lock(meta.LockFlock, syscall.F_WRLCK, false)
}

func newSilence(t *testing.T, leads bool) *silence {
	s := &silence{Cluster: memcluster.Up(t, 3), t: t}
	if s.silent = s.Leader(); !leads {
		s.silent = s.Others(s.silent)[0]
	}
	s.other = s.Others(s.silent)[0]
	s.must(s.silent.Mount().MkdirAll("w"))
	for _, name := range []string{"w/thesis", "w/done", "w/lock"} {
		s.save(s.silent, name, "old")
	}
	s.locked = s.open(s.silent, "w/lock", syscall.O_RDONLY)
	s.must(s.locked.Lock(meta.LockFlock, syscall.F_WRLCK, false))
	time.Sleep(8 * time.Second) // the files have been closed and flushed for a few seconds
	s.save(s.silent, "w/thesis", "new")
	return s
}

// TestReservation checks P13 for a node that falls silent just after a program has saved a file.
func TestReservation(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	const takeover = server.Term + 2*time.Second
	for name, run := range map[string]func(*silence){
		"a short outage loses nothing": func(s *silence) {
			time.AfterFunc(80*time.Second, s.silent.Cut())
			s.expect(s.other, "w/done", "old", 0, takeover)
			s.save(s.other, "w/done", "new")
			s.save(s.other, "w/another", "new")
			if err := s.tryLock(s.other); !errors.Is(err, syscall.EAGAIN) {
				s.t.Errorf("the silent node's lock: %v", err)
			}
			s.expect(s.other, "w/thesis", "new", 80*time.Second-2*takeover, 80*time.Second)
			s.must(s.locked.Close())
			s.expect(s.silent, "w/done", "new", 0, time.Second)
		},
		"a successor that only reads costs nothing": func(s *silence) {
			heal := s.silent.Cut()
			s.other.Mount().TakesOver.Store(true)
			s.expect(s.other, "w/thesis", "old", 0, takeover)
			heal()
			s.AwaitSessions()
			s.expect(s.other, "w/thesis", "new", 0, takeover)
			s.must(s.locked.Close())
		},
		"the reservation ends once": func(s *silence) {
			s.silent.PowerOff(0)
			time.Sleep(server.Reservation + takeover)
			leader := s.Leader()
			leader.KillDaemon()
			leader.Start()
			s.expect(s.other, "w/thesis", "old", 0, takeover)
			s.must(s.tryLock(s.other))
		},
		"a reader waits until then": func(s *silence) {
			s.silent.Cut()
			s.expect(s.other, "w/thesis", "old", server.Reservation-server.RenewEvery, server.Reservation+takeover)
		},
		"a reboot ends it": func(s *silence) {
			s.silent.PowerOff(0)
			time.Sleep(2 * takeover)
			s.silent.Start()
			s.expect(s.other, "w/thesis", "old", 0, takeover)
			s.must(s.tryLock(s.other))
		},
		"an administrator ends it": func(s *silence) {
			s.silent.Cut()
			began := time.Now()
			s.Await("the node is fenced", func() bool { return s.other.Node().Fence(s.t.Context(), s.silent.ID) })
			s.expect(s.other, "w/thesis", "old", 0, 2*takeover-time.Since(began))
			s.must(s.tryLock(s.other))
		},
	} {
		for role, leads := range map[string]bool{"leader": true, "follower": false} {
			t.Run(role+" "+name, func(t *testing.T) {
				memcluster.Test(t, func(t *testing.T) { run(newSilence(t, leads)) })
			})
		}
	}
}
