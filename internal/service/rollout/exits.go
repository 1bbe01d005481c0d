package rollout

import "github.com/unum-os/unum/internal/service/servicestate"

// finishes reports whether the restart policy leaves a replica that has ended without a successor.
func (s step) finishes(r *servicestate.Replica, o Observation) bool {
	switch policy := s.Current.Restart; {
	case !o.Exited, r.Version != s.Current.Number, policy.When == servicestate.Always:
		return false
	case policy.When == servicestate.OnFailure:
		return o.Clean || policy.Attempts > 0 && s.Crashes >= policy.Attempts
	}
	return true
}

// finish retires a replica that gets no successor.
func (s step) finish(r *servicestate.Replica, o Observation) {
	run := &s.Current.Run
	run.Finished++
	run.Failed, run.Job, r.Retiring = run.Failed || !o.Clean, r.Job, true
	if !o.Clean {
		restarts := s.Restarts
		s.fail(r, o.Why)
		s.Restarts = restarts
	}
}

// toleratesExit reports whether an update goes on although a replica has failed. The services of an application change
// together, and often exit until the others have started, so an early rollback would leave a mix of old and new settings.
func (s step) toleratesExit(r *servicestate.Replica) bool {
	return s.Current.App.Name != "" && s.in.Replicas[r.Job].Exited && s.Current.Run.Finished == 0 && s.Crashes <= ToleratedCrashes
}

// wasRunning reports whether a version was meant to be running when another replaced it. Only then may a failure
// bring it back: nobody has asked to repeat an old migration.
func wasRunning(v *servicestate.Version) bool {
	return v.Restart.When == servicestate.Always || v.Run.Released && v.Run.Finished == 0
}

// abandon precedes the failure of an application's replica that has stayed unhealthy. Its dependents have waited long
// enough.
func (s step) abandon(r *servicestate.Replica) {
	if s.Current.App.Name != "" && s.onTrial(r.Version) {
		s.Crashes = max(s.Crashes, ToleratedCrashes)
	}
}
