package definitions

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/job/ipam"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datapolicy"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// Site is what a restore needs of a cluster besides its state.
type Site interface {
	// People returns the current UID table, and makes this node use it.
	People(context.Context) (*idmapfs.Roll, error)
	// CheckUser is as in owned.Users.
	CheckUser(uid uint32, name string) error
	// RootNames lists the root directory.
	RootNames(context.Context) ([]string, error)
	// Lookup finds a path from the root of the shared file system. With direct, it follows no symbolic link.
	Lookup(ctx context.Context, path string, direct bool) (meta.Attr, error)
	// SetVolume replaces a volume's settings, and says what does not fit.
	SetVolume(context.Context, catalog.VolumeSettings) (note string, err error)
	// CheckAddress refuses a floating address that is taken, or outside the nodes' networks.
	CheckAddress(ctx context.Context, address string) error
	// CheckPorts refuses a service's public ports if a node cannot listen on them.
	CheckPorts(ctx context.Context, service string, ports []servicestate.Port) error
	// ClaimAddress reserves an address on the LAN for a virtual machine.
	ClaimAddress(ctx context.Context, name, address string) error
	// LastHealthEvent returns the position after which a new alert sends events.
	LastHealthEvent() (uint64, error)
}

// Restore performs one phase of a restore.
type Restore struct {
	Doc   *Document // from Decode
	Self  ids.Node
	Mount string
	Now   time.Time
	Key   pki.Secret
	Site  Site
	View  state.View // up to date, and showing the result of each command
	// These propose a command in the name of the administrator and of this node. A refusal is an error.
	AsCaller, AsNode func(context.Context, state.Command) (*state.Result, error)

	Notes []string // what differs from the original cluster

	nodes  []state.Member // that run jobs
	people idmap.Map
}

func (r *Restore) note(format string, args ...any) { r.Notes = appendLine(r.Notes, format, args...) }

func (r *Restore) do(ctx context.Context, c state.Command) error {
	_, err := r.AsCaller(ctx, c)
	return err
}

// Check refuses a cluster on which the restore can neither begin nor continue.
func (r *Restore) Check(ctx context.Context) error {
	p, err := r.progress()
	if err != nil || p.Value.Stage == finishing {
		return err
	}
	for _, v := range r.Doc.Volumes {
		if err := (datapolicy.Rules{View: r.View}).CheckStorage(v.Name, v.Settings.Require); err != nil {
			return err
		}
	}
	return r.checkUnused(ctx, p.Value.Stage == receiving)
}

// Begin restores what must precede the files. That includes the held jobs, whose stored scripts would otherwise count
// as unused. It does nothing, and reports that the files are complete, if Finish has been called.
func (r *Restore) Begin(ctx context.Context) (filesDone bool, _ error) {
	p, err := r.progress()
	if err != nil || p.Value.Stage == finishing {
		return err == nil, err
	}
	if err := r.checkUnused(ctx, p.Value.Stage == receiving); err != nil {
		return false, err
	}
	if err := r.advance(ctx, &p, receiving, "begin restore"); err != nil {
		return false, err
	}
	for _, step := range []func(context.Context) error{r.table, r.survey, r.users, r.keys, r.rootLayout, r.jobs} {
		if err := step(ctx); err != nil {
			return false, err
		}
	}
	return false, nil
}

// Finish restores the rest, after all volumes have been received.
func (r *Restore) Finish(ctx context.Context) error {
	p, err := r.progress()
	if err != nil {
		return err
	}
	if p.Value.Stage == 0 {
		return errs.E(errs.Invalid, "", "", "no restore has begun on this cluster")
	}
	if err := cmp.Or(r.survey(ctx), r.volumes(ctx)); err != nil {
		return err
	}
	if err := r.advance(ctx, &p, finishing, ""); err != nil {
		return err
	}
	if err := errors.Join(r.sharing(ctx), r.objects(ctx)); err != nil {
		return err
	}
	if r.Doc.Mount != r.Mount {
		r.note("the commands of services, schedules and jobs still refer to %s, but this cluster is mounted at %s", r.Doc.Mount, r.Mount)
	}
	// The rights are in users' files, so the document cannot tell whether there are any.
	r.note("rights to message groups and ports do not work for restored files; if you use any, grant them again with unum port grant")
	for _, line := range r.Doc.Omitted {
		r.note("not in the backup: %s", line)
	}
	return r.advance(ctx, &p, finished, "finish restore")
}

// each restores all items, and returns the first failure. Only an outage stops it.
func each[T any](ctx context.Context, items []T, restore func(T) error) (first error) {
	for _, item := range items {
		err := restore(item)
		if first = cmp.Or(first, err); outage(ctx, err) {
			break
		}
	}
	return first
}

func outage(ctx context.Context, err error) bool {
	return err != nil && (ctx.Err() != nil || stateclient.Retryable(err))
}

func (r *Restore) survey(ctx context.Context) error {
	roll, err := r.Site.People(ctx)
	if err != nil {
		return err
	}
	members, err := r.View.Members()
	r.people = roll.Of(r.Self)
	r.nodes = slices.DeleteFunc(members, func(m state.Member) bool { return m.Role != state.RoleStore || !m.State.Belongs() })
	return err
}

// table replaces the UID table by the original one, as if this cluster's nodes had joined the original cluster.
func (r *Restore) table(ctx context.Context) error {
	for {
		roll, err := r.Site.People(ctx)
		if err != nil {
			return err
		}
		var t idmap.Table
		present := true
		for _, k := range idmap.Kinds {
			for i, c := range r.Doc.People[k] {
				c.By = 0 // no node can take it over
				t[k], present = append(t[k], c), present && i < len(roll.Table[k]) && roll.Table[k][i] == c
			}
		}
		if present {
			return nil
		}
		for _, n := range slices.Sorted(maps.Keys(roll.Accounts)) {
			if t, err = t.Enter(n, roll.Accounts[n], true, false); err != nil {
				return err
			}
		}
		err = r.do(ctx, state.Command{PutPeople: &state.PutPeople{Expect: roll.Version, Table: wire.MustMarshal(t), What: "all, from a backup"}})
		if !errs.Has(err, errs.Stale) {
			return errs.Wrap(err, "restore the UID map", "")
		}
	}
}

func (r *Restore) users(ctx context.Context) error {
	return each(ctx, r.Doc.Users, func(u state.User) error {
		if name := r.people.Name(idmap.User, u.UID); name != "" && name != u.Name {
			r.note("user %s shares the cluster UID %d with the account %s; see unum user map", u.Name, u.UID, name)
		}
		return errs.Wrap(r.do(ctx, state.Command{PutUser: &u}), "restore user", u.Name)
	})
}

func (r *Restore) keys(ctx context.Context) error {
	return each(ctx, r.Doc.Keys, func(k state.Put) error {
		if transientKey(k.Key) { // a backup of release 0.4 has those that it did not know
			return nil
		}
		if k.Key == ipam.PoolKey {
			r.note("jobs take their addresses from the pool %s; if this network differs, run: unum record put %s FIRST-LAST", k.Value, k.Key)
		}
		return errs.Wrap(r.do(ctx, state.Command{Put: &k}), "restore key", k.Key)
	})
}

// rootLayout sets how the root volume stores its files. The receiver does that for the volumes that it creates.
func (r *Restore) rootLayout(ctx context.Context) error {
	s := r.Doc.Volumes[0].Settings
	_, err := r.Site.SetVolume(ctx, catalog.VolumeSettings{Copies: s.Copies, Compressed: s.Compressed, EC: s.EC, Require: s.Require}) // Finish gives the note
	return err
}

func (r *Restore) volumes(ctx context.Context) error {
	return each(ctx, r.Doc.Volumes, func(v Volume) error {
		received, err := r.View.VolumeNamed(v.Name)
		if errs.Has(err, errs.NotFound) {
			return errs.E(errs.NotFound, "", "", "volume %s has not been received", v.Name)
		} else if err != nil {
			return err
		}
		v.Settings.ID = received.ID
		note, err := r.Site.SetVolume(ctx, v.Settings)
		if note != "" {
			r.note("volume %s: %s", v.Name, note)
		}
		return errs.Wrap(err, "set volume", v.Name)
	})
}
