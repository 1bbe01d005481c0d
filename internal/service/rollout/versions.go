package rollout

import (
	"slices"

	"github.com/unum-os/unum/internal/service/servicestate"
)

// Update numbers v and makes it the current version. If that interrupts another rollout, the version that last
// worked remains the target of a rollback.
func Update(s *servicestate.Service, v servicestate.Version) {
	switch was := s.Current; {
	case was.Number == 0:
	case s.Previous == nil:
		s.Previous = &was
	case was.Proven:
		s.Earlier, s.Previous = s.Previous, &was
	case s.Previous.Failed:
		s.Older, s.Previous = append(s.Older, *s.Previous), &was
	default:
		s.Older = append(s.Older, was)
	}
	s.Latest++
	v.Number, v.LayersOf = s.Latest, 0
	s.Current, s.Crashes, s.Blocked = v, 0, ""
	prune(s)
}

// Restart is Update for a version with the settings of the current one. It does not use up the rollback.
func Restart(s *servicestate.Service, v servicestate.Version) {
	v.Repeats = s.Current.Proven || s.Current.Repeats || s.Previous == nil
	Update(s, v)
}

// Rollback returns to the previous version, and reports whether there is one. After a completed rollout, this
// is an update like any other, which can fail and be rolled back in turn.
func Rollback(s *servicestate.Service) bool {
	if s.Previous == nil {
		return false
	}
	was := s.Current
	s.Current, s.Crashes, s.Blocked = *s.Previous, 0, ""
	s.Current.Run = servicestate.Run{Released: s.Current.Run.Released}
	if s.Current.Failed = false; was.Proven {
		s.Previous, s.Current.Proven = &was, false
	} else {
		s.Previous, s.Earlier, s.Older = s.Earlier, nil, append(s.Older, was)
	}
	prune(s)
	return true
}

// prune drops what nobody needs of older versions.
func prune(s *servicestate.Service) {
	if s.Current.Repeats && s.Current.Proven {
		if s.Current.Repeats = false; s.Previous != nil {
			s.Previous, s.Earlier, s.Older = s.Earlier, nil, append(s.Older, *s.Previous)
		}
	}
	if s.Earlier != nil && s.Current.Proven {
		s.Earlier, s.Older = nil, append(s.Older, *s.Earlier)
	}
	s.Older = slices.DeleteFunc(s.Older, func(v servicestate.Version) bool { return !s.Runs(v.Number) })
	for i := range s.Older {
		s.Older[i].Launch, s.Older[i].Spec = nil, servicestate.Spec{}
	}
}
