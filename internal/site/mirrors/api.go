package mirrors

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/snapshot"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/owned"
)

const (
	// methodStatus is called on the leader: statusRequest -> statusReply.
	methodStatus = "mirrors.status"
	// methodCheck is called on the leader, which asks the source: checkRequest -> the reply of methodOwners.
	methodCheck = "mirrors.check"
	// pollEvery is how often a command that waits asks the leader.
	pollEvery = 50 * time.Millisecond
	// defaultEvery, minEvery and maxEvery are intervals between updates.
	defaultEvery, minEvery, maxEvery = 20 * time.Second, time.Second, 7 * 24 * time.Hour
	// defaultKeep and maxKeep are lengths of the history. One snapshot a day stays below a volume's limit.
	defaultKeep, maxKeep = 30 * 24 * time.Hour, 3660 * 24 * time.Hour
	// minLimit is the lowest bandwidth, in bytes per second. Less is a number without its unit.
	minLimit = 8 << 10
	// firstPerson is the lowest UID that does not belong to the system.
	firstPerson = 1000
)

// status is what an updater reports.
type status struct {
	Current  int64         `cbor:"1,keyasint"` // as in meta.Mirror
	Attempt  clock.Instant `cbor:"2,keyasint"` // when the last finished update began
	Problem  string        `cbor:"3,keyasint"` // why that failed
	Copying  bool          `cbor:"4,keyasint"`
	Received uint64        `cbor:"5,keyasint"`

	Lacks      string   `cbor:"6,keyasint,omitempty"` // see gaps.describe
	Replaced   []string `cbor:"7,keyasint,omitempty"` // the snapshots with replacedPrefix
	BeforeLoss []string `cbor:"8,keyasint,omitempty"` // those with beforeLossPrefix
	Nested     []string `cbor:"9,keyasint,omitempty"` // as in pullReply
}

type statusRequest struct {
	Volume ids.Volume `cbor:"1,keyasint"` // 0: all
	Hurry  bool       `cbor:"2,keyasint"` // start an update
}

type statusReply struct {
	Leader  ids.Node              `cbor:"1,keyasint"`
	Now     clock.Instant         `cbor:"2,keyasint"`
	Mirrors map[ids.Volume]status `cbor:"3,keyasint"`
}

func (s *Service) serveStatus(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var q statusRequest
	if err := cmp.Or(wire.Unmarshal(req, &q), s.cfg.Catalog.Sync(ctx)); err != nil {
		return nil, nil, err
	}
	if !s.cfg.State.Group().IsLeader() {
		return nil, nil, errs.NotLeader.Err()
	}
	if q.Hurry {
		s.wake.Notify()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	r := statusReply{s.cfg.Self, clock.Now(), map[ids.Volume]status{}}
	for id, u := range s.updaters {
		if (q.Volume == 0 || q.Volume == id) && u.settings == s.cfg.Catalog.Settings(id).Mirror {
			u.status.Received = u.received.Load()
			if r.Mirrors[id] = u.status; q.Hurry {
				u.hurry.Notify()
			}
		}
	}
	return r, nil, nil
}

type checkRequest struct {
	Site   string `cbor:"1,keyasint"`
	Volume string `cbor:"2,keyasint"`
}

func (s *Service) serveCheck(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var q checkRequest
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	var owners map[uint32]string
	session, err := s.cfg.Sites.Session(ctx, q.Site)
	if err == nil {
		err = session.Call(ctx, methodOwners, q.Volume, &owners)
	}
	if errs.Has(err, errs.Unauthorized) {
		err = errs.E(errs.NotFound, "", "", "%v", err).WithRemedy("at that site: unum site grant NAME --volume %s --mirror", q.Volume)
	}
	return owners, nil, err
}

// checkSource refuses a volume that is not granted, or whose files would belong to other people here.
func (s *Service) checkSource(ctx context.Context, req *api.SetMirrorRequest) error {
	var owners map[uint32]string
	if err := s.cfg.Sites.AskLeader(ctx, methodCheck, checkRequest{req.Site, req.Volume}, &owners); err != nil || req.NumericOwners {
		return err
	}
	for _, uid := range slices.Sorted(maps.Keys(owners)) {
		if there, here := owners[uid], s.userName(uid); uid >= firstPerson && there != "" && here != "" && there != here {
			return errs.E(errs.Invalid, "", "", "files keep their UIDs, and UID %d is %.40q there but %q here, who could read them", uid, there, here).
				WithRemedy("add --numeric-owners, and --at with a path in a directory that only administrators can enter")
		}
	}
	return nil
}

// checkDemotion refuses a volume that cannot become a mirror now.
func (s *Service) checkDemotion(ctx context.Context, v state.Volume, req *api.SetMirrorRequest) error {
	if !req.Demote {
		return errs.E(errs.Exists, "", "", "this cluster has its own volume of that name").
			WithRemedy("add --demote, which keeps its present files only in a snapshot")
	}
	for _, inner := range s.cfg.Catalog.AllVolumes() {
		if inner.Dir.Volume() == v.ID {
			return errs.E(errs.Busy, "", "", "volume %s is mounted in it", inner.Name)
		}
	}
	return s.cfg.Volumes.InUse(ctx, v.ID)
}

// edited returns settings with the changes of a request.
func edited(set catalog.MirrorSettings, req *api.SetMirrorRequest) (catalog.MirrorSettings, error) {
	set.Site, set.Every, set.Keep = req.Site, cmp.Or(set.Every, defaultEvery), cmp.Or(set.Keep, defaultKeep)
	if req.Every != nil {
		set.Every = req.Every.AsDuration()
	}
	if req.Keep != nil {
		set.Keep = req.Keep.AsDuration()
	}
	if req.Limit != nil {
		set.Limit = *req.Limit
	}
	switch set.Promote = set.Promote && !req.Demote; {
	case set.Promote:
		return set, errs.E(errs.Busy, "", "", "the volume is being promoted").WithRemedy("add --demote to cancel that")
	case set.Every < minEvery || set.Every > maxEvery:
		return set, errs.E(errs.Invalid, "", "", "the interval must be between a second and a week")
	case set.Keep < keepAll || set.Keep > maxKeep:
		return set, errs.E(errs.Invalid, "", "", "the history must be between an hour and ten years long")
	case set.Limit != 0 && set.Limit < minLimit:
		return set, errs.E(errs.Invalid, "", "", "a limit of %d bytes per second is too low; give a unit, as in 10M", set.Limit)
	}
	return set, nil
}

// Set creates a mirror or changes its settings.
func (s *Service) Set(ctx context.Context, req *api.SetMirrorRequest) (_ *api.MirrorStatus, err error) {
	defer func() { err = errs.Wrap(err, "mirror", req.Site+":"+req.Volume) }()
	if err := cmp.Or(s.cfg.Callers.RequireAdmin(ctx, "mirror volume"), owned.CheckName(req.Site)); err != nil {
		return nil, err
	}
	if !state.ValidVolumeName(req.Volume) || req.Volume == state.RootVolume {
		return nil, errs.E(errs.Invalid, "", "", "a mirror cannot have this name").WithRemedy("unum site list")
	}
	v, exists, err := s.cfg.Volumes.Named(ctx, req.Volume)
	was := catalog.SettingsOf(v).Mirror
	set, invalid := edited(was, req)
	if err = cmp.Or(err, invalid); err == nil && was.Site != req.Site {
		err = s.checkSource(ctx, req)
	}
	switch {
	case err != nil:
	case !exists || v.State != state.VolumeMounted:
		var r *api.CreateVolumeResponse
		r, err = s.cfg.Volumes.Create(ctx, &api.CreateVolumeRequest{Name: req.Volume, At: req.At})
		v.ID, v.Name = ids.Volume(r.GetVolume().GetId()), req.Volume
	case len(req.At) > 0 && path.Clean(string(req.At)) != s.cfg.Volumes.Path(ctx, v):
		err = errs.E(errs.Exists, "", "", "the volume exists at another path")
	case was.Site == "":
		err = s.checkDemotion(ctx, v, req)
	case was.Site != req.Site && !req.Demote:
		err = errs.E(errs.Exists, "", "", "the volume mirrors site %s", was.Site).WithRemedy("add --demote to follow %s instead", req.Site)
	}
	if err == nil {
		err = s.replace(ctx, v, was, set)
	}
	if err != nil {
		return nil, err
	}
	var r statusReply
	err = s.cfg.Sites.AskLeader(ctx, methodStatus, statusRequest{v.ID, was != set}, &r)
	return s.describe(v, set, r.Mirrors[v.ID]), err
}

// replace changes the settings unless somebody else has.
func (s *Service) replace(ctx context.Context, v state.Volume, was, set catalog.MirrorSettings) error {
	same := false
	err := s.cfg.Volumes.Update(ctx, v.ID, func(all *catalog.VolumeSettings) {
		if same = all.Mirror == was; same {
			all.Mirror, all.PromotedFrom = set, ""
		}
	})
	if err == nil && !same {
		err = errs.E(errs.Busy, "", "", "another command has changed the mirror meanwhile")
	}
	return err
}

func (s *Service) mirrorNamed(ctx context.Context, act, name string) (v state.Volume, set catalog.MirrorSettings, err error) {
	if err = s.cfg.Callers.RequireAdmin(ctx, act); err == nil {
		v, _, err = s.cfg.Volumes.Named(ctx, name)
	}
	if set = catalog.SettingsOf(v).Mirror; err == nil && set.Site == "" {
		err = errs.E(errs.NotFound, "", "", "there is no mirror of this name").WithRemedy("unum volume mirrors")
	}
	return v, set, err
}

// await returns the result of an update that begins after the call, once all nodes show it. ended says that the volume
// is no longer a mirror.
func (s *Service) await(ctx context.Context, v state.Volume) (st status, ended bool, err error) {
	for start := (statusReply{}); clock.Sleep(ctx, pollEvery); {
		var r statusReply
		if err := s.cfg.Sites.AskLeader(ctx, methodStatus, statusRequest{v.ID, start.Leader == 0}, &r); err != nil {
			return st, false, err
		}
		if err := s.cfg.Catalog.Refresh(); err != nil {
			return st, false, err
		}
		st, ended = r.Mirrors[v.ID], !s.cfg.Catalog.IsMirror(v.ID)
		switch {
		case start.Leader == 0:
			start = r
		case r.Leader != start.Leader || r.Now < start.Now:
			start = statusReply{}
		case !ended && st.Attempt >= start.Now && st.Problem != "":
			return st, false, errs.E(errs.Unavailable, "", "", "%s", st.Problem)
		case ended || st.Attempt >= start.Now:
			clock.Sleep(ctx, snapshot.ShownFor)
			return st, ended, nil
		}
	}
	return st, false, context.Cause(ctx)
}

// Update waits for an update.
func (s *Service) Update(ctx context.Context, req *api.MirrorRequest) (_ *api.MirrorStatus, err error) {
	const act = "update mirror"
	defer func() { err = errs.Wrap(err, act, req.Volume) }()
	v, set, err := s.mirrorNamed(ctx, act, req.Volume)
	if err != nil {
		return nil, err
	}
	st, ended, err := s.await(ctx, v)
	if err == nil && (ended || s.cfg.Catalog.Settings(v.ID).Mirror.Promote) {
		err = errs.E(errs.NotFound, "", "", "the volume has been promoted or deleted")
	}
	return s.describe(v, set, st), err
}

// Promote makes a mirror writable.
func (s *Service) Promote(ctx context.Context, req *api.MirrorRequest) (_ *api.MirrorStatus, err error) {
	const act = "promote"
	defer func() { err = errs.Wrap(err, act, req.Volume) }()
	v, was, err := s.mirrorNamed(ctx, act, req.Volume)
	if err != nil {
		return nil, err
	}
	var m meta.Mirror
	look := func(now meta.View) (err error) { m, err = now.Mirror(); return err }
	var before statusReply
	if err := cmp.Or(s.read(ctx, v.ID, look), s.cfg.Sites.AskLeader(ctx, methodStatus, statusRequest{Volume: v.ID}, &before)); err != nil {
		return nil, err
	}
	if m.Shown == 0 && !was.Promote {
		return nil, errNoCopy
	}
	set := was
	set.Promote = true
	err = s.replace(ctx, v, was, set)
	for ended := false; err == nil && !ended; {
		_, ended, err = s.await(ctx, v)
		if now := s.cfg.Catalog.Settings(v.ID).Mirror; err == nil && now.Site != "" && !now.Promote {
			err = errs.E(errs.Interrupted, "", "", "another command has cancelled the promotion")
		}
	}
	if err == nil {
		err = s.read(ctx, v.ID, look)
	}
	st := before.Mirrors[v.ID]
	if st.Current, st.Copying, st.Problem = max(m.Current, st.Current), false, ""; st.Lacks != "" {
		st.Problem = "the volume " + st.Lacks
	}
	return s.describe(v, was, st), err
}

// List lists the mirrors.
func (s *Service) List(ctx context.Context, _ *api.ListMirrorsRequest) (*api.ListMirrorsResponse, error) {
	if err := s.cfg.Callers.RequireAdmin(ctx, "list mirrors"); err != nil {
		return nil, err
	}
	var r statusReply
	if err := cmp.Or(s.cfg.Sites.AskLeader(ctx, methodStatus, statusRequest{}, &r), s.cfg.Catalog.Refresh()); err != nil {
		return nil, err
	}
	out := &api.ListMirrorsResponse{}
	for _, v := range s.wanted() {
		out.Mirrors = append(out.Mirrors, s.describe(v, s.cfg.Catalog.Settings(v.ID).Mirror, r.Mirrors[v.ID]))
	}
	return out, nil
}

// warnings lists what an administrator should know about a mirror that works.
func (s *Service) warnings(site string, st status) (all []string) {
	if len(st.Replaced) > 0 {
		all = append(all, "its source was restored, rolled back or created again, or has lost its snapshot; the state before is kept in .snapshot/"+
			listNames(st.Replaced)+"; save what you need, and delete that snapshot")
	}
	if len(st.BeforeLoss) > 0 {
		all = append(all, "earlier versions of files that its source has lost may be in .snapshot/"+listNames(st.BeforeLoss)+"; save what you need, and delete that snapshot")
	}
	if missing := slices.DeleteFunc(slices.Clone(st.Nested), func(name string) bool {
		v, ok := s.cfg.Catalog.VolumeNamed(name)
		return ok && s.cfg.Catalog.Settings(v.ID).Mirror.Site == site
	}); len(missing) > 0 {
		all = append(all, "it does not include the volumes that are mounted inside its source: "+listNames(missing)+"; each needs its own grant and mirror")
	}
	return all
}

// listNames joins the first few of some names.
func listNames(names []string) string {
	if len(names) > maxNamed {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamed], ", "), len(names)-maxNamed)
	}
	return strings.Join(names, ", ")
}

func (s *Service) describe(v state.Volume, set catalog.MirrorSettings, st status) *api.MirrorStatus {
	out := &api.MirrorStatus{Volume: v.Name, Site: api.Text(set.Site), State: "idle", Problem: api.Text(st.Problem), Received: st.Received,
		Every: durationpb.New(set.Every), Keep: durationpb.New(set.Keep), Limit: set.Limit, Warnings: s.warnings(set.Site, st)}
	if st.Current != 0 {
		out.Current = timestamppb.New(time.Unix(0, st.Current))
	}
	switch {
	case set.Promote:
		out.State = "promoting"
	case st.Copying:
		out.State, out.Problem = "copying", ""
	case st.Problem != "":
		out.State = "failing"
	}
	return out
}
