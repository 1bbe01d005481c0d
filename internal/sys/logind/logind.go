// Package logind holds inhibitor locks of systemd-logind, so that a machine does not suspend under running work, and
// saves its changes before it does.
//
// A lock is a file descriptor, so it ends with this process. Without a system bus or logind the package does nothing,
// and tries again from time to time.
package logind

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"github.com/godbus/dbus/v5"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

const (
	service   = "org.freedesktop.login1"
	object    = "/org/freedesktop/login1"
	manager   = "org.freedesktop.login1.Manager"
	systemBus = "/run/dbus/system_bus_socket"

	// callLimit bounds each call on the bus.
	callLimit = 10 * time.Second
	// prepareLimit bounds Config.BeforeSleep. By default logind waits five seconds for it.
	prepareLimit = 4500 * time.Millisecond
	// busyEvery is how often Config.Busy is asked.
	busyEvery = time.Second
	// retryEvery is the pause after the bus or logind has failed.
	retryEvery = 30 * time.Second
)

// Config says what a machine's sleep concerns.
type Config struct {
	Bus string // path of the bus's socket; empty: the system bus
	Log *slog.Logger
	// Busy returns why the machine must stay awake, or "". Nil: it may always sleep.
	Busy func() string
	// BeforeSleep saves what must not stay on a sleeping machine. The machine sleeps when ctx ends, even if it has
	// not returned.
	BeforeSleep func(ctx context.Context) error
	// Pause runs beside BeforeSleep, and stops what cannot be frozen. resume is called when the machine is awake again. It may be nil.
	Pause func() (resume func())
}

// Run holds the locks until ctx ends.
func Run(ctx context.Context, cfg Config) error {
	for last := ""; ctx.Err() == nil; clock.Sleep(ctx, retryEvery) {
		err := serve(ctx, &cfg)
		if ctx.Err() == nil && !errors.Is(err, os.ErrNotExist) && err.Error() != last {
			last = err.Error()
			cfg.Log.Info("the machine can suspend without notice", "err", err)
		}
	}
	return nil
}

// locks are those of one connection.
type locks struct {
	conn         *dbus.Conn
	delay, block *os.File // nil: not held
	refused      bool     // the last request for block has failed
}

// serve returns why it had to stop, which is never nil.
func serve(ctx context.Context, cfg *Config) error {
	conn, err := connect(ctx, cmp.Or(cfg.Bus, systemBus))
	if err != nil {
		return errs.Wrap(err, "connect to the system bus", "")
	}
	defer conn.Close()
	l := locks{conn: conn}
	defer release(&l.delay)
	defer release(&l.block)
	signals := make(chan *dbus.Signal, 8)
	conn.Signal(signals)
	if err := l.subscribe(ctx); err != nil {
		return errs.Wrap(err, "watch for sleep", "")
	}
	var tick <-chan time.Time
	if cfg.Busy != nil {
		t := time.NewTicker(busyEvery)
		defer t.Stop()
		tick = t.C
	}
	resume := func() {}
	defer func() { resume() }()
	for sleeping := false; ; {
		if !sleeping {
			resume()
			resume = func() {}
			if err := l.take(ctx, cfg); err != nil {
				return errs.Wrap(err, "inhibit sleep", "")
			}
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick:
		case s, ok := <-signals:
			if !ok {
				return errs.E(errs.Unavailable, "watch for sleep", "", "the system bus has closed the connection")
			}
			// Any user can send this process a signal, so only logind's own answer counts.
			if s.Name != manager+".PrepareForSleep" {
				continue
			}
			if sleeping, err = l.preparing(ctx); err != nil {
				return errs.Wrap(err, "watch for sleep", "")
			}
			if sleeping && l.delay != nil {
				var pausing sync.WaitGroup
				if cfg.Pause != nil {
					pausing.Go(func() { resume = cfg.Pause() })
				}
				prepare(ctx, cfg)
				pausing.Wait()
				release(&l.delay)
			}
		}
	}
}

func connect(ctx context.Context, path string) (*dbus.Conn, error) {
	socket, err := net.DialUnix("unix", nil, &net.UnixAddr{Net: "unix", Name: path})
	if err != nil {
		return nil, err
	}
	conn, err := dbus.ConnectUnix(socket, dbus.WithContext(ctx))
	if err != nil {
		return nil, errors.Join(err, socket.Close())
	}
	return conn, nil
}

func (l *locks) subscribe(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	return l.conn.AddMatchSignalContext(ctx, dbus.WithMatchSender(service), dbus.WithMatchInterface(manager), dbus.WithMatchMember("PrepareForSleep"))
}

// preparing asks logind whether the machine is about to sleep.
func (l *locks) preparing(ctx context.Context) (yes bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	err = l.conn.Object(service, object).CallWithContext(ctx, "org.freedesktop.DBus.Properties.Get", 0, manager, "PreparingForSleep").Store(&yes)
	return yes, err
}

// take makes the locks those of a machine that is awake.
func (l *locks) take(ctx context.Context, cfg *Config) (err error) {
	if l.delay == nil {
		if l.delay, err = l.inhibit(ctx, "Flushing changes to the cluster", "delay"); err != nil {
			return err
		}
	}
	why := ""
	if cfg.Busy != nil {
		why = cfg.Busy()
	}
	if why == "" {
		release(&l.block)
	} else if l.block == nil {
		// From systemd 257 on, only a weak lock still lets root suspend the machine. Earlier versions lack the mode.
		if l.block, err = l.inhibit(ctx, why, "block-weak"); err != nil {
			l.block, err = l.inhibit(ctx, why, "block")
		}
		if err != nil && !l.refused { // the delay lock is still worth having
			cfg.Log.Warn("cannot keep the machine awake", "err", err)
		}
		l.refused = err != nil
	}
	return nil
}

func (l *locks) inhibit(ctx context.Context, why, mode string) (*os.File, error) {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	var fd dbus.UnixFD
	if err := l.conn.Object(service, object).CallWithContext(ctx, manager+".Inhibit", 0, "sleep", "Unum", why, mode).Store(&fd); err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "inhibitor"), nil
}

func release(lock **os.File) {
	if *lock != nil {
		(*lock).Close() // a pipe that nobody writes to
		*lock = nil
	}
}

// prepare runs BeforeSleep, and does not wait for one that hangs.
func prepare(ctx context.Context, cfg *Config) {
	ctx, cancel := context.WithTimeout(ctx, prepareLimit)
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- cfg.BeforeSleep(ctx) }()
	var err error
	select {
	case err = <-done:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		cfg.Log.Warn("the machine suspends with changes that the cluster lacks", "err", err)
	}
}
