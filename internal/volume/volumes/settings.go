package volumes

import (
	"bytes"
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datapolicy"
	"github.com/unum-os/unum/internal/store/erasure"
)

// leastQuota is the least that can be set, in bytes: less is a number without its unit.
const leastQuota = 1 << 20

// maxLayouts bounds the volumes that do not use the default copies. The placement table lists them all in one value.
const maxLayouts = 10_000

// Update changes a volume's settings, and retries if another caller changes its record at the same time.
func (sv *Service) Update(ctx context.Context, id ids.Volume, change func(*catalog.VolumeSettings)) error {
	for {
		if err := sv.cfg.State.Sync(ctx); err != nil {
			return stateclient.NoResponse(err)
		}
		var cmd *state.Command
		err := sv.cfg.State.Snapshot(func(view state.View) error {
			v, err := view.Volume(id)
			if err != nil {
				return err
			}
			s := catalog.SettingsOf(v)
			was, hadLayout := s.Encode(), s.HasLayout()
			change(&s)
			if s.Require, err = datapolicy.ParseLabels(s.Require); err != nil || bytes.Equal(s.Encode(), was) {
				return err
			}
			if s.Require != "" && s.Require != catalog.SettingsOf(v).Require {
				if err := (datapolicy.Rules{View: view}).CheckStorage(v.Name, s.Require); err != nil {
					return err
				}
			}
			if len(s.Users) > quota.MaxExceptions {
				return tooManyExceptions()
			}
			if s.Offline && s.Session {
				return errs.E(errs.Invalid, "", "", "a volume with session semantics cannot allow offline work").
					WithRemedy("add --semantics unix or --offline no")
			}
			if s.Offline && s.Mirror.Site != "" {
				return errs.E(errs.Invalid, "", "", "a mirror cannot allow offline work").WithRemedy("unum volume set %s --offline no", v.Name)
			}
			if !hadLayout && s.HasLayout() && sv.cfg.Catalog.LayoutCount() >= maxLayouts {
				return errs.E(errs.NoSpace, "", "", "%d volumes have their own number of copies or erasure coding, which is the limit", maxLayouts).
					WithRemedy("change the default with unum record put settings/copies N, and reset those volumes with --copies 0")
			}
			c, err := view.SettingsCommand(v, s.Encode())
			cmd = &c
			return err
		})
		if err != nil || cmd == nil {
			return err
		}
		if _, err = sv.cfg.Callers.Do(ctx, *cmd); !errs.Has(err, errs.Stale) && !errs.Has(err, errs.Exists) {
			return err
		}
	}
}

// Set changes a volume's settings.
func (sv *Service) Set(ctx context.Context, req *api.SetVolumeRequest) (*api.SetVolumeResponse, error) {
	fail := func(err error) (*api.SetVolumeResponse, error) {
		return nil, errs.Wrap(err, "set volume", req.Name)
	}
	if c := req.GetCopies(); c > catalog.MaxCopies {
		return fail(errs.E(errs.Invalid, "", "", "cannot keep %d copies: use 1 to %d, or 0 for the cluster's default", c, catalog.MaxCopies))
	}
	if err := checkQuotas(req); err != nil {
		return fail(err)
	}
	v, known, err := sv.Named(ctx, req.Name)
	if req.Name == state.RootVolume {
		known = true
	}
	if err == nil && !known {
		err = errs.E(errs.NotFound, "", "", "there is no such volume").WithRemedy("unum volume list")
	}
	if err == nil {
		err = sv.cfg.Callers.RequireAdmin(ctx, "set volume")
	}
	var layout erasure.Layout
	if err == nil && req.Ec != nil {
		layout, err = sv.checkLayout(ctx, v, req)
	}
	if err != nil {
		return fail(err)
	}
	if err := sv.Update(ctx, v.ID, func(s *catalog.VolumeSettings) {
		if req.Copies != nil {
			s.Copies = int(*req.Copies)
		}
		if req.Ec != nil {
			s.EC = layout
		}
		sv.setQuotas(s, req)
		if req.Compress != nil {
			s.Compressed = *req.Compress
		}
		if req.Offline != nil {
			s.Offline = *req.Offline
		}
		if req.RequireMore {
			s.Require = datapolicy.Merge(s.Require, req.GetRequire())
		} else if req.Require != nil {
			s.Require = *req.Require
		}
		if req.Session != nil {
			s.Session = *req.Session
		}
	}); err != nil {
		return fail(err)
	}
	if err := sv.cfg.Catalog.Sync(ctx); err != nil { // this node's replica may not have applied the change yet
		return fail(stateclient.NoResponse(err))
	}
	if v.ID == 0 {
		v = sv.cfg.Catalog.RootVolume()
	}
	return &api.SetVolumeResponse{Volume: sv.Describe(ctx, v)}, nil
}
