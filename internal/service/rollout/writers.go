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
