package certs

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/https/hostname"
)

// Grant is the value of a state.HostGrantObject.
type Grant struct {
	UID  uint32 `cbor:"1,keyasint"`
	User string `cbor:"2,keyasint,omitempty"` // because a UID can be reused
}

var grantStore = objects.Store[Grant]{Kind: state.HostGrantObject, ReadOp: "read the grant of"}

func (g Grant) user() string { return api.Text(cmp.Or(g.User, fmt.Sprint(g.UID))) }

// grants holds all grants by pattern.
type grants map[string]objects.Record[Grant]

func (s *Service) grants() (grants, error) { return readGrants(s.cfg.State.View()) }

func readGrants(v state.View) (grants, error) {
	list, err := grantStore.List(v)
	all := grants{}
	for _, g := range list {
		all[g.Name] = g
	}
	return all, err
}

// of returns the most specific pattern for a host, and whether that belongs to the user.
func (all grants) of(host string, uid uint32) (pattern string, granted bool) {
	for _, p := range hostname.Patterns(host) {
		if g, ok := all[p]; ok {
			return p, g.Value.UID == uid
		}
	}
	return "", false
}

// Reserved reports whether a host name is granted to another user than uid. Root may use any name. It does not block.
func (s *Service) Reserved(host string, uid uint32) bool {
	pattern, granted := s.current.Load().grants.of(host, uid)
	return uid != 0 && pattern != "" && !granted
}

// MayUse refuses a host name that the caller may not give to a service, or that another service has.
func (s *Service) MayUse(ctx context.Context, service, host string) error {
	uid, rights, snap, err := s.caller(ctx)
	if err != nil {
		return err
	}
	if other := snap.hosts[host]; other != nil && other.Name != service {
		return errs.E(errs.Exists, "", "", "host %s is in use by service %s", host, other.Name).WithRemedy("choose another name; unum https list shows those in use")
	}
	all, err := s.grants()
	if err != nil || rights.Admin() {
		return err
	}
	pattern, granted := all.of(host, uid)
	// A wildcard does not grant a node's name, under which a service could pose as its console.
	label, _, _ := strings.Cut(host, ".")
	if _, err := s.cfg.Resolve(label); !granted || pattern != host && !errs.Has(err, errs.NotFound) || s.cfg.Users.CheckUser(uid, all[pattern].Value.User) != nil {
		return errs.E(errs.Permission, "", "", "you may not use the host name %s", host).
			WithRemedy("ask an administrator to run: unum https allow %s %s", host, Grant{UID: uid, User: s.cfg.Users.UserName(uid)}.user())
	}
	return nil
}

// Allow implements api.HTTPSServer.
func (s *Service) Allow(ctx context.Context, req *api.HostGrant) (*api.HTTPSChange, error) {
	return s.changeGrant(ctx, "allow host", req.Pattern, func(all grants, pattern string) error {
		n, notNumber := strconv.ParseUint(req.User, 10, 32)
		uid := uint32(n)
		if notNumber != nil {
			user, err := s.cfg.Users.FindUser(ctx, req.User)
			if err != nil {
				return err
			}
			uid = user.UID
		}
		if g, ok := all[pattern]; ok && g.Value.UID != uid {
			return errs.E(errs.Exists, "", "", "%s is granted to user %s", pattern, g.Value.user()).WithRemedy("unum https disallow '%s'", pattern)
		}
		all[pattern] = objects.Record[Grant]{Value: Grant{UID: uid, User: s.cfg.Users.UserName(uid)}}
		return nil
	})
}

// Disallow implements api.HTTPSServer.
func (s *Service) Disallow(ctx context.Context, req *api.HTTPSName) (*api.HTTPSChange, error) {
	return s.changeGrant(ctx, "disallow host", req.Name, func(all grants, pattern string) error {
		if _, ok := all[pattern]; !ok {
			return errs.E(errs.NotFound, "", "", "there is no grant of %s", pattern).WithRemedy("unum https list")
		}
		delete(all, pattern)
		return nil
	})
}

// changeGrant refuses an edit that would leave a service with a name that it takes from its owner.
func (s *Service) changeGrant(ctx context.Context, act, text string, edit func(all grants, pattern string) error) (*api.HTTPSChange, error) {
	pattern, err := hostname.ParsePattern(text)
	if err != nil {
		return nil, err
	}
	return &api.HTTPSChange{Names: []string{pattern}}, s.change(ctx, act, func(snap *snapshot, c *state.ObjectChange) error {
		before, err := s.grants()
		if err != nil {
			return err
		}
		after := maps.Clone(before)
		if err := edit(after, pattern); err != nil {
			return err
		}
		for host, service := range snap.hosts {
			_, had := before.of(host, service.Owner)
			if _, has := after.of(host, service.Owner); had && !has && service.Owner != 0 {
				return errs.E(errs.Busy, "", "", "service %s uses %s, which its owner would lose", service.Name, host).
					WithRemedy("remove that service, or take the name from it with unum service update %s --host ''", service.Name)
			}
		}
		g, kept := after[pattern]
		g.Name, g.Mod = pattern, before[pattern].Mod
		c.Object, c.Delete = grantStore.Encode(&g), !kept
		return nil
	})
}
