package policy

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// leastRoundTrip is what a request and its reply take at least between two nodes. Jobs on one node are priced for it.
const leastRoundTrip = time.Second / 5000

// Exchange is the rate at which a job communicates with the jobs of one node.
type Exchange struct {
	Node  ids.Node `cbor:"1,keyasint" json:"node"`
	Bytes uint64   `cbor:"2,keyasint" json:"bytes"`                                 // in a second
	Wait  float64  `cbor:"3,keyasint,omitempty" json:"wait,omitempty"`              // the part of its time that it waits if it runs elsewhere
	Files bool     `cbor:"4,keyasint,omitempty" json:"files,omitempty"`             // it waits for leases on files that both use
	Link  uint64   `cbor:"5,keyasint,omitempty" json:"link_bytes_second,omitempty"` // of that node; 0: unknown
}

// Traffic returns the Exchange of a connection that carried so many bytes and round trips in the elapsed time.
func Traffic(node ids.Node, bytes, trips uint64, roundTrip, elapsed time.Duration) Exchange {
	return Exchange{Node: node, Bytes: uint64(float64(bytes) / elapsed.Seconds()), Wait: float64(trips) * float64(max(roundTrip, leastRoundTrip)) / float64(elapsed)}
}

// Faded returns what remains of e after a job has spent so long beside its partner.
func (e Exchange) Faded(since time.Duration) Exchange {
	part := math.Exp2(-float64(since) / float64(drawnHalfLife))
	e.Bytes, e.Wait = uint64(part*float64(e.Bytes)), part*e.Wait
	return e
}

// Waiting returns the part of its time that a job waits for other nodes: for their disks and for their jobs.
func (j *Running) Waiting() (part float64) {
	for _, r := range j.Reads {
		part += amount(r.Wait)
	}
	for _, e := range j.Talk {
		part += amount(e.Wait)
	}
	return min(part, 1)
}

// talk returns what a job is priced for. As with reads, its waits fit into the time in which it did not compute.
func (j *Running) talk(loads []Load) []Exchange {
	sum := 0.0
	for _, e := range j.Talk {
		sum += amount(e.Wait)
	}
	talk := slices.Clone(j.Talk)
	if idle := 1 - min(amount(j.Use), 1); sum > idle {
		for i := range talk {
			talk[i].Wait = amount(talk[i].Wait) * idle / sum
		}
	}
	if j.Joined.Node != 0 {
		talk = append(talk, j.Joined)
	}
	for i, e := range talk {
		if k := slices.IndexFunc(loads, func(l Load) bool { return l.Node == e.Node }); k >= 0 {
			talk[i].Link = loads[k].NetMax
		}
	}
	return talk
}

// talking returns the part of its time that the job would spend on communication with other nodes if it ran on l's.
func (d *Demand) talking(l *Load) (part float64) {
	for _, e := range d.Talk {
		if e.Node == l.Node {
			continue
		}
		link := min(cmp.Or(l.NetMax, e.Link), cmp.Or(e.Link, l.NetMax)) // the slower end that is known
		if part += amount(e.Wait); link > 0 {
			part += float64(e.Bytes) / float64(link)
		}
	}
	return min(part, 1)
}
