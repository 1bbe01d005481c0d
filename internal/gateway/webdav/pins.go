package webdav

import (
	"context"
	"math"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

const (
	// gatewayEnd is the last byte of pins and guards. No program locks exactly this range, so it identifies them.
	gatewayEnd = math.MaxInt64 - 4918
	// pinCheck is how often a node checks whether the lock behind a pin still exists.
	pinCheck = 500 * time.Millisecond
	// pinWait bounds the wait for a guard to end, or for another node to notice that its pin is obsolete.
	pinWait = 10 * pinCheck
	// firstRetry is the first pause of that wait; it doubles up to longestRetry.
	firstRetry   = 5 * time.Millisecond
	longestRetry = 100 * time.Millisecond
)

var errProgramLock = refuse(http.StatusLocked, "a program has locked the file")

// lockFile takes a pin's or a guard's fcntl lock. If a gateway holds one that conflicts, it waits while patient
// says so, and then returns errLocked.
func (q *request) lockFile(file *sharefs.OpenFile, write bool, patient func() bool) error {
	patience, cancel := context.WithTimeout(q.ctx, pinWait)
	defer cancel()
	for retry := backoff.New(firstRetry, longestRetry); ; {
		conflict, err := file.Lock(q.ctx, sharefs.Lock{Owner: rand.Uint64(), End: gatewayEnd, Write: write})
		switch {
		case !errs.Has(err, errs.LockHeld):
			return err
		case conflict.End != gatewayEnd:
			return errProgramLock
		case !patient() || !retry.Wait(patience):
			return errLocked
		}
	}
}

// openLocked opens a file and calls lockFile. As in the kernel, a write lock needs write permission.
func (q *request) openLocked(f sharefs.File, write bool, patient func() bool) (*sharefs.OpenFile, error) {
	if write {
		if err := q.mayWrite(f); err != nil {
			return nil, err
		}
	}
	file, err := q.view.Open(q.ctx, f.ID, false, false)
	if err != nil {
		return nil, err
	}
	if err := q.lockFile(file, write, patient); err != nil {
		file.Close()
		return nil, err
	}
	return file, nil
}

func never() bool { return false }

// whileUnlocked is patient until p has a lock.
func (q *request) whileUnlocked(p resourcePath) func() bool {
	return func() bool {
		locks, _, err := q.store.load(q.ctx)
		return err != nil || locks.at(p) == nil
	}
}

// guards keep files from being locked while a request changes their names.
type guards []*sharefs.OpenFile

// add guards f, which is at p. The request has been authorized against locks.
func (g *guards) add(q *request, p resourcePath, f sharefs.File, locks lockTable) error {
	if !f.IsRegular() {
		return nil
	}
	patient, own := q.whileUnlocked(p), locks.at(p) != nil
	if own {
		patient = never
	}
	file, err := q.openLocked(f, false, patient)
	switch {
	case err == nil:
		*g = append(*g, file)
	case err == errLocked && own: // the request's own pin
	case errs.Has(err, errs.Stale), errs.Has(err, errs.NotFound): // the file is gone already
	default:
		return err
	}
	return nil
}

func (g *guards) release() {
	for _, file := range *g {
		file.Close()
	}
	*g = nil
}

// A pin is this node's fcntl lock for a WebDAV lock. The nil pin stands for a directory, which needs none.
type pin struct {
	lock    lock
	file    *sharefs.OpenFile
	closing sync.Once
}

// pinAtPath pins the file at the request's path for a new lock. That file is f, unless a request has just replaced it.
func (q *request) pinAtPath(l *lock, f sharefs.File) (*pin, error) {
	for f.IsRegular() {
		var p *pin
		file, failed := q.openLocked(f, true, q.whileUnlocked(q.path))
		if failed == nil {
			p = &pin{lock: *l, file: file}
		}
		now, err := q.resolve(q.path)
		if err == nil && now.ID == f.ID {
			return p, failed
		}
		if p.discard(); err != nil {
			return nil, err
		}
		f = now
	}
	return nil, nil
}

// repin pins f for an existing lock, unless some node has done so or the caller may not write f.
func (q *request) repin(l *lock, f sharefs.File) error {
	if !f.IsRegular() {
		return nil
	}
	file, err := q.openLocked(f, true, never)
	if err == nil {
		q.store.keep(&pin{lock: *l, file: file})
	} else if err != errLocked && statusOf(err) != http.StatusForbidden {
		return err
	}
	return nil
}

// discard releases the pin's fcntl lock.
func (p *pin) discard() {
	if p != nil {
		p.closing.Do(p.file.Close)
	}
}
