package mirror

// A crash while connected drops the tentative changes. The volume has all that was synced, but it may have fewer of the
// others than this disk, or later ones, so they are neither shown nor sent. What remains of the kept paths must be the
// state of one instant: that of the last confirmed flush.

// flushPoint is a node's version at the beginning of a flush.
type flushPoint struct {
	at Tick
	version
}

// BeginFlush returns the Tick for Confirm, before the caller flushes the followed changes.
func (m *Mirror) BeginFlush() Tick {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range m.dirty {
		if last := len(n.flushing) - 1; n.Kept && (last < 0 || n.flushing[last].at < n.Touched) {
			m.seal(n)
			n.flushing = append(n.flushing, flushPoint{m.head.Tick, n.Cur})
		}
	}
	return m.head.Tick
}

// confirmVersion records how far a node that has changed again is durable in the volume.
func (n *node) confirmVersion(until Tick) {
	for ; len(n.flushing) > 0 && n.flushing[0].at <= until; n.flushing = n.flushing[1:] {
		n.Flushed = new(n.flushing[0].version)
	}
}

// recoverFromCrash repairs a Mirror that has just been loaded.
func recoverFromCrash(m *Mirror) {
	if !m.head.Disconnected {
		for _, n := range m.dirty {
			if n.Filled = 0; n.Flushed != nil {
				*n.Base = *n.Flushed
				n.Base.Attr.Ctime = unknownCtime // concurrent writes can carry each other's
			} else if n.Cur.Edit != n.Base.Edit && (!n.Kept || m.head.Format == firstFormat) { // its base may be older than a sync
				n.Base.Data = nil
			}
		}
		m.Undo.paused = true
		m.revert()
		m.Undo.paused = false
	}
	if m.head.Format = format; !m.Undo.empty() {
		m.Undo.rollBack()
	}
}
