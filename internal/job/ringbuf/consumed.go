package ringbuf

import (
	"context"
	"math"
)

// Against the direction of an input goes how much of it the program has read, if its caller wants to know: from the
// shim to its daemon, and from the home's daemon to the command line.

// Uncounted stands for that number from when on nobody counts.
const Uncounted = math.MaxUint64

// Use tells the other side up to which offset the program has read. That never gets less.
func (r *Ring) Use(at uint64) {
	news := false
	r.read(func(h *head) {
		if news = at > h.used.Load(); news {
			h.used.Store(at)
		}
	})
	if news {
		r.s.call([]byte{r.n})
	}
}

// Used returns what Use was told last.
func (r *Ring) Used() (at uint64) {
	r.read(func(h *head) { at = h.used.Load() })
	return at
}

// Uses says when that has changed.
func (r *Ring) Uses() <-chan struct{} { return r.uses }

func (r *Ring) noteUse() {
	if now := r.Used(); now != r.used {
		r.used = now
		select {
		case r.uses <- struct{}{}:
		default:
		}
	}
}

// AwaitUse returns when the program has read all that was put in; ErrGone if it reads no more.
func (r *Ring) AwaitUse() (err error) {
	r.await(context.Background(), func(h *head) bool {
		if h.gone.Load() != 0 {
			err = ErrGone
		}
		return err != nil || h.used.Load() >= h.put.Load()
	})
	return err
}
