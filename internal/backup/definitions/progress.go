package definitions

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/archive"
)

// progressName is the name of the state.BackupObject that records a restore.
const progressName = "restore"

// stage says how far a restore has come. The numbers are on disk.
type stage uint8

const (
	receiving stage = iota + 1
	finishing
	finished
)

// progress is the record of a restore.
type progress struct {
	Document [sha256.Size]byte `cbor:"1,keyasint"`
	Stage    stage             `cbor:"2,keyasint"`
}

var progressStore = objects.Store[progress]{Kind: state.BackupObject}

func inUse(format string, args ...any) error {
	return errs.E(errs.NotEmpty, "", "", "the cluster is in use: "+format, args...).WithRemedy("restore onto a new cluster, or restore only a volume or a path")
}

// progress returns the record of this restore, whose value is zero before its beginning. It fails if there has been another.
func (r *Restore) progress() (objects.Record[progress], error) {
	p, err := progressStore.Get(r.View, progressName)
	switch {
	case err != nil || p.Mod == 0:
		return p, err
	case p.Value.Stage == finished:
		return p, inUse("a restore has already been completed here")
	case p.Value.Document != r.Doc.sum:
		return p, errs.E(errs.NotEmpty, "", "", "the cluster is in use: the restore of another backup has begun here").
			WithRemedy("continue with that backup (--backup ID); for a different one, create the cluster again")
	}
	return p, nil
}

func (r *Restore) advance(ctx context.Context, p *objects.Record[progress], to stage, act string) error {
	propose := func(ctx context.Context, c state.Command) (*state.Result, error) {
		c.Rules = max(c.Rules, r.Doc.Rules) // refuses a cluster of an older version before anything has changed
		return r.AsCaller(ctx, c)
	}
	p.Value = progress{Document: r.Doc.sum, Stage: to}
	err := progressStore.Put(ctx, propose, act, p)
	if objects.IsConflict(err) {
		return errs.E(errs.Busy, "", "", "another restore is running")
	}
	return err
}

// checkUnused refuses a cluster that has anything which a restore could damage, except what this one has put there.
// Settings, secrets and alerts may be part of setting a cluster up.
func (r *Restore) checkUnused(ctx context.Context, resumed bool) (failed error) {
	var found []string
	count := func(what string, n int, err error) {
		if failed = cmp.Or(failed, err); n > 0 {
			found = append(found, fmt.Sprintf("%s (%d)", what, n))
		}
	}
	listed, err := r.View.Volumes()
	restored := map[string]bool{}
	for _, v := range r.Doc.Volumes {
		restored[v.Name] = resumed
	}
	count("volumes", len(slices.DeleteFunc(listed.List, func(v state.Volume) bool { return restored[v.Name] })), err)
	services, err := r.View.Objects(state.ServiceObject)
	count("services or virtual machines", len(services), err)
	schedules, err := r.View.Objects(state.ScheduleObject)
	count("schedules", len(schedules), err)
	shares, err := r.View.Shares()
	count("shares", len(shares), err)
	keys, err := r.View.AccessKeys()
	count("access keys", len(keys), err)
	info, err := r.View.Info()
	if count("running jobs", int(info.Unfinished), err); !resumed {
		count("queued jobs", int(info.Queue.Open.Count), nil)
		count("users", int(info.Users), nil)
		names, err := r.Site.RootNames(ctx)
		names = slices.DeleteFunc(names, func(name string) bool { return slices.Contains(archive.DaemonDirs, name) }) // the restore replaces them
		if failed = cmp.Or(failed, err); len(names) > 0 {
			found = append(found, fmt.Sprintf("files, such as %q", path.Join(r.Mount, names[0])))
		}
	}
	if failed == nil && len(found) > 0 {
		return inUse("it has %s", strings.Join(found, ", "))
	}
	return failed
}
