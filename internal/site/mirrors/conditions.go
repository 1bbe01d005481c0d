package mirrors

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/member/health"
)

// ReportHealth is a health.Check.
func (s *Service) ReportHealth(r health.Report) {
	s.findProblems().report(r)
}

// problems are those with linked sites. Only the leader knows them.
type problems struct {
	unreachable map[string]string // why, by site
	behind      map[string]string // a predicate such as "is 2m0s behind site b", by mirror
	diverged    map[string]string // the other site, by volume
	replaced    map[string]string // the kept snapshots, by mirror
	incomplete  map[string]string // see gaps.describe, by mirror
}

func (s *Service) findProblems() (p problems) {
	if !s.cfg.State.Group().IsLeader() {
		return p
	}
	_, p.unreachable = s.cfg.Sites.Known()
	s.mu.Lock()
	defer s.mu.Unlock()
	p.diverged, p.behind = s.diverged, map[string]string{}
	p.replaced, p.incomplete = map[string]string{}, map[string]string{}
	for _, u := range s.updaters {
		if len(u.status.Replaced) > 0 {
			p.replaced[u.volume.Name] = listNames(u.status.Replaced)
		}
		if u.status.Lacks != "" {
			p.incomplete[u.volume.Name] = u.status.Lacks
		}
		lag := s.cfg.Clock.Wall().Sub(time.Unix(0, u.status.Current))
		switch {
		case time.Since(u.began) < lagGrace && u.status.Problem == "": // the stored time is older than the last update
		case u.status.Current == 0:
			p.behind[u.volume.Name] = "has no complete copy yet"
		case lag > 2*u.settings.Every+lagGrace:
			p.behind[u.volume.Name] = fmt.Sprintf("is %v behind site %s", lag.Round(time.Second), u.settings.Site)
		}
	}
	return p
}

func (p problems) report(r health.Report) {
	for _, site := range slices.Sorted(maps.Keys(p.unreachable)) {
		r.Add(health.SiteUnreachable, site, "site %s is unreachable: %s", site, p.unreachable[site])
	}
	for _, v := range slices.Sorted(maps.Keys(p.behind)) {
		r.Add(health.MirrorBehind, "volume "+v, "mirror %s %s", v, p.behind[v])
	}
	for _, v := range slices.Sorted(maps.Keys(p.diverged)) {
		r.Add(health.MirrorDiverged, "volume "+v, "volume %s is writable both here and at site %s", v, p.diverged[v])
	}
	for _, v := range slices.Sorted(maps.Keys(p.replaced)) {
		r.Add(health.MirrorReplaced, "volume "+v, "the source of mirror %s has not continued from the mirror's state, whose only copy may be snapshot %s", v, p.replaced[v])
	}
	for _, v := range slices.Sorted(maps.Keys(p.incomplete)) {
		r.Add(health.MirrorIncomplete, "volume "+v, "mirror %s %s", v, p.incomplete[v])
	}
}
