package events

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
)

const (
	// ringPages is the number of pages of a topic.
	ringPages = 16
	// pageBytes is the size of its events at which a page is closed. An append rewrites the open page.
	pageBytes = 12 << 10
	// appendLimit bounds one attempt to append.
	appendLimit = 3 * time.Second
)

// Memo is what a topic's observer has reported so far. It is stored with the events, so that the next leader
// neither repeats nor misses one.
type Memo struct {
	Revision uint64  `cbor:"1,keyasint,omitempty"` // of the cluster state
	Open     []Event `cbor:"2,keyasint,omitempty"` // what has begun and not ended
}

// page is the value of an object.
type page struct {
	Number uint64  `cbor:"1,keyasint"` // its slot is Number modulo ringPages
	Events []Event `cbor:"2,keyasint"`
	Memo   Memo    `cbor:"3,keyasint,omitzero"`
	Closed bool    `cbor:"4,keyasint,omitempty"`
}

var pageStore = objects.Store[page]{Kind: state.EventObject}

// State is the cluster state.
type State interface {
	Snapshot(func(state.View) error) error
	Do(context.Context, state.Command) (*state.Result, error)
}

// Log reads the history from the local replica, and appends to it.
type Log struct {
	state State

	mu     sync.Mutex
	cached map[Topic]Ring
}

// NewLog creates the Log.
func NewLog(s State) *Log { return &Log{state: s, cached: map[Topic]Ring{}} }

// Ring is one topic at one moment. Readers share its slices, and must not modify them.
type Ring struct {
	Memo Memo
	Seq  uint64 // of the last event

	topic    Topic
	writable bool   // the cluster has objects
	revision uint64 // Counters.Objects
	pages    [ringPages]objects.Record[page]
	head     uint64 // number of the newest page
}

func (t Topic) slot(number uint64) string { return fmt.Sprintf("events/%s/%d", t, number%ringPages) }

// Read returns a topic. It needs no quorum.
func (l *Log) Read(t Topic) (Ring, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.cached[t]
	r.topic = t
	if err := l.state.Snapshot(r.refresh); err != nil {
		return Ring{}, errs.Wrap(err, "read the events", "")
	}
	l.cached[t] = r
	return r, nil
}

func (r *Ring) refresh(v state.View) error {
	info, err := v.Info()
	if errs.Has(err, errs.NotFound) { // a new node has no state yet
		return nil
	}
	if r.writable = info.Rules >= state.ObjectRules; err != nil || info.Objects == r.revision {
		return err
	}
	r.revision, r.head, r.Seq, r.Memo = info.Objects, 0, 0, Memo{}
	for i := range r.pages {
		slot := &r.pages[i]
		switch o, err := v.Object(state.EventObject, r.topic.slot(uint64(i))); {
		case errs.Has(err, errs.NotFound):
			*slot = objects.Record[page]{}
		case err != nil:
			return err
		case o.Mod != slot.Mod: // unchanged pages are not decoded again
			if *slot, err = pageStore.Decode(o); err != nil {
				return err
			}
		}
		if p := &slot.Value; len(p.Events) > 0 && p.Number >= r.head {
			r.head, r.Seq, r.Memo = p.Number, p.Events[len(p.Events)-1].Seq, p.Memo
		}
	}
	return nil
}

// After returns the events that were stored after a position, in that order.
func (r *Ring) After(seq uint64) (out []Event) {
	for i := range r.pages {
		for _, e := range r.pages[i].Value.Events {
			if e.Seq > seq {
				out = append(out, e)
			}
		}
	}
	slices.SortFunc(out, func(a, b Event) int { return cmp.Compare(a.Seq, b.Seq) })
	return out
}

// unstored returns those of the events that the ring lacks.
func (r *Ring) unstored(list []Event) []Event {
	if len(list) == 0 {
		return nil
	}
	stored := map[uint64]bool{}
	for _, e := range r.After(0) {
		stored[e.ID] = true
	}
	return slices.DeleteFunc(slices.Clone(list), func(e Event) bool { return stored[e.ID] })
}

// Append stores a batch and replaces the memo. It fails with class Stale if the topic has changed since r was read.
// It writes nothing for an empty batch.
func (l *Log) Append(ctx context.Context, r *Ring, b Batch, memo Memo) error {
	if len(b) == 0 {
		return nil
	}
	if !r.writable {
		return errs.E(errs.Stale, "store events", "", "not all server nodes are upgraded")
	}
	p, mod := r.pages[r.head%ringPages].Value, r.pages[r.head%ringPages].Mod
	if p.Closed {
		p, mod = page{Number: r.head + 1}, r.pages[(r.head+1)%ringPages].Mod
	}
	p.Memo, p.Events = memo, slices.Clip(p.Events)
	for i, e := range b {
		e.Seq = r.Seq + uint64(i) + 1
		p.Events = append(p.Events, e)
	}
	p.Closed = len(wire.MustMarshal(p.Events)) >= pageBytes
	ctx, cancel := context.WithTimeout(ctx, appendLimit)
	defer cancel()
	err := pageStore.Put(ctx, l.state.Do, "", &objects.Record[page]{Name: r.topic.slot(p.Number), Mod: mod, Value: p})
	if errs.Has(err, errs.Exists) {
		return errs.E(errs.Stale, "store events", "", "another node has begun the page")
	}
	return errs.Wrap(err, "store events", "")
}
