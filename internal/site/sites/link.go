// Package sites keeps the links to other clusters, and decides what those may use.
//
// The leader of the cluster state holds each link's one session. Any storage node accepts a connection and forwards it
// there, so that one reachable address suffices.
//
// Invariants: each call of a site is judged by the current cluster state, after a read barrier. Withdrawing a right ends
// the session, and with it all calls. Nothing local waits for a site, except commands that name it or list it.
package sites

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/member/datapolicy"
	"github.com/unum-os/unum/internal/site/sitelink"
)

const (
	// maxLinks bounds the sites of a cluster.
	maxLinks = 64
	// MaxVolumes bounds the volumes that are granted to one site.
	MaxVolumes = 1000
)

// Link is the value of a state.LinkObject.
type Link struct {
	Name string `cbor:"-"` // this cluster's name for the site
	mod  uint64

	Salt string             `cbor:"1,keyasint"` // of this end's key
	Key  sitelink.PublicKey `cbor:"2,keyasint"`
	Peer sitelink.PublicKey `cbor:"3,keyasint"` // zero while the invitation is open

	// The inviting end has these.
	Invitation [sha256.Size]byte `cbor:"4,keyasint"`           // the hash of its secret
	Expires    int64             `cbor:"5,keyasint,omitempty"` // Unix seconds
	Announces  bool              `cbor:"6,keyasint,omitempty"` // it tells the peer where its nodes are

	// The dialling end has these.
	Addrs     []string `cbor:"7,keyasint,omitempty"` // from the token
	Announced []string `cbor:"8,keyasint,omitempty"`

	Tag         string       `cbor:"9,keyasint"`            // ends the names of the snapshots that are taken for the site
	Mirrorable  []ids.Volume `cbor:"10,keyasint,omitempty"` // numbers, so that a new volume of the same name is not granted
	Revocations uint64       `cbor:"11,keyasint,omitempty"`

	Writable map[ids.Volume]bool `cbor:"12,keyasint,omitempty"` // the volumes for its users; false: read-only
	Users    map[string]uint32   `cbor:"13,keyasint,omitempty"` // from its names to the UIDs of cluster users
	Jobs     uint32              `cbor:"14,keyasint,omitempty"` // how many it may run here at once
}

// ID changes with the link's keys.
func (l *Link) ID() ids.Link {
	return ids.Link(max(binary.BigEndian.Uint32(l.Key[:])>>(32-ids.LinkBits), 1))
}

// Subject returns the site as the data policy knows it.
func (l *Link) Subject() datapolicy.Subject { return datapolicy.Site(l.Name, l.Tag) }

func (l *Link) linked() bool { return l.Peer != sitelink.PublicKey{} }

// continues reports whether a session that began under an earlier record may go on.
func (l *Link) continues(earlier *Link) bool {
	return l.Key == earlier.Key && l.Peer == earlier.Peer && l.Revocations == earlier.Revocations
}

// admit decides on a connection. It records the peer's key if that redeems the invitation.
func (l *Link) admit(from sitelink.PublicKey, hello sitelink.Hello, now time.Time) error {
	switch {
	case l.linked() && l.Peer == from && len(l.Addrs) == 0:
		return nil
	case l.Invitation != sha256.Sum256(hello.Secret):
		return errs.E(errs.Unauthorized, "", "", "the key or token does not belong to this link")
	case l.linked():
		return errs.E(errs.Unauthorized, "", "", "the token has already been used")
	case now.Unix() >= l.Expires:
		return errs.E(errs.Unauthorized, "", "", "the token has expired")
	}
	l.Peer = from
	return nil
}

var linkStore = objects.Store[Link]{Kind: state.LinkObject, ReadOp: "read the link to"}

func (l *Link) record() *objects.Record[Link] {
	return &objects.Record[Link]{Name: l.Name, Mod: l.mod, Value: *l}
}

// Links lists the links and invitations by name, from the local replica.
func (s *Service) Links() (all []*Link, _ error) {
	stored, err := s.cfg.State.View().Objects(state.LinkObject)
	for _, o := range stored {
		if o.Owner != 0 { // a stored state may date from when users could create objects of any kind
			continue
		}
		r, err := linkStore.Decode(o)
		if err != nil {
			return nil, err
		}
		r.Value.Name, r.Value.mod = r.Name, r.Mod
		all = append(all, &r.Value)
	}
	return all, err
}

var errNoSite = errs.E(errs.NotFound, "", "", "there is no such site").WithRemedy("unum site list")

func (s *Service) find(match func(*Link) bool) (*Link, error) {
	all, err := s.Links()
	if i := slices.IndexFunc(all, match); i >= 0 {
		return all[i], nil
	}
	return nil, cmp.Or(err, error(errNoSite))
}

// named returns a link after a read barrier.
func (s *Service) named(ctx context.Context, name string) (*Link, error) {
	if err := s.cfg.State.Sync(ctx); err != nil {
		return nil, stateclient.NoResponse(err)
	}
	return s.find(func(l *Link) bool { return l.Name == name })
}

// linkCache is valid until the cluster state changes.
type linkCache struct {
	outdated <-chan struct{}
	byID     map[ids.Link]*Link
}

// Linked returns the links without the invitations, from the local replica. The caller must not change them.
func (s *Service) Linked() (map[ids.Link]*Link, error) {
	fresh := linkCache{outdated: s.cfg.State.Changed()}
	if c := s.cache.Load(); c != nil && c.outdated == fresh.outdated {
		return c.byID, nil
	}
	all, err := s.Links()
	if err != nil {
		return nil, err
	}
	fresh.byID = map[ids.Link]*Link{}
	for _, l := range all {
		if l.linked() {
			fresh.byID[l.ID()] = l
		}
	}
	s.cache.Store(&fresh)
	return fresh.byID, nil
}
