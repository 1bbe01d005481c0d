// Package logmerge puts the output of several jobs in order of time.
//
// Invariants:
//   - The pieces of one job keep their order, even if its node's clock was set back.
//   - Pieces of one job with the same time stay together, so a long line is not interrupted.
package logmerge

import (
	"bytes"
	"cmp"
	"context"
	"iter"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// window is how long Live holds a piece at least. It exceeds the interval at which nodes look for new output.
	window = 150 * time.Millisecond
	// maxHeld is how many bytes Live holds. Beyond that it passes them on early.
	maxHeld = 4 << 20
	// overhead estimates the memory of a piece without its data, in bytes.
	overhead = 128
)

// Piece is a part of a job's output.
type Piece struct {
	Service string
	Job     ids.Job
	FD      int   // 1 or 2; 0: Data is a sentence about the output
	Time    int64 // Unix nanoseconds; 0: unknown
	Data    []byte
}

func (p Piece) size() int { return len(p.Data) + overhead }

// Merge returns the pieces of all sources. At equal times, the earlier source comes first.
func Merge(sources []iter.Seq[Piece]) iter.Seq[Piece] {
	type head struct {
		Piece
		next func() (Piece, bool)
	}
	return func(yield func(Piece) bool) {
		var heads []*head
		for _, source := range sources {
			next, stop := iter.Pull(source)
			defer stop()
			if p, ok := next(); ok {
				heads = append(heads, &head{p, next})
			}
		}
		for len(heads) > 0 {
			first := slices.MinFunc(heads, func(a, b *head) int { return cmp.Compare(a.Time, b.Time) })
			if !yield(first.Piece) {
				return
			}
			var ok bool
			if first.Piece, ok = first.next(); !ok {
				heads = slices.DeleteFunc(heads, func(h *head) bool { return h == first })
			}
		}
	}
}

// Tail returns all sentences, and then the last n lines. It fails if those need more than limit bytes.
func Tail(all iter.Seq[Piece], n uint32, limit int) (iter.Seq[Piece], error) {
	var sentences, lines []Piece
	size := 0
	for p := range all {
		if p.FD == 0 {
			sentences = append(sentences, p)
			continue
		}
		for line := range bytes.Lines(p.Data) {
			if len(lines) == 0 || !p.continues(lines[len(lines)-1]) {
				p.Data = nil
				lines, size = append(lines, p), size+overhead
			}
			last := &lines[len(lines)-1]
			last.Data, size = append(last.Data, line...), size+len(line)
			if len(lines) > int(n) {
				size -= lines[0].size()
				lines[0], lines = Piece{}, lines[1:]
			}
		}
		if size > limit {
			return nil, errs.E(errs.TooLarge, "", "", "the last %d lines are too large", n).WithRemedy("a smaller --tail, or none")
		}
	}
	return slices.Values(append(sentences, lines...)), nil
}

func (p Piece) continues(line Piece) bool {
	return p.Job == line.Job && p.FD == line.FD && !bytes.HasSuffix(line.Data, []byte("\n"))
}

// Live passes on pieces until the channel is closed. It holds each briefly, so that earlier ones can overtake it.
func Live(ctx context.Context, pieces <-chan Piece, emit func(Piece) error) error {
	var held []Piece // in order of arrival
	size, due := 0, 0
	tick := time.NewTicker(window)
	defer tick.Stop()
	for open := true; open; {
		var p Piece
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		case p, open = <-pieces:
			if open {
				if held, size = append(held, p), size+p.size(); size < maxHeld {
					continue
				}
			}
			due = len(held)
		}
		var ready []Piece
		ready, held = release(held, due)
		for _, p := range ready {
			if err := emit(p); err != nil {
				return err
			}
			size -= p.size()
		}
		due = len(held)
	}
	return nil
}

// release merges pieces, and splits them after the time of the latest among the first due.
func release(held []Piece, due int) (ready, rest []Piece) {
	var sources []iter.Seq[Piece]
	byJob, latest := map[ids.Job][]Piece{}, int64(-1)
	for i, p := range held {
		if byJob[p.Job] == nil {
			sources = append(sources, func(yield func(Piece) bool) { slices.Values(byJob[p.Job])(yield) })
		}
		if byJob[p.Job] = append(byJob[p.Job], p); i < due {
			latest = max(latest, p.Time)
		}
	}
	all := slices.Collect(Merge(sources))
	if i := slices.IndexFunc(all, func(p Piece) bool { return p.Time > latest }); i >= 0 {
		return all[:i], all[i:]
	}
	return all, nil
}
