package vm

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
)

const (
	// pollEvery is how often a migration's progress is read. An event announces its end sooner.
	pollEvery = 100 * time.Millisecond
	// settleEvery is how often QEMU is asked while it ends a cancelled migration.
	settleEvery = 5 * time.Millisecond
	// chunkSize is the buffer of the stream, in bytes. It is about what the socket holds.
	chunkSize = 256 << 10
	// unlimitedRate replaces QEMU's default limit of 128 MiB/s, in bytes per second.
	unlimitedRate = 1 << 36
)

// streamName is QEMU's name for the descriptor of the migration stream.
const streamName = "stream"

var errStopping = errs.E(errs.Busy, "", "", "the guest has been asked to shut down")

func (t *task) Describe(ctx context.Context) ([]byte, int64, error) {
	t.mu.Lock()
	b, claimed := t.boot, t.claimed
	t.mu.Unlock()
	switch _, stopped := t.Usage(); {
	case !claimed:
		return nil, 0, errs.E(errs.Busy, "", "", "the virtual machine is starting")
	case stopped:
		return nil, 0, errs.E(errs.Busy, "", "", "QEMU is stopped by a signal")
	case t.stopping.Load():
		return nil, 0, errStopping
	}
	if state, err := t.runState(ctx); err != nil {
		return nil, 0, err
	} else if state != "running" {
		return nil, 0, errs.E(errs.Busy, "", "", "the guest is not running (%s)", quote(state))
	}
	return wire.MustMarshal(b), b.Machine.Memory, nil
}

func (t *task) runState(ctx context.Context) (string, error) {
	var s struct{ Status string }
	err := t.call(ctx, "query-status", nil, &s)
	return s.Status, err
}

// openStream prepares either side of a migration, and returns the daemon's end of its stream.
func (t *task) openStream(ctx context.Context) (*os.File, error) {
	var on []object
	// With late-block-activate the target neither locks nor reads the disk before Resume.
	for _, name := range []string{"events", "auto-converge", "late-block-activate"} {
		on = append(on, object{"capability": name, "state": true})
	}
	if err := t.call(ctx, "migrate-set-capabilities", object{"capabilities": on}, nil); err != nil {
		return nil, err
	}
	// The target must not attract the guest's frames before Resume.
	if err := t.call(ctx, "migrate-set-parameters", object{"announce-rounds": 0, "max-bandwidth": unlimitedRate, "downtime-limit": firstDowntime.Milliseconds(),
		"cpu-throttle-initial": 40, "cpu-throttle-increment": 20}, nil); err != nil {
		return nil, err
	}
	return t.socketPair(ctx, streamName)
}

// progress is the answer to query-migrate.
type progress struct {
	Status string
	Error  string `json:"error-desc"`
	RAM    struct {
		Passes int64 `json:"dirty-sync-count"`
	}
}

// awaitTransfer returns when QEMU has completed its side of the migration, and calls check until then.
func awaitTransfer(ctx context.Context, m *monitor, check func(*progress) error) error {
	for {
		event := m.events.Wait()
		var p progress
		switch err := m.call(ctx, "query-migrate", nil, &p); {
		case err != nil, p.Status == "completed":
			return err
		case p.Status == "failed", p.Status == "cancelled":
			return errs.E(errs.IO, "", "", "QEMU's migration failed: %s", quote(p.Error))
		}
		if err := check(&p); err != nil {
			return err
		}
		select {
		case <-event:
		case <-time.After(pollEvery):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// counter counts the bytes that pass through it.
type counter struct {
	io.Reader
	n atomic.Int64
}

func (c *counter) Read(b []byte) (int, error) {
	n, err := c.Reader.Read(b)
	c.n.Add(int64(n))
	return n, err
}

func (t *task) Send(ctx context.Context, w io.Writer, halt func()) (time.Time, error) {
	began := time.Now()
	m, err := t.monitor(ctx)
	if err != nil {
		return began, err
	}
	stream, err := t.openStream(ctx)
	if err != nil {
		return began, err
	}
	defer stream.Close()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	sent, copied := &counter{Reader: stream}, make(chan struct{})
	go func() {
		defer close(copied)
		if _, err := io.CopyBuffer(w, sent, make([]byte, chunkSize)); err != nil {
			cancel(err)
		}
	}()
	t.mu.Lock()
	c := convergence{memory: t.boot.Machine.Memory, downtime: firstDowntime}
	t.mu.Unlock()
	if err = m.call(ctx, "migrate", object{"uri": "fd:" + streamName}, nil); err == nil {
		err = awaitTransfer(ctx, m, func(p *progress) error {
			if t.stopping.Load() {
				return errStopping
			}
			if changed, err := c.step(time.Since(began), p.RAM.Passes, sent.n.Load()); !changed {
				return err
			}
			return m.call(ctx, "migrate-set-parameters", object{"downtime-limit": c.downtime.Milliseconds()}, nil)
		})
	}
	if halt(); err == nil && t.stopping.Load() { // the press may be missing from the stream
		err = errStopping
	}
	if err != nil {
		return began, err
	}
	stream.SetReadDeadline(time.Now().Add(stallLimit))
	select {
	case <-copied:
	case <-ctx.Done():
	}
	return m.stoppedAt(began), context.Cause(ctx)
}

// impatient is a stream whose writes time out. Its errors mean that QEMU has exited or hangs.
type impatient struct{ f *os.File }

func (w impatient) Write(b []byte) (int, error) {
	w.f.SetWriteDeadline(time.Now().Add(stallLimit))
	n, err := w.f.Write(b)
	if err != nil {
		err = errGone
	}
	return n, err
}

func (t *task) Receive(ctx context.Context, r io.Reader) (err error) {
	defer func() {
		err = t.explain(err)
		t.received.Store(err == nil)
	}()
	m, err := t.monitor(ctx)
	if err != nil {
		return err
	}
	stream, err := t.openStream(ctx)
	if err != nil {
		return err
	}
	if err = m.call(ctx, "migrate-incoming", object{"uri": "fd:" + streamName}, nil); err == nil {
		_, err = io.CopyBuffer(impatient{stream}, r, make([]byte, chunkSize))
	}
	if stream.Close(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, stallLimit, errs.E(errs.Timeout, "", "", "QEMU did not load the guest within %v", stallLimit))
	defer cancel()
	return awaitTransfer(ctx, m, func(*progress) error { return nil })
}

func (t *task) Claim(cpu time.Duration) error {
	t.before.Store(int64(cpu))
	t.mu.Lock()
	defer t.mu.Unlock()
	err := os.Remove(filepath.Join(t.dir, unclaimedFile))
	t.claimed = err == nil
	return err
}

func (t *task) Halted(ctx context.Context) (bool, error) {
	limit := t.d.Patience.AtLeast(callTimeout)
	ctx, cancel := context.WithTimeoutCause(ctx, limit, errs.E(errs.Timeout, "", "", "QEMU did not end its migration within %v", limit))
	defer cancel()
	for ; ctx.Err() == nil; time.Sleep(settleEvery) {
		var p progress
		if err := t.call(ctx, "query-migrate", nil, &p); err != nil {
			return false, err
		}
		switch p.Status {
		case "", "none", "completed", "failed", "cancelled":
			if state, err := t.runState(ctx); state != "finish-migrate" {
				return state != "running", err
			}
		default:
			if err := t.call(ctx, "migrate_cancel", nil, nil); err != nil {
				return false, err
			}
		}
	}
	return false, context.Cause(ctx)
}

func (t *task) Resume(ctx context.Context) error {
	if !t.received.Swap(false) { // otherwise it is known, and the guest is waiting
		if halted, err := t.Halted(ctx); err != nil || !halted {
			return err
		}
	}
	if err := t.call(ctx, "cont", nil, nil); err != nil {
		return err
	}
	// Switches learn where the guest is. The guest's own frames do that too, so a failure does no harm.
	go t.call(context.WithoutCancel(ctx), "announce-self", object{"initial": 50, "max": 550, "rounds": 5, "step": 100}, nil)
	return nil
}
