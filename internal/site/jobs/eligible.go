package jobs

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/job/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/queueserver"
	"github.com/unum-os/unum/internal/member/datapolicy"
	"github.com/unum-os/unum/internal/site/sites"
)

// filesLimit bounds the search for a job's volumes.
const filesLimit = 5 * time.Second

// Check implements queueserver.Sites.
func (s *Service) Check(ctx context.Context, sub *queuestate.Submission, l *proto.Launch) error {
	links, err := s.cfg.Sites.Links()
	if err != nil {
		return err
	}
	for _, name := range sub.Request.Sites {
		if name != queuestate.AnySite && !slices.ContainsFunc(links, func(l *sites.Link) bool { return l.Name == name }) {
			return errs.E(errs.NotFound, "", "", "no site %.100q is linked", name).WithRemedy("ls /unum/@/sites")
		}
	}
	if sub.UID == 0 {
		return errs.E(errs.Invalid, "", "", "root's jobs cannot run at another site")
	}
	_, err = s.volumesOf(ctx, l)
	return err
}

// volumesOf returns the volumes that a job is known to need: those of its working directory, first, and of its input and output.
func (s *Service) volumesOf(ctx context.Context, l *proto.Launch) (needed []ids.Volume, _ error) {
	cwd := string(l.Program.Cwd)
	for _, pattern := range [][]byte{nil, l.Batch.Input, l.Batch.Output[0], l.Batch.Output[1]} {
		file := path.Clean(string(pattern))
		if !path.IsAbs(file) {
			file = path.Join(cwd, file)
		}
		if file == os.DevNull {
			continue
		}
		v, err := s.VolumeAt(ctx, file)
		if err != nil || v == 0 {
			return nil, cmp.Or(err, error(errs.E(errs.Invalid, "", "", "another site cannot reach %q", file).
				WithRemedy("keep the working directory and the output in a volume of unum volume create")))
		}
		needed = append(needed, v)
	}
	return needed, nil
}

// VolumeAt returns the volume of the last directory on a path, or 0.
func (s *Service) VolumeAt(ctx context.Context, file string) (ids.Volume, error) {
	for ; strings.HasPrefix(file, jobapi.Tree); file = path.Dir(file) {
		ino, err := s.cfg.Files.Dir(ctx, strings.TrimPrefix(file, jobapi.Tree))
		if !errs.Has(err, errs.NotFound) && !errs.Has(err, errs.NotDir) {
			return ino.Volume(), err
		}
	}
	return 0, nil
}

// checkUser refuses a user who would not return to the files as the same person. theirs is the host's map.
func (s *Service) checkUser(to *sites.Link, theirs map[string]string, uid uint32) error {
	name := s.cfg.UserName(uid)
	if theirs[name] == "" {
		return fmt.Errorf("it takes no jobs of %s", cmp.Or(name, "users without a name"))
	}
	if back, err := s.cfg.Sites.User(to, theirs[name]); err != nil || back.UID != uid {
		return fmt.Errorf("it would run as %s there, who does not act as %s here (unum site grant --user)", foreign(theirs[name]), name)
	}
	return nil
}

// copyFor returns what the tasks of a submission have in common, if the site may have their files.
func (s *Service) copyFor(ctx context.Context, to *sites.Link, sub *queuestate.Submission) (*jobCopy, error) {
	if why, ok := s.recalled.Load(sub.ID); ok {
		return nil, why.(error)
	}
	ctx, cancel := context.WithTimeout(ctx, filesLimit)
	defer cancel()
	l := proto.Launch{Batch: &proto.Batch{}}
	encoded, err := s.cfg.State.View().Launch(sub.ID)
	if err = cmp.Or(err, wire.Unmarshal(encoded, &l)); err != nil {
		return nil, err
	}
	if what := queueserver.Immobility(sub, &l); what != "" { // after an update
		return nil, fmt.Errorf("a job with %s cannot leave", what)
	}
	p := &l.Program
	c := &jobCopy{Visit: proto.Visit{User: s.cfg.UserName(sub.UID)}, Argv: p.Argv, Env: p.Env, Cwd: p.Cwd, Umask: uint32(p.Umask), Rlimits: p.Rlimits,
		Batch: *l.Batch, Labels: slices.Clone(sub.Request.Labels)}
	if sub.Request.Processor != "" {
		c.Labels = append(c.Labels, jobstate.Label{Key: "processor", Value: sub.Request.Processor})
	}
	if c.Visit.Binds, err = s.bindsFor(ctx, to, &l); err == nil && sub.Script != "" {
		c.Script, err = s.cfg.Queue.Script(ctx, sub)
	}
	if err == nil {
		c.Visit.Parents, err = parentsOf(ctx, inproc.New(s.cfg.Files), inproc.Who{UID: l.UID, GID: l.GID, Groups: l.Groups}, c.Visit.Binds)
	}
	err = cmp.Or(err, c.checkPaths())
	c.dropUnseenHints()
	return c, err
}

// bindsFor returns the needed volumes, and as many of the site's others as can be shown beside them.
func (s *Service) bindsFor(ctx context.Context, to *sites.Link, l *proto.Launch) (binds []jobapi.Bind, _ error) {
	needed, err := s.volumesOf(ctx, l)
	if err != nil {
		return nil, err
	}
	seen := map[ids.Volume]bool{}
	for i, id := range append(needed, slices.Sorted(maps.Keys(to.Writable))...) {
		if seen[id] || len(binds) == maxBinds {
			continue
		}
		seen[id] = true
		v, _ := s.cfg.Catalog.Volume(id)
		writable, refusal := s.cfg.Sites.Usable(to, id)
		if refusal != nil && !errs.Has(refusal, errs.Unauthorized) {
			return nil, refusal
		}
		at := ""
		if refusal == nil {
			if at, err = s.cfg.Files.Path(ctx, id.Root(), s.cfg.Catalog.MountEntry); err != nil {
				return nil, err
			}
			at = path.Join(jobapi.Tree, at)
		}
		switch nested := s.checkNested(id); {
		case refusal != nil:
			refusal = cmp.Or(datapolicy.Rules{View: s.cfg.State.View()}.Check(to.Subject(), v), fmt.Errorf("volume %s is not granted to it", v.Name))
		case nested != nil:
			refusal = nested
		case i == 0 && !writable:
			refusal = fmt.Errorf("it may only read volume %s, which has the working directory", v.Name)
		default:
			binds = append(binds, jobapi.Bind{From: v.Name, At: at})
		}
		if refusal != nil && i < len(needed) {
			return nil, refusal
		}
	}
	return binds, nil
}

// parentsOf returns a user's access to the directories above some volumes. It omits those that the user cannot reach.
func parentsOf(ctx context.Context, files *inproc.Tree, who inproc.Who, binds []jobapi.Bind) (map[string]proto.Parent, error) {
	parents := map[string]proto.Parent{}
	for _, b := range binds {
		for dir := path.Dir(b.At); dir != "/" && parents[dir] == (proto.Parent{}); dir = path.Dir(dir) {
			a, err := files.Walk(ctx, who, strings.TrimPrefix(dir+"/", jobapi.Tree))
			if errs.Has(err, errs.Permission) {
				continue
			} else if err != nil {
				return nil, err
			}
			p := proto.Parent{Owned: a.Uid == who.UID}
			for _, bit := range []uint8{meta.MayRead, meta.MayWrite, meta.MayExec} {
				if may, err := files.Permits(ctx, who, a, uint32(bit)); err != nil {
					return nil, err
				} else if may {
					p.Access |= bit
				}
			}
			parents[dir] = p
		}
	}
	return parents, nil
}

// checkNested refuses a volume of which a job would see only a part.
func (s *Service) checkNested(v ids.Volume) error {
	for _, inner := range s.cfg.Catalog.AllVolumes() {
		if inner.Mount.Volume() == v {
			return fmt.Errorf("it would not see volume %s, which is inside one that it needs", inner.Name)
		}
	}
	return nil
}
