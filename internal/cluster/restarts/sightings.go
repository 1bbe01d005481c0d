package restarts

import "github.com/unum-os/unum/internal/base/clock"

// sightings holds, for each node's name, when this node first saw its latest announcement.
type sightings map[string]sighting

type sighting struct {
	revision uint64
	at       clock.Instant
}

// binds reports whether an announcement must still be respected.
func (s sightings) binds(name string, revision uint64, now clock.Instant) bool {
	if revision != s[name].revision {
		s[name] = sighting{revision, now}
	}
	return now.Sub(s[name].at) < Wait
}
