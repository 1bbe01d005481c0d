package rollout

import "github.com/unum-os/unum/internal/service/servicestate"

// Resume makes a service that is stopped, or whose replicas have finished, run its current version again. It reports
// whether there was anything to start. A service without replicas waits for its dependencies.
func Resume(s *servicestate.Service) bool {
	if s.Wanted > 0 && s.Current.Run.Finished == 0 {
		return false
	}
	serving := s.Needed() > 0
	if s.Wanted == 0 {
		if s.Wanted = 1; s.Resume != nil {
			s.Wanted = *s.Resume
		}
	}
	s.Current.Run, s.Crashes = servicestate.Run{Released: serving && s.Current.Run.Released}, 0
	return s.Wanted > 0
}

// ReplaceAll gives each replica a successor of the current version. The successors wait for their dependencies as
// after a drain, and so for a bounded time.
func ReplaceAll(s *servicestate.Service) {
	for i := range s.Replicas {
		s.Replicas[i].Replace = true
	}
	s.Crashes = 0
}
