package block

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/store/segment"
)

// The scrub reads every disk once in times.scrub, so that damage is found while other nodes have good copies. The
// disks are read in parallel, a segment at a time.

const (
	// scrubLeast is the lowest rate within a segment, in bytes a second: 17 s for a full one.
	scrubLeast = 4 << 20
	// scrubRate is the highest rate on one disk, in bytes a second, which is about all that a spinning disk gives.
	scrubRate = 200 << 20
	// scrubPart is the part of the time that the scrub's reads may take while others use the disk, as 1 of so many.
	scrubPart = 10
	// scrubAgain is the pause after a read that the disk refused: one that is dying is not hurried.
	scrubAgain = time.Minute
	// scrubLook is the longest pause before the segments are counted again.
	scrubLook = time.Minute
	// scrubSave is the interval at which progress is saved. Saving after each segment would write gigabytes a day.
	scrubSave = time.Hour
)

// scrubbed is the saved progress.
type scrubbed struct {
	Disks   map[string]scrubPosition `json:"disks"`   // by disks.Disk.Path
	Ended   time.Time                `json:"ended"`   // when every disk had been read; zero: not yet
	Damaged uint64                   `json:"damaged"` // places, ever
	Mended  uint64                   `json:"mended"`
}

// scrubPosition is the progress on one disk.
type scrubPosition struct {
	Next  uint32    `json:"next"`  // the segment to read, or the first one after it
	Read  time.Time `json:"read"`  // when the one before was begun
	Ended time.Time `json:"ended"` // when the last pass ended; zero: none has
}

// damage counts the damaged places on this node's disks that the scrub, fsck or a confirmation has found. The scrub
// saves both numbers with its progress.
type damage struct {
	found  atomic.Uint64
	mended atomic.Uint64 // replaced, or no longer needed
}

// Scrubber runs the scrub.
type Scrubber struct {
	*env
	damage       *damage
	reportDamage func(segment.Name) // Ledger.reportDamage

	readBytes atomic.Uint64
	endedAt   atomic.Int64 // when the last scrub ended, in Unix seconds; 0: none has
	disks     []disks.Disk // set when run begins

	mu    sync.Mutex
	state scrubbed
	saved time.Time
}

// Pace returns the shortest time in which a node verifies all its blocks, and the most bytes that it reads in a second.
func (s *Scrubber) Pace() (period time.Duration, speed uint64) { return s.times.scrub, scrubRate }

// run reads all local blocks again and again until ctx ends.
func (s *Scrubber) run(ctx context.Context) {
	s.disks, s.state = s.cfg.Local.Disks(), scrubbed{}
	if err := json.Unmarshal(s.cfg.Local.Note(), &s.state); err != nil {
		s.state = scrubbed{} // it begins again
	}
	s.damage.found.Add(s.state.Damaged)
	s.damage.mended.Add(s.state.Mended)
	if !s.state.Ended.IsZero() {
		s.endedAt.Store(s.state.Ended.Unix())
	}
	known := s.state.Disks
	s.state.Disks = map[string]scrubPosition{}
	for _, d := range s.disks {
		at := known[d.Path()]
		if at.Read.IsZero() || at.Read.After(time.Now()) {
			at.Read = time.Now()
		}
		s.state.Disks[d.Path()] = at
	}
	if s.saved = time.Now(); !maps.Equal(known, s.state.Disks) {
		s.save()
	}
	var wg sync.WaitGroup
	for _, d := range s.disks {
		wg.Go(func() { s.scrubDisk(ctx, d) })
	}
	wg.Wait()
	s.save()
}

// save writes the progress. The caller holds mu, or no disk is being scrubbed.
func (s *Scrubber) save() {
	s.saved = time.Now()
	s.state.Damaged, s.state.Mended = s.damage.found.Load(), s.damage.mended.Load()
	b, err := json.Marshal(s.state)
	if err == nil {
		err = s.cfg.Local.SetNote(b)
	}
	if err != nil {
		s.log.Warn("cannot save the scrub position", "err", err)
	}
}

// scrubDisk scrubs one disk until it is taken out or ctx ends.
func (s *Scrubber) scrubDisk(ctx context.Context, d disks.Disk) {
	s.mu.Lock()
	at := s.state.Disks[d.Path()]
	s.mu.Unlock()
	for d.Working() {
		st := d.Stats()
		wait := time.Until(at.Read.Add(s.times.scrub / time.Duration(max(st.Files, 1))))
		num := cmp.Or(d.Next(at.Next), d.Next(0))
		if num == 0 {
			wait = scrubLook
		}
		if wait > 0 {
			if !clock.Sleep(ctx, min(wait, scrubLook)) {
				return
			}
			continue
		}
		at.Read = time.Now()
		err := s.verify(ctx, d, num, st.Disk)
		if ctx.Err() != nil {
			return
		}
		if at.Next = num + 1; num >= st.Segments {
			at.Next, at.Ended = 0, time.Now()
		}
		s.record(d, at)
		if err != nil {
			s.log.Warn("blocks not verified", "disk", d.Path(), "segment", num, "err", err)
			if !clock.Sleep(ctx, scrubAgain) {
				return
			}
		}
	}
}

// record stores a disk's progress. The node's scrub has ended when that of its slowest disk has.
func (s *Scrubber) record(d disks.Disk, at scrubPosition) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state.Disks[d.Path()] = at
	ended := at.Ended
	for _, other := range s.disks {
		if t := s.state.Disks[other.Path()].Ended; t.Before(ended) && other.Working() && other.Stats().Files > 0 {
			ended = t
		}
	}
	finished, damaged := at.Next == 0 && ended.After(s.state.Ended), s.damage.found.Load()
	if finished {
		s.state.Ended = ended
		s.endedAt.Store(ended.Unix())
		s.log.Info("scrub finished", "damaged", damaged, "mended", s.damage.mended.Load())
	}
	if finished || damaged != s.state.Damaged || time.Since(s.saved) >= scrubSave {
		s.save()
	}
}

// verify reads one segment of a disk that stores size bytes, and has what is damaged fetched from other nodes.
func (s *Scrubber) verify(ctx context.Context, d disks.Disk, num uint32, size int64) error {
	// Twice the mean rate leaves time to yield.
	rate := min(max(2*float64(size)/s.times.scrub.Seconds(), scrubLeast), scrubRate)
	last, uses := time.Now(), d.Uses()
	pace := func(bytes int64, err error) error {
		took := time.Since(last)
		wait := time.Duration(float64(bytes)/rate*float64(time.Second)) - took
		if now := d.Uses(); now != uses {
			wait, uses = max(wait, (scrubPart-1)*took), now
		}
		if errs.Has(err, errs.IO) {
			wait = max(wait, scrubAgain)
		}
		if !clock.Sleep(ctx, wait) {
			return context.Cause(ctx)
		}
		last = time.Now()
		return nil
	}
	v, err := d.Verify(ctx, num, segment.Verifier{Is: s.matchesName, Lost: s.reportDamage, Pace: pace})
	s.readBytes.Add(uint64(v.Bytes))
	s.damage.found.Add(uint64(v.Damaged))
	s.damage.mended.Add(uint64(v.Mended))
	return err
}
