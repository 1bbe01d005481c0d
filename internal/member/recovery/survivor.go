package recovery

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/voters"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
)

// methodSurvive is a survivor's part of a recovery : survivorRequest -> survey.
const methodSurvive = "node.survive"

// survivorRequest asks for a survey, after the steps that are set. With Force, it covers only that group.
type survivorRequest struct {
	Lost   []ids.Node    `cbor:"1,keyasint,omitempty"` // refuse these nodes from now on
	Forget []ids.Group   `cbor:"2,keyasint,omitempty"` // drop what is cached of these groups, whose latest entries may be lost
	Group  ids.Group     `cbor:"3,keyasint,omitempty"`
	Force  *voters.Force `cbor:"4,keyasint,omitempty"` // of Group

	From   ids.Group `cbor:"6,keyasint,omitempty"` // describe the replicas from this one on
	Cursor uint64    `cbor:"7,keyasint,omitempty"` // the coordinator's catalog has the volumes up to this revision
	Claims bool      `cbor:"8,keyasint,omitempty"` // report survey.Claimant and survey.Unclaimed
}

// surveyPage is how many replicas one survey describes, so that it fits into a message.
const surveyPage = 4096

// survey is what a survivor has.
type survey struct {
	Replicas    map[ids.Group]voters.Replica `cbor:"1,keyasint"`
	Members     *catalog.Snapshot            `cbor:"2,keyasint,omitempty"` // nil on a witness
	Lost        []ids.Node                   `cbor:"3,keyasint,omitempty"` // that it refuses
	Signs       bool                         `cbor:"4,keyasint,omitempty"` // it has the key of the certificate authority
	Certificate int64                        `cbor:"5,keyasint"`           // when its own expires, Unix seconds
	Next        ids.Group                    `cbor:"6,keyasint,omitempty"` // the first replica that did not fit
	Claimant    ids.Volume                   `cbor:"7,keyasint,omitempty"` // the highest volume for which it keeps blocks
	Unclaimed   bool                         `cbor:"8,keyasint,omitempty"` // it has lost its claims, so Claimant may be too low
	Opening     bool                         `cbor:"9,keyasint,omitempty"` // Replicas lacks some that it has stored
}

func (rc *Recoverer) serveSurvive(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var q survivorRequest
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	if err := rc.fence(q.Lost); err != nil {
		return nil, nil, err
	}
	if len(q.Lost) > 0 { // the administrator has chosen the survivors' history
		known := rc.cfg.Catalog.Known()
		gone := func(n ids.Node) bool { return slices.Contains(q.Lost, n) || known[n].State == state.Removed }
		if err := rc.cfg.Replicas.Host().ClearContradictions(gone); err != nil {
			return nil, nil, err
		}
	}
	for _, g := range q.Forget {
		if err := rc.forgetGroup(g); err != nil {
			return nil, nil, err
		}
	}
	s := survey{Replicas: map[ids.Group]voters.Replica{}, Lost: rc.cfg.File.Info().Lost, Certificate: rc.cfg.Holder.NotAfter().Unix()}
	s.Opening = q.From == 0 && q.Force == nil && rc.cfg.Replicas.Opening() // first: it vouches for the list
	for _, g := range rc.cfg.Replicas.All() {
		if g.ID() < q.From || q.Force != nil && g.ID() != q.Group {
			continue
		}
		if len(s.Replicas) == surveyPage {
			s.Next = g.ID()
			break
		}
		var err error
		if q.Force != nil {
			err = g.Force(ctx, *q.Force, q.Lost)
		}
		if err == nil {
			s.Replicas[g.ID()], err = g.Replica(ctx)
		}
		if errs.Has(err, errs.NotFound) { // the volume was just deleted
			delete(s.Replicas, g.ID())
		} else if err != nil {
			return nil, nil, err
		}
	}
	if rc.cfg.Role == state.RoleStore && q.From == 0 && q.Force == nil {
		l, err := rc.cfg.Catalog.ReadAfter(q.Cursor)
		if err != nil {
			return nil, nil, err
		}
		s.Members, s.Signs = &l, rc.cfg.Authority.Signs()
	}
	if rc.cfg.Role == state.RoleStore && q.Claims {
		complete, err := rc.cfg.Claims().Complete() // first: it vouches for the claims that are read next
		if err == nil {
			s.Claimant, err = rc.lastClaimant()
		}
		if s.Unclaimed = !complete; err != nil {
			return nil, nil, err
		}
	}
	return s, nil, nil
}

// fence makes this node refuse the lost nodes permanently. The cluster state cannot do that: it
// says so only after the groups were changed, and a lost node must not reach them in between.
func (rc *Recoverer) fence(lost []ids.Node) error {
	if slices.Contains(lost, rc.cfg.Self) {
		return errs.E(errs.Invalid, "", "", "%v is not lost", rc.cfg.Self)
	}
	if !slices.ContainsFunc(lost, func(p ids.Node) bool { return !rc.cfg.File.Fenced(p) }) {
		return nil
	}
	rc.cfg.Log.Warn("lost nodes are refused from now on", "nodes", lost)
	defer rc.steps.Range(func(cancel, _ any) bool { (*cancel.(*context.CancelFunc))(); return true })
	return rc.cfg.File.Update(func(d *datadir.Info) {
		d.Lost = slices.Compact(slices.Sorted(slices.Values(slices.Concat(d.Lost, lost))))
	})
}

// forgetGroup drops what this node has learned of a group from its leaders: they may have been
// ahead of every surviving replica.
func (rc *Recoverer) forgetGroup(g ids.Group) error {
	rc.cfg.Forget(g)
	if _, is := g.Volume(); is {
		return nil
	}
	rc.cfg.Catalog.ResetRevision()
	if rc.cfg.File.Info().Revision == 0 {
		return nil
	}
	return rc.cfg.File.Update(func(d *datadir.Info) { d.Revision = 0 })
}
