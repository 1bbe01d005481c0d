package stateclient

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

// MethodRead reads the cluster state for a node without a replica: Query, with a proof as the data -> Reply.
const MethodRead = "record.read"

// Query selects one part of the cluster state.
type Query struct {
	Who   principal.Principal `cbor:"1,keyasint"`
	Stale bool                `cbor:"2,keyasint,omitempty"` // as this node knows it now
	Get   string              `cbor:"3,keyasint,omitempty"`
	List  *ListQuery          `cbor:"4,keyasint,omitempty"`
	Users bool                `cbor:"5,keyasint,omitempty"`
	Audit *PageQuery          `cbor:"6,keyasint,omitempty"`
	// Changes are waited for until the deadline, and for MaxWait.
	Changes *PageQuery `cbor:"7,keyasint,omitempty"`
	Tokens  bool       `cbor:"8,keyasint,omitempty"`
}

// ListQuery selects a page of keys.
type ListQuery struct {
	Prefix string `cbor:"1,keyasint"`
	After  string `cbor:"2,keyasint,omitempty"`
	Limit  int    `cbor:"3,keyasint,omitempty"`
}

// PageQuery selects a page of audit entries or changes.
type PageQuery struct {
	After  uint64 `cbor:"1,keyasint,omitempty"`
	Limit  int    `cbor:"2,keyasint,omitempty"`
	Newest bool   `cbor:"3,keyasint,omitempty"` // beyond the limit the older ones are left out, not the newer
}

// Key is a state.Key with its name.
type Key struct {
	Name string    `cbor:"1,keyasint"`
	Key  state.Key `cbor:"2,keyasint"`
}

// Reply is the answer to a Query.
type Reply struct {
	Revision uint64        `cbor:"1,keyasint"`
	Keys     []Key         `cbor:"2,keyasint,omitempty"`
	More     bool          `cbor:"3,keyasint,omitempty"`
	Users    []state.User  `cbor:"4,keyasint,omitempty"`
	Audit    []state.Audit `cbor:"5,keyasint,omitempty"`
	Events   []state.Event `cbor:"6,keyasint,omitempty"`
	Tokens   []state.Token `cbor:"7,keyasint,omitempty"`
}

const (
	// MaxListed bounds the keys of one answer; View bounds their bytes besides.
	MaxListed = 1000
	// MaxEvents bounds the events of one answer.
	MaxEvents = 1000
	// listedBytes is how many bytes of keys and values one answer has, at which it
	// ends.
	listedBytes = 2 << 20
	// MaxWait is how long changes are waited for before an answer says that there
	// are none: it shows both ends that the other lives.
	MaxWait = 5 * time.Second
)

// Read answers a query from the local replica, or passes it to a storage node.
func (cl *Client) Read(ctx context.Context, q Query, proof principal.Proof) (*Reply, error) {
	if cl.gate != nil {
		return cl.readAudited(ctx, &q, cl.ep.Self())
	}
	err := error(errs.E(errs.Unavailable, "read the cluster state", "", "no server node is known"))
	for _, p := range cl.others() {
		r := &Reply{}
		if _, err = cl.ep.Call(ctx, p, MethodRead, q, proof, r); err == nil {
			return r, nil
		}
		if !errs.Unanswered(err) || ctx.Err() != nil {
			return nil, err
		}
	}
	return nil, err
}

// readAudited is readLocal for a caller on node from, with refusals written to the audit log. A local caller
// does not wait for that write.
func (cl *Client) readAudited(ctx context.Context, q *Query, from ids.Node) (*Reply, error) {
	r, err := cl.readLocal(ctx, q)
	if errs.Has(err, errs.Permission) || errs.Has(err, errs.Unauthorized) {
		if from == cl.ep.Self() {
			go cl.gate.Refuse(context.WithoutCancel(ctx), q.Who, "read", from, err)
			return nil, err
		}
		err = cl.gate.Refuse(ctx, q.Who, "read", from, err)
	}
	return r, err
}

// readLocal answers from the local replica. The caller is already authenticated; the cluster state decides what
// it may read.
func (cl *Client) readLocal(ctx context.Context, q *Query) (_ *Reply, err error) {
	if !q.Stale && q.Changes == nil {
		if err := cl.Sync(ctx); err != nil {
			return nil, NoResponse(err)
		}
	}
	now, err := cl.group.View() // what is answered was true at one moment
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, now.Close()) }()
	v := state.NewView(now, now.Space)
	rights, err := v.Rights(q.Who)
	if err != nil {
		return nil, err
	}
	if q.Changes != nil {
		return cl.changes(ctx, q)
	}
	r := &Reply{}
	if r.Revision, err = v.Revision(); err != nil {
		return nil, err
	}
	may := func(what string, ok bool) error {
		if ok {
			return nil
		}
		return errs.E(errs.Permission, "read", what, "%v does not have permission", q.Who)
	}
	switch {
	case q.Get != "":
		if err := may(state.Cut(q.Get, state.MaxText), rights.MayRead(q.Get)); err != nil {
			return nil, err
		}
		k, err := v.Get(q.Get)
		if err != nil {
			return nil, err
		}
		r.Keys = []Key{{q.Get, k}}
	case q.List != nil:
		if err := may(state.Cut(q.List.Prefix, state.MaxText), rights.MayRead(q.List.Prefix)); err != nil {
			return nil, err
		}
		limit := q.List.Limit
		if limit <= 0 || limit > MaxListed {
			limit = MaxListed
		}
		ks, more, err := v.List(q.List.Prefix, q.List.After, limit)
		if err != nil {
			return nil, err
		}
		size := 0
		for _, k := range ks { // what one message carries
			if size += len(k.Key) + len(k.Value) + 64; size > listedBytes && len(r.Keys) > 0 {
				more = true
				break
			}
			r.Keys = append(r.Keys, Key{k.Key, k})
		}
		r.More = more
	case q.Users:
		if err := may("the users", !q.Who.System || rights.MayList()); err != nil {
			return nil, err
		}
		if r.Users, err = v.Users(); err != nil {
			return nil, err
		}
		r.Users = slices.DeleteFunc(r.Users, func(u state.User) bool { return !rights.MaySeeUser(&u) })
	case q.Tokens:
		if err := may("the tokens", rights.Admin()); err != nil {
			return nil, err
		}
		if r.Tokens, err = v.Tokens(); err != nil {
			return nil, err
		}
	case q.Audit != nil:
		if err := may("the audit", rights.Admin()); err != nil {
			return nil, err
		}
		limit := q.Audit.Limit
		if limit <= 0 || limit > MaxEvents {
			limit = MaxEvents
		}
		page := v.Audit
		if q.Audit.Newest {
			page = v.NewestAudit
		}
		if r.Audit, err = page(q.Audit.After, limit); err != nil {
			return nil, err
		}
	default:
		return nil, errs.E(errs.Invalid, "read the cluster state", "", "the request is empty")
	}
	return r, nil
}

// changes waits until the state is past a revision, and returns the later changes that the caller may see.
// Revision 0 asks for the current revision.
func (cl *Client) changes(ctx context.Context, q *Query) (*Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, MaxWait)
	defer cancel()
	for {
		next := cl.Changed() // before looking
		v := cl.View()
		rights, err := v.Rights(q.Who) // they may end meanwhile
		if err != nil {
			return nil, err
		}
		now, err := v.Revision()
		if err != nil {
			return nil, err
		}
		if q.Changes.After == 0 {
			return &Reply{Revision: now}, nil
		}
		if now > q.Changes.After {
			events, err := v.Changes(q.Changes.After, MaxEvents)
			if err != nil {
				return nil, err
			}
			r := &Reply{Revision: now}
			for _, e := range events {
				r.Revision = e.Revision
				if rights.MaySee(e) {
					r.Events = append(r.Events, e)
				}
			}
			return r, nil
		}
		select {
		case <-next:
		case <-ctx.Done():
			return &Reply{Revision: max(now, q.Changes.After)}, nil
		}
	}
}
