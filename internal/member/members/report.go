package members

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/store/block"
)

// MethodClock asks a node for its time of day. It also serves as a ping.
const MethodClock = "node.clock"

// Includes reports whether a node is a voter or learner.
func (g *GroupStatus) Includes(p ids.Node) bool {
	return slices.Contains(g.Voters, p) || slices.Contains(g.Learners, p)
}

// MethodReport asks a node for its status: nothing -> Report.
const MethodReport = "node.self" // nothing -> Self

// CallLimit bounds a short request to another node.
const CallLimit = 2 * time.Second

// Survey collects the reports of all members with replicas, and returns them with each leader's view of its
// group. Class Unavailable means that some group's leader did not answer.
func (tr *Tracker) Survey(ctx context.Context) (map[ids.Group]GroupStatus, map[ids.Node]Report, error) {
	selves := map[ids.Node]Report{}
	leaders := map[ids.Group]GroupStatus{}
	ctx, cancel := context.WithTimeout(ctx, CallLimit)
	defer cancel()
	var failed error
	var mu sync.Mutex // over failed and selves
	var asked sync.WaitGroup
	for _, m := range tr.cfg.Catalog.Members() {
		if m.Role == state.RoleClient {
			continue
		}
		asked.Go(func() {
			var s Report
			_, err := tr.cfg.RPC.Call(ctx, m.ID, MethodReport, nil, nil, &s)
			mu.Lock()
			defer mu.Unlock()
			if failed = errors.Join(failed, err); err == nil {
				selves[m.ID] = s
			}
		})
	}
	asked.Wait()
	for _, s := range selves {
		for _, g := range s.Groups {
			if g.Role == multiraft.Leader.String() && g.Term >= leaders[g.Group].Term {
				leaders[g.Group] = g
			}
		}
	}
	for _, g := range tr.cfg.Replicas.All() {
		if _, ok := leaders[g.ID()]; !ok {
			return nil, nil, errors.Join(errs.E(errs.Unavailable, "query the status of the groups", "", "no leader of group %d answers", g.ID()), failed)
		}
	}
	return leaders, selves, nil
}

// GroupStatus is one node's view of a Raft group.
type GroupStatus struct {
	Group   ids.Group  `cbor:"1,keyasint" json:"group"`
	Role    string     `cbor:"2,keyasint" json:"role"`
	Leader  ids.Node   `cbor:"3,keyasint" json:"leader"`
	Term    uint64     `cbor:"4,keyasint" json:"term"`
	Applied uint64     `cbor:"5,keyasint" json:"applied"`
	Voters  []ids.Node `cbor:"6,keyasint" json:"voters"`

	Learners []ids.Node `cbor:"7,keyasint,omitempty" json:"learners,omitempty"`
	Joint    bool       `cbor:"8,keyasint,omitempty" json:"joint,omitempty"` // a change of the voters is under way
}

// Report is a node's status, as it reports it to other nodes.
type Report struct {
	Node     ids.Node      `cbor:"1,keyasint" json:"node"`
	Mounted  bool          `cbor:"2,keyasint" json:"mounted"`
	Session  bool          `cbor:"3,keyasint" json:"session"`
	Groups   []GroupStatus `cbor:"4,keyasint" json:"groups"`
	Missing  int           `cbor:"5,keyasint" json:"missing_blocks"`
	Free     int64         `cbor:"6,keyasint" json:"free_bytes"`
	Jobs     int           `cbor:"7,keyasint" json:"jobs"`
	UptimeNs int64         `cbor:"8,keyasint" json:"uptime_ns"`
	Whole    bool          `cbor:"9,keyasint,omitempty" json:"whole"` // it has every block that is due
	WallNs   int64         `cbor:"10,keyasint" json:"wall_ns"`        // its clock when it answered, since 1970
	Requests uint64        `cbor:"12,keyasint,omitempty" json:"tree_requests"`
	Read     uint64        `cbor:"13,keyasint,omitempty" json:"tree_read_bytes"`
	Written  uint64        `cbor:"14,keyasint,omitempty" json:"tree_written_bytes"`
	Signs    bool          `cbor:"11,keyasint,omitempty" json:"signs"` // it holds the authority's key, whole
	Build    string        `cbor:"15,keyasint,omitempty" json:"build"` // what program it runs

	Placement uint64 `cbor:"16,keyasint,omitempty" json:"-"` // placed.sum, by which Whole is meant
	Behind    bool   `cbor:"18,keyasint,omitempty" json:"-"` // it may lack pieces other than those just written

	// Newest is the highest cluster version that the node's binary supports, and Oldest the version that a binary must
	// support to open the node's data directory.
	Newest clusterversion.Version `cbor:"19,keyasint,omitempty" json:"-"`
	Oldest clusterversion.Version `cbor:"20,keyasint,omitempty" json:"-"`

	Restore *block.Restore `cbor:"17,keyasint,omitempty" json:"restore,omitempty"` // nil: it lacks no copies, and has not for long
}
