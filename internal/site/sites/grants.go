package sites

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datapolicy"
)

const (
	// maxUsers bounds the users of one site, and maxUserName the bytes of a name.
	maxUsers, maxUserName = 2000, 64
	// MaxJobs bounds Link.Jobs.
	MaxJobs = 1000
)

// Rights are a link's grants by name.
type Rights struct {
	Mirror []string          `cbor:"1,keyasint,omitempty"`
	Read   []string          `cbor:"2,keyasint,omitempty"`
	Write  []string          `cbor:"3,keyasint,omitempty"`
	Users  map[string]string `cbor:"4,keyasint,omitempty"`
	Jobs   uint32            `cbor:"5,keyasint,omitempty"`
}

func (r Rights) toAPI() *api.SiteRights {
	return &api.SiteRights{Mirror: r.Mirror, Read: r.Read, Write: r.Write, Users: r.Users, Jobs: r.Jobs}
}

// Rights leaves out the volumes and users that have been deleted.
func (s *Service) Rights(l *Link) Rights {
	volumes, users := map[bool][]ids.Volume{}, map[string]string{}
	for v, writable := range l.Writable {
		volumes[writable] = append(volumes[writable], v)
	}
	for theirs, uid := range l.Users {
		if u, err := s.cfg.State.View().UserByUID(uid); err == nil {
			users[theirs] = u.Name
		}
	}
	return Rights{s.names(l.Mirrorable), s.names(volumes[false]), s.names(volumes[true]), users, l.Jobs}
}

// User returns as whom a site's user acts. Class Unauthorized: as nobody.
func (s *Service) User(l *Link, theirs string) (state.User, error) {
	u, err := s.cfg.State.View().UserByUID(l.Users[theirs])
	if errs.Has(err, errs.NotFound) || u.Disabled {
		return state.User{}, errs.E(errs.Unauthorized, "", "", "user %.64q has no account at this site", theirs)
	}
	return u, err
}

// Usable reports whether a site's users may write a volume. Class Unauthorized: they may not even read it.
func (s *Service) Usable(l *Link, id ids.Volume) (writable bool, _ error) {
	writable, granted := l.Writable[id]
	v, err := s.cfg.State.View().Volume(id)
	if !granted || errs.Has(err, errs.NotFound) {
		return false, errs.E(errs.Unauthorized, "", "", "the volume is not granted to site %s", l.Name)
	} else if err != nil {
		return false, err
	}
	if set := catalog.SettingsOf(v); set.Session || set.Mirror.Site != "" {
		return false, errs.E(errs.Unauthorized, "", "", "other sites cannot use volume %s, which is a mirror or has session semantics", v.Name)
	}
	return writable, datapolicy.Rules{View: s.cfg.State.View()}.Check(l.Subject(), v)
}

func (s *Service) volume(name string) (state.Volume, error) {
	v, err := s.cfg.State.View().VolumeNamed(name)
	if errs.Has(err, errs.NotFound) {
		err = errs.E(errs.NotFound, "", "", "there is no volume %.100q", name).WithRemedy("unum volume list")
	} else if err == nil && v.ID == 0 {
		err = errs.E(errs.Invalid, "", "", "the root volume cannot be granted").WithRemedy("move the files into a volume of their own: unum volume create NAME")
	}
	return v, err
}

// MirroringSites returns the sites that may mirror a volume. It serves warnings, so it omits links that cannot be read.
func (s *Service) MirroringSites(v ids.Volume) (names []string) {
	links, _ := s.Links()
	for _, l := range links {
		if slices.Contains(l.Mirrorable, v) {
			names = append(names, l.Name)
		}
	}
	return names
}

func validUserName(name string) bool {
	return name != "" && len(name) <= maxUserName && printable.String(name) == name && api.Text(name) == name
}

// Grant adds rights.
func (s *Service) Grant(ctx context.Context, req *api.GrantSiteRequest) (*api.SiteChanged, error) {
	return s.change(ctx, "grant to site", req.Name, func(l *Link) error {
		if err := cmp.Or(s.grantUsers(l, req.Users), s.grantVolumes(l, req)); err != nil {
			return err
		}
		if req.Jobs != nil {
			l.Jobs = *req.Jobs
		}
		switch {
		case max(len(l.Mirrorable), len(l.Writable)) > MaxVolumes || len(l.Users) > maxUsers || l.Jobs > MaxJobs:
			return errs.E(errs.NoSpace, "", "", "a site can have at most %d volumes, %d users and %d jobs", MaxVolumes, maxUsers, MaxJobs)
		case len(l.Users) == 0 && (len(req.Volumes) > 0 && !req.Mirror || req.GetJobs() > 0):
			return errs.E(errs.Invalid, "", "", "none of the site's users has an account here").
				WithRemedy("add --user THEIRS=OURS; or --mirror, which lets the site copy every file of the volume")
		}
		return nil
	})
}

func (s *Service) grantUsers(l *Link, users map[string]string) error {
	l.Users = maps.Collect(maps.All(l.Users)) // not nil
	for theirs, ours := range users {
		switch u, err := s.cfg.State.View().User(ours); {
		case !validUserName(theirs):
			return errs.E(errs.Invalid, "", "", "%.100q is not the name of a user", theirs)
		case ours == "root" || err == nil && (u.GID == 0 || slices.Contains(u.Groups, 0)):
			return errs.E(errs.Invalid, "", "", "another site cannot act as root, or in root's group")
		case errs.Has(err, errs.NotFound):
			return errs.E(errs.NotFound, "", "", "%.100q is not a user of this cluster", ours).WithRemedy("unum user add NAME --uid UID")
		case err != nil:
			return err
		default:
			l.Users[theirs] = u.UID
		}
	}
	return nil
}

func (s *Service) grantVolumes(l *Link, req *api.GrantSiteRequest) error {
	l.Mirrorable, l.Writable = slices.DeleteFunc(l.Mirrorable, s.cfg.Catalog.Deleted), maps.Collect(maps.All(l.Writable))
	maps.DeleteFunc(l.Writable, func(v ids.Volume, _ bool) bool { return s.cfg.Catalog.Deleted(v) })
	for _, name := range req.Volumes {
		v, err := s.volume(name)
		if err != nil {
			return err
		}
		if req.Mirror && !slices.Contains(l.Mirrorable, v.ID) {
			l.Mirrorable = append(l.Mirrorable, v.ID)
		}
		if req.Mirror && !req.ReadOnly {
			err = datapolicy.Rules{View: s.cfg.State.View()}.Check(l.Subject(), v)
		} else {
			l.Writable[v.ID] = !req.ReadOnly
			_, err = s.Usable(l, v.ID)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Revoke withdraws rights.
func (s *Service) Revoke(ctx context.Context, req *api.GrantSiteRequest) (*api.SiteChanged, error) {
	return s.change(ctx, "revoke from site", req.Name, func(l *Link) error {
		had := s.Rights(l)
		for _, name := range req.Volumes {
			v, err := s.volume(name)
			if err != nil || !slices.Contains(slices.Concat(had.Mirror, had.Read, had.Write), name) {
				return cmp.Or(err, error(errs.E(errs.NotFound, "", "", "volume %s is not granted to it", name).WithRemedy("unum site list")))
			}
			l.Mirrorable = slices.DeleteFunc(l.Mirrorable, func(x ids.Volume) bool { return x == v.ID })
			delete(l.Writable, v.ID)
		}
		for theirs := range req.Users {
			if l.Users[theirs] == 0 {
				return errs.E(errs.NotFound, "", "", "its user %.100q has no account here", theirs).WithRemedy("unum site list")
			}
			delete(l.Users, theirs)
		}
		l.Revocations++
		return nil
	})
}
