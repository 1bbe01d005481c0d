package health

import (
	"fmt"
	"slices"
)

// indexSpace is the free space in a replica's data directory below which a volume's leader pauses building its index.
const indexSpace = 48 << 20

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

// indexWaits names a replica whose full disk holds up the build of a volume's index, if there is one.
func (d *decision) indexWaits(g Group) string {
	for _, m := range d.in.Members {
		free := m.Free
		if m.PrimaryDisk > 0 {
			free = m.PrimaryFree
		}
		_, replica := g.Replicas[m.ID]
		if (replica || m.ID == d.in.Self || slices.Contains(g.Voters, m.ID)) && d.alive(m.ID) && !m.Witness && m.Disk > 0 && free < indexSpace {
			return fmt.Sprintf(", and waits for %d MiB of free space in the data directory of %s", indexSpace>>20, m.name())
		}
	}
	return ""
}
