package rollout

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

// noteWriter records the image of any replica whose program may have run.
func (s step) noteWriter() {
	for i := range s.Replicas {
		r := &s.Replicas[i]
		o := s.in.Replicas[r.Job]
		ran := o.Exited || o.Restarts > 0 || o.Condition != Waiting && o.Condition < Ended
		if v := s.VersionOf(r); ran && v != nil && v.Writer != "" {
			s.LastWriter = v.Writer
		}
	}
}

// converted reports whether another image has had the previous version's files, and may have changed their format.
func (s step) converted() bool {
	return s.Previous != nil && s.Previous.Writer != "" && s.LastWriter != "" && s.LastWriter != s.Previous.Writer
}
