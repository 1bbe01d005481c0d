package health

// DiskProblem describes a data disk that has failed, is loading, or else is retiring.
type DiskProblem struct {
	Path    string
	Failed  bool
	Detail  string
	Loading bool
}

func low(free, size uint64) bool { return size > 0 && free < min(SpaceLeft, max(size/20, LeastLeft)) }

// disks reports on the data disks of a live member.
func (d *decision) disks(m Member) {
	switch {
	case m.Witness:
	case low(m.PrimaryFree, m.PrimaryDisk):
		d.say(DiskLow, m.ID.String(), "", "%s has %d MiB free on the disk of its data directory, out of %d MiB", m.name(), m.PrimaryFree>>20, m.PrimaryDisk>>20)
	case low(m.Free, m.Disk):
		where := "disk"
		if m.PrimaryDisk > 0 {
			where = "disks"
		}
		d.say(DiskLow, m.ID.String(), "", "%s has %d MiB free on its data %s, out of %d MiB", m.name(), m.Free>>20, where, m.Disk>>20)
	}
	for _, p := range m.DiskProblems {
		subject := m.ID.String() + ":" + p.Path
		switch {
		case p.Failed:
			d.say(DiskFailed, subject, "", "disk %s of %s has failed: %s", p.Path, m.name(), p.Detail)
		case p.Loading:
			d.say(DiskLoading, subject, "", "the blocks in %s of %s cannot be read yet: %s", p.Path, m.name(), p.Detail)
		default:
			d.say(DiskRetiring, subject, "", "%s is set to retire disk %s: %s", m.name(), p.Path, p.Detail)
		}
	}
}
