package events

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/base/wire"
)

const (
	// gatherFor is how long events are merged before they are stored. Up to as much again is added at random, so that
	// nodes which return together do not compete for one page.
	gatherFor = time.Second
	// maxUnsent bounds the events of one topic that wait for a quorum. The oldest are dropped.
	maxUnsent = 256
	// maxFile bounds the file of those events, in bytes.
	maxFile = 16 << 20
)

// fileMagic precedes the unsent events, which are in CBOR.
const fileMagic = "unum events 1\n"

// RecorderConfig holds the dependencies of a Recorder.
type RecorderConfig struct {
	Self    ids.Node
	Log     *slog.Logger
	Clock   clock.Clock
	History *Log
	FS      disk.FS
	Path    string // of the unsent events
}

// Recorder takes the events of one node, and stores them in the background.
type Recorder struct {
	cfg   RecorderConfig
	wake  notify.Signal
	saved []byte // the file's events; only Run uses it

	mu     sync.Mutex
	fresh  Batch
	unsent map[Topic][]Event // only Run changes it, so it reads without the lock
}

// NewRecorder creates the Recorder, with the events that the previous daemon could not store.
func NewRecorder(cfg RecorderConfig) *Recorder {
	r := &Recorder{cfg: cfg, wake: notify.NewSignal(), unsent: map[Topic][]Event{}}
	if err := r.load(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		cfg.Log.Warn("cannot read the unsent events", "path", cfg.Path, "err", err)
	}
	r.saved = r.encode()
	return r
}

// Record notes an event and never blocks. Time defaults to now, and Node to this node. A nil Recorder ignores it.
func (r *Recorder) Record(e Event) {
	if r == nil {
		return
	}
	e.Time, e.Node = cmp.Or(e.Time, r.cfg.Clock.Wall().UnixNano()), cmp.Or(e.Node, r.cfg.Self)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.fresh.Add(e)
	r.wake.Notify()
}

// After returns the stored events of a topic after a position, and then this node's unsent ones.
func (r *Recorder) After(t Topic, seq uint64) ([]Event, error) {
	r.mu.Lock()
	unsent := r.unsent[t] // first, so that an event that is being stored is in at least one
	r.mu.Unlock()
	ring, err := r.cfg.History.Read(t)
	return append(ring.After(seq), ring.unstored(unsent)...), err
}

// Run stores events until ctx ends.
func (r *Recorder) Run(ctx context.Context) error {
	for {
		if len(r.unsent) == 0 {
			select {
			case <-ctx.Done():
			case <-r.wake:
			}
		}
		running := clock.Sleep(ctx, gatherFor+rand.N(gatherFor))
		r.seal()
		if r.save(); !running {
			return nil
		}
		for t := range r.unsent {
			if err := r.send(ctx, t); err != nil && !errs.Has(err, errs.Stale) {
				r.cfg.Log.Debug("cannot store events yet", "err", err)
				break
			}
		}
		r.save()
	}
}

// seal ends the merging of the fresh events.
func (r *Recorder) seal() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.fresh {
		list := append(r.unsent[e.Kind.Topic()], e)
		r.unsent[e.Kind.Topic()] = list[max(len(list)-maxUnsent, 0):]
	}
	r.fresh = nil
}

// send appends up to a page of events. An event stays unsent until the local replica shows it.
func (r *Recorder) send(ctx context.Context, t Topic) error {
	ring, err := r.cfg.History.Read(t)
	if err != nil {
		return err
	}
	list := ring.unstored(r.unsent[t])
	r.mu.Lock()
	if r.unsent[t] = list; len(list) == 0 {
		delete(r.unsent, t)
	}
	r.mu.Unlock()
	n := 0
	for size := 0; n < len(list) && size < pageBytes; n++ {
		size += len(wire.MustMarshal(list[n]))
	}
	return r.cfg.History.Append(ctx, &ring, list[:n], ring.Memo)
}

func (r *Recorder) encode() []byte {
	var all []Event
	for _, t := range Topics {
		all = append(all, r.unsent[t]...)
	}
	return slices.Concat([]byte(fileMagic), wire.MustMarshal(all))
}

func (r *Recorder) save() {
	b := r.encode()
	if bytes.Equal(b, r.saved) {
		return
	}
	r.saved = b
	if err := disk.Replace(r.cfg.FS, r.cfg.Path, b); err != nil {
		r.cfg.Log.Warn("cannot save the unsent events", "err", err)
	}
}

func (r *Recorder) load() error {
	f, err := r.cfg.FS.Open(r.cfg.Path)
	if err != nil {
		return err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxFile))
	if err != nil {
		return err
	}
	var all Batch
	if b, ok := bytes.CutPrefix(b, []byte(fileMagic)); !ok || wire.Unmarshal(b, &all) != nil {
		return errs.E(errs.Corrupt, "", "", "it is damaged, or from a newer version")
	}
	r.fresh = all
	r.seal()
	return nil
}
