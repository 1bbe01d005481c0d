package offline

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
)

const (
	// probeEvery is the pause between two round trips.
	probeEvery = 400 * time.Millisecond
	// downAfter is for how long the cluster must be silent. It is below the session's term, so programs rarely wait.
	downAfter = 3500 * time.Millisecond
	// weakSamples is how many round trips in a row must be slow, which a busy machine alone rarely causes.
	weakSamples = 5
	// lossDelay is the least that TCP takes to resend a lost packet.
	lossDelay = 200 * time.Millisecond
	// lossSamples is how many round trips are remembered.
	lossSamples = 20
	// lossLimit is how many of them make a link weak by taking lossDelay. It becomes strong again below half of that.
	lossLimit = 4
)

type quality uint8

const (
	strong quality = iota
	weak
	down
)

// link estimates the quality of the connection to the cluster.
type link struct {
	// weakDelay is the round trip from which the link is weak, or 0. It becomes strong again below two thirds of that.
	weakDelay time.Duration

	mu      sync.Mutex
	heard   clock.Instant
	samples []time.Duration
	weak    bool
}

func newLink(weakDelay time.Duration) *link { return &link{weakDelay: weakDelay, heard: clock.Now()} }

func (l *link) run(ctx context.Context, probe func(context.Context) error, needed func() bool) {
	for ; ctx.Err() == nil; clock.Sleep(ctx, probeEvery) {
		sent := clock.Now()
		if !needed() {
			l.sample(sent, 0)
			continue
		}
		pctx, cancel := context.WithTimeout(ctx, downAfter)
		if probe(pctx) == nil {
			l.sample(clock.Now(), clock.Now().Sub(sent))
		}
		cancel()
	}
}

func (l *link) sample(now clock.Instant, delay time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now.Sub(l.heard) >= downAfter { // it may be another network
		l.samples, l.weak = nil, true
	}
	l.heard, l.samples = now, append(l.samples[max(len(l.samples)+1-lossSamples, 0):], delay)
	best, losses := slices.Min(l.samples[max(len(l.samples)-weakSamples, 0):]), 0
	for _, d := range l.samples {
		if d >= max(lossDelay, l.weakDelay) {
			losses++
		}
	}
	if l.weak {
		l.weak = best >= l.weakDelay*2/3 || losses >= lossLimit/2
	} else {
		l.weak = best >= l.weakDelay && len(l.samples) >= weakSamples || losses >= lossLimit
	}
}

func (l *link) quality(now clock.Instant) quality {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case now.Sub(l.heard) >= downAfter:
		return down
	case l.weak && l.weakDelay > 0:
		return weak
	}
	return strong
}
