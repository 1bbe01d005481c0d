package agent

import (
	"context"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// fakeDriver runs no program. A task ends with the number of its first signal as the exit code.
type fakeDriver struct{ driver.Driver }

func (fakeDriver) Prewarm() {}

func (fakeDriver) NewTask(ids.Job, string) driver.Task {
	return &fakeTask{signals: make(chan int, 1), done: make(chan struct{})}
}

type fakeTask struct {
	signals chan int
	done    chan struct{}
}

func (*fakeTask) Create() (*ringbuf.Set, error)              { return nil, nil }
func (*fakeTask) Start(*driver.Spec) (driver.Started, error) { return driver.Started{}, nil }
func (*fakeTask) Renew(clock.Instant) error                  { return nil }
func (*fakeTask) Handle() driver.Handle                      { return driver.Handle{} }
func (*fakeTask) PID() int                                   { return os.Getpid() }
func (*fakeTask) CPU() time.Duration                         { return time.Second }
func (*fakeTask) Usage() (int64, bool)                       { return 1 << 20, false }
func (*fakeTask) Reap(<-chan struct{}) time.Duration         { return 0 }
func (t *fakeTask) Done() <-chan struct{}                    { return t.done }
func (t *fakeTask) Kill()                                    { t.Signal(jobapi.Tell{Signal: int(unix.SIGKILL)}) }

func (t *fakeTask) Signal(tell jobapi.Tell) error {
	select {
	case t.signals <- tell.Signal:
	default:
	}
	return nil
}

func (t *fakeTask) Wait(ctx context.Context, _ func(*jobapi.Stopped)) (driver.Exit, error) {
	select {
	case sig := <-t.signals:
		close(t.done)
		return driver.Exit{Status: &driver.Status{Code: sig}}, nil
	case <-ctx.Done():
		return driver.Exit{}, ctx.Err()
	}
}

// TestAnotherDriver runs a job with a driver that has none of the optional interfaces.
func TestAnotherDriver(t *testing.T) {
	r := newRig(t)
	r.mgrs[2].drivers["fake"] = fakeDriver{}
	launch := func(name string) (answer proto.ToHome) {
		conn, err := r.f.get(1).Dial(r.ctx(), 2, proto.StreamJob)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		c := &proto.Conn{Conn: conn}
		err = c.Send(proto.ToNode{Launch: &proto.Launch{Job: 7, Incarnation: 1, Detach: true, Driver: name, Program: jobapi.Program{Argv: [][]byte{[]byte("x")}}}})
		for err == nil && !answer.Started && answer.Refused == nil && answer.End == nil {
			err = c.Recv(&answer)
		}
		if err != nil {
			t.Fatal(err)
		}
		return answer
	}
	if got := launch("unknown"); got.Refused == nil || !errs.Has(got.Refused.Err(), errs.NotSupported) {
		t.Errorf("an unknown driver: %+v", got)
	}
	if got := launch("fake"); !got.Started {
		t.Fatalf("%+v", got)
	}
	if info, err := r.home.Job(r.ctx(), 7); err != nil || info.RSS != 1<<20 {
		t.Errorf("%+v, %v", info, err)
	}
	if _, err := r.home.Migrate(r.ctx(), home.Wish{Job: 7, To: 1}); !errs.Has(err, errs.NotSupported) {
		t.Errorf("its migration: %v", err)
	}
	if err := r.home.Kill(r.ctx(), 7, int(unix.SIGTERM), 0); err != nil {
		t.Fatal(err)
	}
	if j := r.wait(7); j.State != jobstate.Exited || j.Code != int(unix.SIGTERM) {
		t.Errorf("%+v", j)
	}
}
