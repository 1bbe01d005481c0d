package policy

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// drawnHalfLife is how fast the reads that drew a job to its node are forgotten. There the job reads the disk
// directly, so nothing shows whether it still does.
const drawnHalfLife = 1800 * time.Second

// Read is the measured rate at which a running job reads one node's own disk.
type Read struct {
	Node  ids.Node `cbor:"1,keyasint" json:"node"`
	Bytes uint64   `cbor:"2,keyasint" json:"bytes_second"`
	Wait  float64  `cbor:"3,keyasint" json:"wait"` // the part of its time that the job waits for them
}

// remoteWait returns the part of its time that the job would wait for other nodes' disks if it ran on n.
func (d *Demand) remoteWait(n ids.Node) (part float64) {
	for _, r := range d.Reads {
		if r.Node != n {
			part += amount(r.Wait)
		}
	}
	return min(part, 1)
}

// reads returns what a job is priced for. Requests overlap each other and, with read-ahead, the job's computing, so
// their times are scaled down to the time in which the job did not compute.
func (j *Running) reads() []Read {
	reads, sum := slices.Clone(j.Reads), 0.0
	for _, r := range reads {
		sum += r.Wait
	}
	if idle := 1 - min(amount(j.Use), 1); sum > idle {
		for i := range reads {
			reads[i].Wait *= idle / sum
		}
	}
	if d := j.Drawn; d.Node != 0 {
		d.Wait *= math.Exp2(-float64(j.Here) / float64(drawnHalfLife))
		if i := slices.IndexFunc(reads, func(r Read) bool { return r.Node == d.Node }); i < 0 {
			reads = append(reads, d)
		} else {
			reads[i].Wait = max(reads[i].Wait, d.Wait)
		}
	}
	return reads
}

// idealized returns the loads as the simulator has them. Jobs are counted whole: what an old job takes from the young
// weighs thousands of times its own loss, so it would flee from the hum of an idle machine. The work of serving the
// job of d is left out, or it would keep that job away from its data and its partners. Unum's speeds are relative to
// the fastest CPU, so that a gain weighs the same against Tie and the cost of a move on any hardware.
func idealized(in *Inputs, loads []Load, d *Demand) []Load {
	loads = slices.Clone(loads)
	best := 0.0
	for i := range loads {
		best = max(best, cmp.Or(amount(loads[i].Speed), 1)*min(amount(loads[i].CPUs), 1))
	}
	for i := range loads {
		l := &loads[i]
		jobs := l.Jobs() - l.PendingJobs
		if l.Node != in.At && (slices.ContainsFunc(d.Reads, func(r Read) bool { return r.Node == l.Node }) ||
			slices.ContainsFunc(d.Talk, func(e Exchange) bool { return e.Node == l.Node && e.Wait >= idleCPUs })) {
			busy := 0.0
			for _, n := range l.Ages {
				busy += float64(n)
			}
			jobs = max(jobs-1, min(jobs, busy))
		}
		if in.Policy.Known() == Unum && l.CPUs >= leastCPUs { // a part of a CPU is a slower CPU
			l.Speed, l.CPUs = cmp.Or(amount(l.Speed), 1)*min(l.CPUs, 1)/best, max(l.CPUs, 1)
		}
		l.Runnable, l.Used = math.Round(jobs), 0
	}
	return loads
}
