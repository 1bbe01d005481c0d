package proc

import "github.com/unum-os/unum/internal/ids"

// reportUnrecorded tells the cluster state of detached jobs that ended under an earlier daemon and
// are not among those it lists. A node without a majority still runs jobs, as the last one does
// during an upgrade, and the reports that were waiting in its memory ended with the daemon.
func (m *Manager) reportUnrecorded(listed []JobRecord, began int64) {
	m.mu.Lock()
	var ended []JobRecord
	for _, id := range m.last[1] {
		// The start of a job that restarts is committed, so the cluster state has heard of it.
		if r := m.ended[id]; m.jobs[id] == nil && r.Node == m.cfg.Self && r.State.Finished() && !r.Restart && r.Start < began {
			ended = append(ended, r)
		}
	}
	m.mu.Unlock()
	for _, r := range unrecorded(ended, listed) {
		m.cfg.Registry.Put(r)
	}
}

// unrecorded returns the ended jobs that are not listed, except those that the cluster state may
// have dropped for their age. A job that a user has forgotten is gone from its node too.
func unrecorded(ended, listed []JobRecord) (missing []JobRecord) {
	has := map[ids.Job]bool{}
	finished, oldest := 0, int64(0)
	for _, r := range listed {
		if has[r.Job] = true; r.State.Finished() {
			if finished++; finished == 1 || r.End < oldest {
				oldest = r.End
			}
		}
	}
	full := finished >= keepEnded/2 // it keeps as many as a node does, and some may be forgotten since
	for _, r := range ended {
		if !has[r.Job] && (!full || r.End > oldest) {
			missing = append(missing, r)
		}
	}
	return missing
}
