package volumes

import (
	"fmt"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/sched/policy"
	"github.com/unum-os/unum/internal/store/disks"
)

// diskDetails is how many characters a node gossips about the causes of its disks' problems, to bound the message.
const diskDetails = 600

// AddExtraDisks adds the extra disks to a load sample of the data directory's disk.
func AddExtraDisks(l *policy.Load, set *disks.Set) {
	if e := set.Extra(); e.Count > 0 {
		l.Disks.PrimaryTotal, l.Disks.PrimaryFree = l.DiskTotal, l.DiskTotal-min(l.DiskUsed, l.DiskTotal)
		if set.ExtraOnly() {
			l.DiskTotal, l.DiskUsed = 0, 0
		}
		l.DiskTotal += e.Size
		l.DiskUsed += e.Size - min(e.Free, e.Size)
	}
	problems := set.Problems()
	problems = problems[:min(len(problems), disks.MaxExtra)]
	for _, p := range problems {
		detail := fmt.Sprintf("%.*s", diskDetails/len(problems), printable.String(p.Detail))
		l.Disks.Problems = append(l.Disks.Problems, policy.DiskProblem{Path: p.Path, Failed: p.Failed, Loading: p.Loading, Detail: detail})
	}
}
