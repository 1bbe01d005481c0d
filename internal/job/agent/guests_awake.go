package agent

import "slices"

// HasRunningGuests reports whether guest jobs would stop if the machine suspended. The owner's return freezes them
// anyway, so they do not count while the node is reclaimed.
func (m *Manager) HasRunningGuests() bool {
	return !m.reclaimed.Load() && slices.ContainsFunc(m.liveJobs(), (*job).guest)
}
