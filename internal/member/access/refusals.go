package access

import (
	"cmp"
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

const (
	// oftenRefused is how many refusals in a row make a source a health condition. One is forgiven in refusalFades.
	oftenRefused, refusalFades = 20, time.Minute
	// refusalsShown is how long that condition outlasts the last refusal.
	refusalsShown = 10 * time.Minute
	// maxSources bounds the sources that are counted, and maxSourcesShown those in conditions.
	maxSources, maxSourcesShown = 1024, 8
)

// refusalCounts finds the sources of repeated refusals.
type refusalCounts struct {
	mu sync.Mutex
	by map[string]*refusalCount
}

type refusalCount struct {
	bucket
	exceeded time.Time
}

func (r *refusalCounts) add(source string, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.by == nil {
		r.by = map[string]*refusalCount{}
	}
	if r.by[source] == nil && len(r.by) >= maxSources {
		source = "many addresses"
	}
	c := cmp.Or(r.by[source], &refusalCount{})
	r.by[source] = c
	c.fill(now, oftenRefused, 1/refusalFades.Seconds())
	if c.left = max(0, c.left-1); c.left < 1 {
		c.exceeded = now
	}
}

func (r *refusalCounts) often(now time.Time) (sources []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for source, c := range r.by {
		if now.Sub(c.exceeded) < refusalsShown {
			sources = append(sources, source)
		} else if now.Sub(c.filled) > oftenRefused*refusalFades {
			delete(r.by, source)
		}
	}
	slices.Sort(sources)
	return sources[:min(len(sources), maxSourcesShown)]
}

// OftenRefused lists the machines and sites whose attempts to authenticate keep failing.
func (gt *Gate) OftenRefused() []string { return gt.refused.often(time.Now()) }

// Host returns the source for a remote address.
func Host(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return host
}

// RefuseOutsider is Refuse for a source that is no member: an address or a site.
func (gt *Gate) RefuseOutsider(ctx context.Context, source, what string, why error) error {
	gt.refused.add(source, time.Now())
	return gt.Refuse(ctx, principal.Of(gt.cfg.Self), state.Cut(what+" from "+source, state.MaxText), nonMembers, why)
}

// RefuseLogin is Refuse for a failed login on a client node.
func (gt *Gate) RefuseLogin(ctx context.Context, from ids.Node, why error) error {
	gt.refused.add(from.String(), time.Now())
	return gt.Refuse(ctx, principal.Of(from), "log in", from, why)
}
