package volumes

import (
	"context"
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
)

// maxListedOwners bounds the users in a QuotaResponse, which is one message.
const maxListedOwners = 1 << 16

// checkQuotas checks the quotas of a request, before its caller's rights.
func checkQuotas(req *api.SetVolumeRequest) error {
	for _, q := range []uint64{req.GetQuota(), req.GetUserQuota()} {
		if q > 0 && q < leastQuota {
			return errs.E(errs.Invalid, "", "", "a quota of %d bytes is too small", q).WithRemedy("give a size with its unit, as in 200GiB")
		}
	}
	if n := len(req.GetUsers().GetList()); n > quota.MaxExceptions {
		return tooManyExceptions()
	}
	return nil
}

func tooManyExceptions() error {
	return errs.E(errs.TooLarge, "", "", "at most %d users of a volume can have quotas of their own", quota.MaxExceptions).
		WithRemedy("set the default with --user-quota, or give the users volumes of their own")
}

// setQuotas applies the quotas of a request.
func (sv *Service) setQuotas(s *catalog.VolumeSettings, req *api.SetVolumeRequest) {
	set := func(to, from *uint64) {
		if from != nil {
			*to = *from
		}
	}
	set(&s.Quota, req.Quota)
	set(&s.FileQuota, req.FileQuota)
	if req.Users != nil {
		s.Users = nil
		for _, u := range req.Users.List {
			s.Users = quota.With(s.Users, quota.Exception{UID: u.Uid, Bytes: u.Bytes, Files: u.Files})
		}
	}
	if req.Uid != nil {
		e := s.Limits().Exception(sv.cfg.People().ToTree.Of(idmap.User, *req.Uid))
		set(&e.Bytes, req.UserQuota)
		set(&e.Files, req.UserFileQuota)
		s.Users = quota.With(s.Users, e)
	} else {
		set(&s.UserQuota, req.UserQuota)
		set(&s.UserFileQuota, req.UserFileQuota)
	}
	for _, q := range []*uint64{&s.Quota, &s.FileQuota, &s.UserQuota, &s.UserFileQuota} {
		if *q == quota.Unlimited {
			*q = 0
		}
	}
}

// Quota lists the usage and the quotas of a volume's users. Only an administrator sees other users.
func (sv *Service) Quota(ctx context.Context, req *api.QuotaRequest) (*api.QuotaResponse, error) {
	out, err := sv.quota(ctx, req)
	return out, errs.Wrap(err, "show the quotas of volume", req.Volume)
}

func (sv *Service) quota(ctx context.Context, req *api.QuotaRequest) (*api.QuotaResponse, error) {
	v, err := sv.snapshotVolume(ctx, req.Volume)
	if err != nil {
		return nil, err
	}
	people, caller := sv.cfg.People(), access.LocalUID(api.Peer(ctx))
	var only *uint32
	if req.Uid != nil {
		only = new(people.ToTree.Of(idmap.User, *req.Uid))
	} else if !sv.cfg.Callers.IsAdmin(ctx) {
		only = &caller
	}
	if only != nil && *only != caller {
		if err := sv.cfg.Callers.RequireAdmin(ctx, "show quotas"); err != nil {
			return nil, err
		}
	}
	wait, cancel := context.WithTimeout(ctx, usageSettle)
	defer cancel()
	if err := sv.cfg.Files.SettleVolume(wait, v.ID); err != nil {
		return nil, err
	}
	if err := sv.cfg.Replicas.Sync(wait, v.ID); err != nil {
		return nil, err
	}
	limits, used := sv.cfg.Catalog.Settings(v.ID).Limits(), map[uint32]meta.OwnerUsage{}
	if only != nil {
		used[*only] = meta.OwnerUsage{}
	}
	for _, e := range limits.Users {
		if only == nil {
			used[e.UID] = meta.OwnerUsage{}
		}
	}
	err = sv.cfg.Replicas.Read(ctx, v.ID, func(now meta.View) error {
		return now.Owners(func(u meta.OwnerUsage) bool {
			if only == nil || *only == u.UID {
				used[u.UID] = u
			}
			return len(used) <= maxListedOwners
		})
	})
	if err != nil {
		return nil, err
	}
	if len(used) > maxListedOwners {
		return nil, errs.E(errs.TooLarge, "", "", "its files have more than %d owners", maxListedOwners).WithRemedy("add --user USER")
	}
	out := &api.QuotaResponse{Volume: sv.Describe(ctx, v)}
	for _, uid := range slices.Sorted(maps.Keys(used)) {
		limit, name := limits.Of(uid), people.Name(idmap.User, uid)
		if uid == 0 {
			name = "root"
		}
		out.Users = append(out.Users, &api.UserUsage{Uid: people.ToLocal.Of(idmap.User, uid), User: api.Text(name),
			Bytes: used[uid].Bytes, Files: used[uid].Inodes, Quota: limit.Bytes, FileQuota: limit.Files})
	}
	return out, nil
}
