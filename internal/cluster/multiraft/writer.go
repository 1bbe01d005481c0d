package multiraft

import (
	"context"
	"runtime"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// logWrite is one batch for the log, of all groups that had something while the
// one before was being written. Only who writes it touches b then; the rest is the
// worker's.
type logWrite struct {
	b    *pebble.Batch
	due  bool           // it is to be written as soon as no other is
	sync bool           // it must be durable then
	then []func() error // what the worker does when it is on disk, in order
	done bool           // it is on disk
}

func (h *Host) newWrite() *logWrite { return &logWrite{b: h.logDB.NewBatch()} }

// write puts lw on disk.
func (h *Host) write(lw *logWrite) error {
	o, began := pebble.NoSync, time.Now()
	if lw.sync && !h.cfg.Hooks.plants(SkipSync) {
		o = pebble.Sync
	}
	if err := lw.b.Commit(o); err != nil {
		return dbErr(err, "write", "raft log")
	}
	if lw.sync {
		took := time.Since(began)
		h.count.syncs.Observe(took.Seconds())
		h.syncs.add(took)
	}
	return dbErr(lw.b.Close(), "write", "raft log")
}

// longWrite is how long a write may take before another goroutine does the worker's
// steps. Shorter ones are not worth its waking.
const longWrite = 5 * time.Millisecond

// run is the worker on one of two goroutines. One of them watches: it does what there
// is to do, and writes the log. When a write takes long the other one watches, so that
// beats, their answers and read barriers do not wait for the disk.
func (w *worker) run(ctx context.Context, ticks <-chan time.Time) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-w.watch:
		}
		for watching := true; watching; {
			ticked := false
			select {
			case <-ctx.Done():
				return nil
			case <-ticks:
				ticked = true
			case <-w.postponed.timer.C:
				w.mu.Lock()
				w.reconsider()
				w.mu.Unlock()
			case <-w.h.in.wake:
			}
			lw, err := w.work(nil, ticked)
			for err == nil && lw != nil {
				if watching, err = w.write(lw, watching); err == nil {
					lw, err = w.work(lw, false)
				}
			}
			if err != nil {
				return err
			}
		}
	}
}

// write writes lw for one who watches, or does not, and tells whether it still does.
func (w *worker) write(lw *logWrite, watching bool) (bool, error) {
	if !watching {
		return false, w.h.write(lw)
	}
	relief := time.AfterFunc(longWrite, func() {
		w.watch <- struct{}{}
		w.h.in.poke()
	})
	runtime.Gosched() // what was handed over for others goes out first: the scheduler may miss for long that this one waits
	err := w.h.write(lw)
	return relief.Stop(), err
}

// work does one step, the only one at a time: it goes on with what waited for wrote,
// if that is there. It returns what the caller is to write next, if anything.
func (w *worker) work(wrote *logWrite, ticked bool) (*logWrite, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.broken {
		return nil, nil // whoever broke it says why
	}
	w.broken = true // if this panics, or fails, it was the last
	if wrote != nil {
		if err := w.written(wrote); err != nil {
			return nil, err
		}
	}
	if err := w.step(); err != nil {
		return nil, err
	}
	if ticked { // now: there may have been a beat among what came in
		w.tick()
	}
	if w.unfinished() && !w.ending {
		w.h.in.poke()
	}
	w.broken = false
	return w.take(), nil
}

// take returns the next write if there is to be one, and no other is under way.
func (w *worker) take() *logWrite {
	if w.writing != nil || !w.next.due {
		return nil
	}
	w.writing, w.next = w.next, w.h.newWrite()
	return w.writing
}

// written goes on with what waited for a write.
func (w *worker) written(lw *logWrite) error {
	lw.done, w.writing = true, nil
	for _, f := range lw.then {
		if err := f(); err != nil {
			return err
		}
	}
	lw.then = nil
	w.admit()
	return nil
}

// after has the worker call f when lw is on disk: at once if it is, or there is none.
// What waits for one write is done in order.
func (w *worker) after(lw *logWrite, f func() error) error {
	if lw == nil || lw.done {
		return f()
	}
	lw.then = append(lw.then, f)
	return nil
}

// mustSync says that what the next write has of g must be durable before anything
// leaves that promises it.
func (w *worker) mustSync(g *Group) {
	w.next.due, w.next.sync, g.synced = true, true, w.next
}
