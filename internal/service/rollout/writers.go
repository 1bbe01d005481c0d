package rollout

import (
	"cmp"
	"slices"

	"github.com/unum-os/unum/internal/service/servicestate"
)

// stopOtherWriters retires the replicas that write to mounts with another image than the current version does, and
// reports whether any is not fenced yet. A program's versions rarely agree on the format of their files.
func (s step) stopOtherWriters() (found bool) {
	for i := range s.Replicas {
		r := &s.Replicas[i]
		if v := s.VersionOf(r); v != nil && v.Writer != "" && s.Current.Writer != "" && v.Writer != s.Current.Writer {
			r.Retiring, found = true, true
		}
	}
	return found
}

// dataImage identifies a version's image if that may change the format of data, in a mount or in another service.
func dataImage(v *servicestate.Version) string {
	if v == nil {
		return ""
	}
	return cmp.Or(v.Writer, v.AppImage)
}

// noteWriter records the latest image whose program may have run, or for which a one-shot service has prepared the data.
func (s step) noteWriter() {
	for i := range s.Replicas {
		r := &s.Replicas[i]
		o := s.in.Replicas[r.Job]
		ran := o.Exited || o.Restarts > 0 || o.Condition != Waiting && o.Condition < Ended
		if superseded := r.Ready && r.Version != s.Current.Number; ran && !superseded {
			s.LastWriter = cmp.Or(dataImage(s.VersionOf(r)), s.LastWriter)
		}
	}
	oneShot := func(d servicestate.Dependency) bool { return d.Condition == servicestate.Completed }
	if s.Current.Run.Released && slices.ContainsFunc(s.Current.DependsOn, oneShot) {
		s.LastWriter = cmp.Or(s.Current.AppImage, s.LastWriter)
	}
}

// converted reports whether another image has had the previous version's data, and may have changed its format.
func (s step) converted() bool {
	previous := dataImage(s.Previous)
	return previous != "" && s.LastWriter != "" && s.LastWriter != previous
}
