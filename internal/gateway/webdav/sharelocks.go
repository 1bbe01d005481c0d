package webdav

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/share"
)

// shareLocks is what one handler keeps in memory about the locks of one share.
type shareLocks struct {
	endpoint share.Endpoint
	export   *share.Export // its settings may be outdated
	cache    pageCache
	turn     chan struct{} // see lockStore.inTurn

	mu       sync.Mutex
	pins     map[string]*pin // by token
	watching bool
}

// storeOf returns a share's lock store for one request.
func (h *handler) storeOf(e *share.Export) lockStore {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.locks[e.Name]
	if s == nil || s.export.Removed != e.Removed {
		maps.DeleteFunc(h.locks, func(_ string, s *shareLocks) bool { return h.Current(s.export) == nil })
		s = &shareLocks{endpoint: h.Endpoint, export: e, turn: make(chan struct{}, 1), pins: map[string]*pin{}}
		h.locks[e.Name] = s
	}
	return lockStore{e.FS.Records(), s}
}

// keep holds p for as long as its lock lasts, in place of an earlier pin of that lock.
func (s *shareLocks) keep(p *pin) {
	if p == nil {
		return
	}
	s.mu.Lock()
	old := s.pins[p.lock.Token]
	if s.pins[p.lock.Token] = p; !s.watching {
		s.watching = true
		go s.watch()
	}
	s.mu.Unlock()
	old.discard()
}

// unpin releases the pin of a lock, if this handler has it.
func (s *shareLocks) unpin(token string) {
	s.mu.Lock()
	p := s.pins[token]
	s.mu.Unlock()
	if p != nil {
		s.release(p)
	}
}

func (s *shareLocks) release(p *pin) {
	p.discard()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pins[p.lock.Token] == p {
		delete(s.pins, p.lock.Token)
	}
}

// watch releases obsolete pins until there are no pins.
func (s *shareLocks) watch() {
	for {
		var now *share.Export
		select {
		case <-time.After(pinCheck):
			now = s.endpoint.Current(s.export)
		case <-s.export.Removed:
		}
		s.mu.Lock()
		pins := slices.Collect(maps.Values(s.pins))
		s.watching = len(pins) > 0
		s.mu.Unlock()
		if len(pins) == 0 {
			return
		}
		if now != nil && now.WebDAV && !now.ReadOnly { // else no client could unlock them
			pins = s.obsolete(pins)
		}
		for _, p := range pins {
			s.release(p)
		}
	}
}

// obsolete returns the pins whose lock has ended or whose file was replaced, through any node.
func (s *shareLocks) obsolete(pins []*pin) []*pin {
	ctx, cancel := context.WithTimeout(context.Background(), pinWait)
	defer cancel()
	locks, _, unknown := lockStore{s.export.FS.Records(), s}.load(ctx)
	expiries := make(map[string]int64, len(locks))
	for _, l := range locks {
		expiries[l.Token] = l.Expires
	}
	return slices.DeleteFunc(pins, func(p *pin) bool {
		if unknown == nil { // else the pin lasts until the last known expiry
			p.lock.Expires = expiries[p.lock.Token]
		}
		f, err := p.file.Stat(ctx)
		return !p.lock.expired() && !errs.Has(err, errs.Stale) && (err != nil || f.Nlink > 0)
	})
}
