package sites

import (
	"cmp"
	"context"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/site/sitelink"
)

const (
	// methodOffer is called on a site: nothing -> Offer.
	methodOffer = "offer"
	// methodStatus is called on the leader: statusRequest -> map[string]siteStatus.
	methodStatus = "sites.status"
	// offerEvery is how often the leader asks for a site's offer, and offerLimit how long it waits.
	offerEvery, offerLimit = 10 * time.Second, 10 * time.Second
)

// Offer is what a site says of itself.
type Offer struct {
	Rights   Rights    `cbor:"1,keyasint"`           // of the asking site
	Promoted []string  `cbor:"2,keyasint,omitempty"` // former mirrors of the asking site's volumes
	Addrs    []string  `cbor:"3,keyasint,omitempty"`
	Asked    time.Time `cbor:"-"`
}

func (o *Offer) check() (err error) {
	for ours, theirs := range o.Rights.Users {
		if len(o.Rights.Users) > maxUsers || !validUserName(ours) || !validUserName(theirs) {
			return errs.E(errs.Corrupt, "", "", "the site's list of users is invalid")
		}
	}
	names := slices.Concat(o.Rights.Mirror, o.Rights.Read, o.Rights.Write, o.Promoted)
	if len(names) > 3*MaxVolumes || slices.ContainsFunc(names, func(name string) bool { return !state.ValidVolumeName(name) }) {
		return errs.E(errs.Corrupt, "", "", "the site's list of volumes is invalid")
	}
	o.Addrs, err = sitelink.ParseAddrs(o.Addrs)
	return err
}

func (s *Service) serveOffer(_ context.Context, from *Link, _ []byte) (any, func(io.Writer) error, error) {
	if err := s.cfg.Catalog.Refresh(); err != nil {
		return nil, nil, err
	}
	from.Mirrorable = slices.DeleteFunc(from.Mirrorable, s.cfg.Catalog.IsMirror)
	o := Offer{Rights: s.Rights(from)}
	for _, v := range s.cfg.Catalog.AllVolumes() {
		if v.Settings != nil && s.cfg.Catalog.Settings(v.ID).PromotedFrom == from.Name && len(o.Promoted) < MaxVolumes {
			o.Promoted = append(o.Promoted, v.Name)
		}
	}
	if from.Announces {
		o.Addrs = s.ownAddrs()
	}
	return o, nil, nil
}

// names leaves out the volumes that have been deleted.
func (s *Service) names(list []ids.Volume) (names []string) {
	for _, id := range list {
		if v, ok := s.cfg.Catalog.Volume(id); ok {
			names = append(names, v.Name)
		}
	}
	slices.Sort(names)
	return names
}

// ownAddrs returns those of the three oldest storage nodes, because each that is down delays a connection.
func (s *Service) ownAddrs() (addrs []string) {
	for _, m := range s.cfg.Catalog.Members() {
		if m.Role == state.RoleStore && len(addrs) < 3 {
			addrs = append(addrs, m.Addr)
		}
	}
	return addrs
}

func (p *peer) askOffer(ctx context.Context, session *sitelink.Session) (Offer, error) {
	ctx, cancel := context.WithTimeout(ctx, offerLimit)
	defer cancel()
	o := Offer{Asked: time.Now()}
	if err := cmp.Or(session.Call(ctx, methodOffer, struct{}{}, &o), o.check()); err != nil {
		return Offer{}, err
	}
	p.edit(func(st *peerStatus) {
		if st.session == session {
			st.offer = &o
		}
	})
	return o, nil
}

// followOffers also stores the site's addresses, so that the link outlives the nodes that the token named.
func (p *peer) followOffers(ctx context.Context, session *sitelink.Session) {
	for ok := true; ok; ok = clock.Sleep(ctx, offerEvery) {
		o, err := p.askOffer(ctx, session)
		if l, _ := p.s.find(p.link.continues); err == nil && l != nil && len(l.Addrs) > 0 && !slices.Equal(l.Announced, o.Addrs) {
			l.Announced = o.Addrs
			_ = linkStore.Put(ctx, p.s.cfg.State.Do, "", l.record()) // the next round repeats it
		}
	}
}

type statusRequest struct {
	Ask bool `cbor:"1,keyasint"` // otherwise the leader only ends the sessions that must end
}

type siteStatus struct {
	Rights  Rights `cbor:"1,keyasint"`
	Problem string `cbor:"2,keyasint,omitempty"`
}

func (s *Service) serveStatus(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var q statusRequest
	if err := cmp.Or(wire.Unmarshal(req, &q), s.cfg.State.Sync(ctx)); err != nil {
		return nil, nil, err
	}
	peers, err := s.reconcile()
	if err != nil || !q.Ask {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, offerLimit)
	defer cancel()
	all := map[string]*siteStatus{}
	var asking sync.WaitGroup
	for _, p := range peers {
		st := &siteStatus{}
		all[p.link.Name] = st
		asking.Go(func() {
			var o Offer
			session, err := p.await(ctx)
			if err == nil {
				o, err = p.askOffer(ctx, session)
			}
			if st.Rights = o.Rights; err != nil {
				st.Problem = errs.Line(err)
			}
		})
	}
	asking.Wait()
	return all, nil, nil
}
