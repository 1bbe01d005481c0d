package logind

import (
	"context"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/godbus/dbus/v5"

	"github.com/unum-os/unum/internal/base/testenv"
)

const (
	logindProgram = "/lib/systemd/systemd-logind"
	systemd       = "org.freedesktop.systemd1"
	systemdObject = "/org/freedesktop/systemd1"
)

// machine is a private bus with the real logind. Only systemd is replaced, because it would suspend the host.
type machine struct {
	t      *testing.T
	bus    string
	conn   *dbus.Conn
	asleep atomic.Bool
}

func start(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	cmd.Stderr, cmd.SysProcAttr = t.Output(), &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
}

func newMachine(t *testing.T) *machine {
	testenv.Root(t, "logind needs its own /run")
	testenv.Program(t, "dbus-daemon")
	testenv.Program(t, logindProgram)
	dir := t.TempDir()
	m := &machine{t: t, bus: filepath.Join(dir, "bus")}
	config := `<busconfig><listen>unix:path=` + m.bus + `</listen><policy context="default"><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>`
	m.must(os.WriteFile(filepath.Join(dir, "conf"), []byte(config), 0o600))
	start(t, exec.Command("dbus-daemon", "--nofork", "--config-file", filepath.Join(dir, "conf")))
	testenv.Await(t, "the bus", func() bool {
		m.conn, _ = connect(context.Background(), m.bus)
		return m.conn != nil
	})
	t.Cleanup(func() { m.conn.Close() })

	m.must(m.conn.ExportMethodTable(map[string]any{
		"Subscribe": func() *dbus.Error { return nil },
		"StartUnit": func(string, string) (dbus.ObjectPath, *dbus.Error) {
			m.asleep.Store(true)
			return systemdObject + "/job/1", nil
		}}, systemdObject, systemd+".Manager"))
	m.must(m.conn.ExportSubtreeMethodTable(map[string]any{
		"Get": func(string, string) (dbus.Variant, *dbus.Error) { return dbus.MakeVariant("loaded"), nil },
	}, systemdObject+"/unit", "org.freedesktop.DBus.Properties"))
	_, err := m.conn.RequestName(systemd, 0)
	m.must(err)

	logind := exec.Command("sh", "-ec", `for d in /run /sys/power /var/lib /etc/systemd; do mount -t tmpfs none $d; done
		mkdir /run/systemd; echo mem > /sys/power/state; printf '[Login]\nInhibitDelayMaxSec=600\n' > /etc/systemd/logind.conf; exec `+logindProgram)
	logind.Env = append(os.Environ(), "DBUS_SYSTEM_BUS_ADDRESS=unix:path="+m.bus, "SYSTEMD_LOG_TARGET=console")
	start(t, logind)
	testenv.Await(t, "logind", func() bool { return m.conn.Object(service, object).Call(manager+".ListInhibitors", 0).Err == nil })
	return m
}

func (m *machine) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *machine) run(cfg Config) (stop func()) {
	cfg.Bus, cfg.Log = m.bus, slog.New(slog.NewTextHandler(m.t.Output(), nil))
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		Run(ctx, cfg)
	}()
	stop = func() { cancel(); <-done }
	m.t.Cleanup(stop)
	return stop
}

// awaitLocks waits until logind lists exactly these locks, each as its mode and reason.
func (m *machine) awaitLocks(want ...string) {
	m.t.Helper()
	testenv.Await(m.t, "the locks "+strings.Join(want, ", "), func() bool {
		var list []struct {
			What, Who, Why, Mode string
			UID, PID             uint32
		}
		m.must(m.conn.Object(service, object).Call(manager+".ListInhibitors", 0).Store(&list))
		var got []string
		for _, l := range list {
			got = append(got, l.What+" "+strings.TrimSuffix(l.Mode, "-weak")+" "+l.Why)
		}
		slices.Sort(got)
		return slices.Equal(got, want)
	})
}

func (m *machine) wake() {
	m.asleep.Store(false)
	m.must(m.conn.Emit(systemdObject, systemd+".Manager.JobRemoved", uint32(1), dbus.ObjectPath(systemdObject+"/job/1"), "suspend.target", "done"))
}

const delayLock = "sleep delay Flushing changes to the cluster"

func TestBusyMachineStaysAwake(t *testing.T) {
	m := newMachine(t)
	var why atomic.Value
	why.Store("jobs")
	stop := m.run(Config{Busy: func() string { return why.Load().(string) }})
	m.awaitLocks("sleep block jobs", delayLock)
	why.Store("")
	m.awaitLocks(delayLock)
	stop()
	m.awaitLocks()
}

func TestFlushPrecedesEachSleep(t *testing.T) {
	m := newMachine(t)
	var early, late atomic.Int32
	m.run(Config{BeforeSleep: func(context.Context) error {
		m.conn.Object(service, object).Call(manager+".ListInhibitors", 0) // logind has handled all that came before
		if m.asleep.Load() {
			late.Add(1)
		} else {
			early.Add(1)
		}
		return nil
	}})
	for n := range int32(2) {
		m.awaitLocks(delayLock)
		m.must(m.conn.Object(service, object).Call(manager+".Suspend", 0, false).Err)
		m.awaitLocks() // otherwise each sleep would wait for logind's timeout
		testenv.Await(t, "the sleep", m.asleep.Load)
		if early.Load() != n+1 || late.Load() != 0 {
			t.Fatalf("sleep %d: %d flushes before a sleep, %d during one", n+1, early.Load(), late.Load())
		}
		m.wake()
	}
}

// The package's script for NetworkManager waits for the flush before a sleep, and for nothing at other times.
func TestNetworkStaysUpForTheFlush(t *testing.T) {
	testenv.Program(t, "busctl")
	m := newMachine(t)
	bin := t.TempDir()
	m.must(os.WriteFile(filepath.Join(bin, "sleep"), []byte("#!/bin/sh\nkill $PPID\n"), 0o755)) // ends a script that waits
	waits := func() bool {
		cmd := exec.Command("../../../packaging/network-pre-down", "wlan0", "pre-down")
		cmd.Env = append(os.Environ(), "DBUS_SYSTEM_BUS_ADDRESS=unix:path="+m.bus, "PATH="+bin+":"+os.Getenv("PATH"))
		m.must(cmd.Start())
		return cmd.Wait() != nil
	}
	l := locks{conn: m.conn}
	m.must(l.take(t.Context(), &Config{}))
	if waits() {
		t.Error("the script waits although the machine stays awake")
	}
	m.must(m.conn.Object(service, object).Call(manager+".Suspend", 0, false).Err)
	if !waits() {
		t.Error("the script does not wait for the flush")
	}
	release(&l.delay)
	if m.awaitLocks(); waits() {
		t.Error("the script waits after the flush")
	}
}

func TestHungFlushLetsTheMachineSleep(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	m := newMachine(t)
	m.run(Config{BeforeSleep: func(context.Context) error {
		<-t.Context().Done()
		return nil
	}})
	m.awaitLocks(delayLock)
	m.must(m.conn.Object(service, object).Call(manager+".Suspend", 0, false).Err)
	m.awaitLocks()
	testenv.Await(t, "the sleep", m.asleep.Load)
	m.wake()
	m.awaitLocks(delayLock)
}
