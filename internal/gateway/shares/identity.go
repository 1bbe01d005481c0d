package shares

import (
	"cmp"
	"context"
	"encoding/base32"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/gateway/share"
)

// people indexes one version of the UID table. Unlike a node's translation, it is the same on all nodes.
type people struct {
	roll    *idmapfs.Roll
	names   [2]map[uint32]string   // by idmap.Kind and cluster ID
	numbers [2]map[string][]uint32 // by idmap.Kind and name
	nodes   map[string][]ids.Node  // where a user has an account
}

func indexPeople(r *idmapfs.Roll) *people {
	p := &people{roll: r, nodes: map[string][]ids.Node{}}
	for _, k := range idmap.Kinds {
		p.names[k], p.numbers[k] = map[uint32]string{}, map[string][]uint32{}
		for _, c := range r.Table[k] {
			p.names[k][c.Number] = c.Name
			p.numbers[k][c.Name] = append(p.numbers[k][c.Name], c.Number)
		}
	}
	for n, accounts := range r.Accounts {
		for _, a := range accounts[idmap.User] {
			if !a.Gone {
				p.nodes[a.Name] = append(p.nodes[a.Name], n)
			}
		}
	}
	return p
}

// others returns the other cluster IDs of the user or group that has this one.
func (p *people) others(k idmap.Kind, number uint32) []uint32 {
	all := p.numbers[k][p.names[k][number]]
	if len(all) < 2 {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(all), func(n uint32) bool { return n == number })
}

// complete adds the other cluster IDs of a user and of the groups, which old files may carry.
func (p *people) complete(uid, gid uint32, groups []uint32) inproc.Who {
	who := inproc.Who{UID: uid, GID: gid, Also: p.others(idmap.User, uid), Groups: slices.Concat(groups, p.others(idmap.Group, gid))}
	for _, g := range groups {
		who.Groups = append(who.Groups, p.others(idmap.Group, g)...)
	}
	return who
}

func (s *Service) currentPeople() *people {
	p, r := s.people.Load(), s.cfg.People.Roll()
	if p == nil || p.roll != r {
		p = indexPeople(r)
		s.people.Store(p)
	}
	return p
}

func (s *Service) complete(uid, gid uint32, groups []uint32) inproc.Who {
	return s.currentPeople().complete(uid, gid, groups)
}

// confirmLimit bounds the read barrier before an access key is checked. It exceeds an election.
const confirmLimit = 8 * time.Second

// confirm is share.Endpoint.Confirm.
func (s *Service) confirm(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, confirmLimit)
	defer cancel()
	if _, err := s.cfg.People.Fresh(ctx); err != nil { // a read barrier
		return err
	}
	return s.load()
}

// identify is share.Endpoint.Key.
func (s *Service) identify(ctx context.Context, id string) (share.Identity, error) {
	if !state.ValidAccessKeyID(id) {
		return share.Identity{}, errs.E(errs.NotFound, "", "", "there is no such access key")
	}
	if err := s.confirm(ctx); err != nil {
		return share.Identity{}, errs.E(errs.Unavailable, "", "", "this node cannot confirm the access key with a majority of the cluster: %s", errs.Line(err))
	}
	k, err := s.cfg.State.View().AccessKey(id)
	if err == nil {
		err = s.checkKey(&k)
	}
	if err != nil {
		return share.Identity{}, err
	}
	return share.Identity{Name: k.Owner(), Who: s.complete(k.UID, k.GID, k.Groups), Secret: s.secret(&k), ReadOnly: k.ReadOnly, Shares: k.Shares}, nil
}

// UserName returns the name that a cluster UID has now, or "".
func (s *Service) UserName(uid uint32) string {
	if uid == 0 {
		return "root"
	}
	if u, err := s.cfg.State.View().UserByUID(uid); err == nil {
		return u.Name
	}
	return s.currentPeople().names[idmap.User][uid]
}

// CheckUser fails with class NotFound if the user who had a cluster UID and name is disabled or gone. The name may be empty.
func (s *Service) CheckUser(uid uint32, name string) error {
	now := s.UserName(uid)
	if now == "" && name != "" {
		return errs.E(errs.NotFound, "", "", "user %s has been removed", name)
	}
	return s.checkKey(&state.AccessKey{UID: uid, User: cmp.Or(name, now)})
}

// checkKey gives k the current groups of its user, if the cluster state has that user. Class NotFound says why
// the key is not valid.
func (s *Service) checkKey(k *state.AccessKey) error {
	invalid := func(format string, args ...any) error { return errs.E(errs.NotFound, "", "", format, args...) }
	u, err := s.cfg.State.View().UserByUID(k.UID)
	registered := err == nil
	if !registered && !errs.Has(err, errs.NotFound) {
		return err
	}
	p := s.currentPeople()
	isMember := func(n ids.Node) bool { return s.cfg.Catalog.Known()[n].State.Belongs() }
	switch {
	case k.Expires != 0 && s.cfg.Clock.Wall().UnixNano() >= k.Expires:
		return invalid("the key has expired")
	case k.User != s.UserName(k.UID):
		return invalid("the UID now belongs to another user")
	case u.Disabled:
		return invalid("the user is disabled")
	case registered:
		k.GID, k.Groups = u.GID, u.Groups
	case k.UID != 0 && k.User != "" && !slices.ContainsFunc(p.nodes[k.User], isMember):
		return invalid("the user has no account on any server node")
	}
	return nil
}

// secretBytes is the entropy of a key's secret. It gives 40 characters, as S3 clients expect.
const secretBytes = 25

// secret returns a key's secret. It has only letters and digits, so that it needs no quoting in a URL or a shell.
func (s *Service) secret(k *state.AccessKey) string {
	sum := RawSecret(s.cfg.Secret, k)
	return strings.ToLower(base32.StdEncoding.EncodeToString(sum[:secretBytes]))
}
