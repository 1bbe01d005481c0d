package proto

import (
	"context"
	"fmt"
	"net"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// RPC is the node's endpoint (package rpc).
type RPC interface {
	Handle(method string, h func(ctx context.Context, from ids.Node, req []byte, data []byte) (resp any, respData []byte, err error))
	Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) (respData []byte, err error)
	HandleStream(service string, h func(ctx context.Context, from ids.Node, c net.Conn))
	Dial(ctx context.Context, to ids.Node, service string) (net.Conn, error)
}

// Registry is the job table of the cluster state.
type Registry interface {
	// NewID gives a number no job ever had. It is local and fast: it comes from
	// a range granted beforehand.
	NewID(ctx context.Context) (ids.Job, error)
	// Put tells the record, later: it never blocks, what it was told waits in
	// memory until the record has it (see Outbox), and is gone with a daemon that
	// is killed before. The record keeps what Supersedes the rest.
	Put(jobstate.Job)
	// Commit tells the record now, and returns when it has it. Class Stale: it knows
	// better.
	Commit(context.Context, jobstate.Job) error
	// Forget has it forget a job that has ended. Class NotFound: it has.
	Forget(context.Context, ids.Job) error
	// Get and List say of a job with Restart only what the record has.
	Get(ctx context.Context, id ids.Job) (jobstate.Job, error) // class NotFound
	List(ctx context.Context) ([]jobstate.Job, error)
	// GetWithOffer is Get with the standing offer, which Get and List leave out.
	GetWithOffer(ctx context.Context, id ids.Job) (jobstate.Job, error)
}

// People translates the numbers of users and groups (idmapfs.Ledger).
type People interface {
	// Map returns this node's translation, Of another's. Neither waits.
	Map() idmap.Map
	Of(ids.Node) idmap.Map
	// Sure is Map, once it is certain who is meant by the local numbers that local gives. Class
	// Unavailable: it has not become so.
	Sure(ctx context.Context, local func(idmap.Map) idmap.IDs) (idmap.Map, error)
}

// sameIDs is People where all numbers mean the same everywhere.
type sameIDs struct{}

func (sameIDs) Map() idmap.Map { return idmap.Map{} }

func (sameIDs) Of(ids.Node) idmap.Map { return idmap.Map{} }

func (sameIDs) Sure(context.Context, func(idmap.Map) idmap.IDs) (idmap.Map, error) {
	return idmap.Map{}, nil
}

// OrSameIDs returns p, or if that is nil, a People for which IDs mean the same on all nodes.
func OrSameIDs(p People) People {
	if p == nil {
		return sameIDs{}
	}
	return p
}

// ID is a user or group ID.
type ID struct {
	Kind   idmap.Kind `cbor:"1,keyasint,omitempty"`
	Number uint32     `cbor:"2,keyasint"`
}

// IDsOf lists the user, the primary group and the supplementary groups.
func IDsOf(x idmap.IDs) []ID {
	out := []ID{{idmap.User, x.UID}, {idmap.Group, x.GID}}
	for _, g := range x.Groups {
		out = append(out, ID{idmap.Group, g})
	}
	return out
}

// Describe names the user or group that has a cluster ID.
func Describe(m idmap.Map, tree ID) string {
	if name := m.Name(tree.Kind, tree.Number); name != "" {
		return fmt.Sprintf("%v %s", tree.Kind, name)
	}
	return fmt.Sprintf("%v %d", tree.Kind, tree.Number)
}
