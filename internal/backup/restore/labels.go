package restore

import (
	"context"
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// checkLabels refuses to put files of a volume that requires labels into a volume that requires fewer. A restored volume
// inherits the requirement, but a path cannot, and would be open to every laptop, share and site.
func (r *restorer) checkLabels(ctx context.Context, from, to string) error {
	target, err := r.volumeAt(ctx, to)
	if err != nil || target == nil {
		return err
	}
	var sources []repo.Volume
	for _, v := range r.Backup.Volumes { // parents first
		mount := filepath.Join(r.Backup.Mount, string(v.Path))
		if _, inside := volumeio.Below(mount, from); inside {
			sources = []repo.Volume{v}
		} else if _, below := volumeio.Below(from, mount); below {
			sources = append(sources, v)
		}
	}
	has := strings.Split(target.Require, ",")
	for _, v := range sources {
		required, err := r.requiredLabels(ctx, v)
		if err != nil {
			return err
		}
		if missing := slices.DeleteFunc(strings.Split(required, ","), func(label string) bool { return label == "" || slices.Contains(has, label) }); len(missing) > 0 {
			return errs.E(errs.Unauthorized, "", "", "volume %s of the backup requires %s, and volume %s, which would get its files, does not", v.Name, strings.Join(missing, ","), target.Name).
				WithRemedy("restore it with --volume %s, or choose a volume that requires those labels with --to PATH", v.Name)
		}
	}
	return nil
}

// requiredLabels returns the requirement of a volume in the latest of its archives whose head can be read.
func (r *restorer) requiredLabels(ctx context.Context, v repo.Volume) (string, error) {
	chain, err := r.Backup.OpenChain(ctx, v)
	if err != nil {
		return "", err
	}
	for _, a := range slices.Backward(chain) {
		head, err := a.Head(ctx)
		switch {
		case errs.Has(err, errs.Corrupt) || err == nil && head == nil:
			continue
		case err != nil || head.Settings == nil:
			return "", err
		}
		return head.Settings.Require, nil
	}
	r.Progress.Notef("the settings of volume %s cannot be read, so check yourself whether it required labels", v.Name)
	return "", nil
}

// volumeAt returns the volume that has a path, or nil if the path is outside the cluster or no cluster answers.
func (r *restorer) volumeAt(ctx context.Context, path string) (found *api.Volume, _ error) {
	ctx, cancel := context.WithTimeout(ctx, volumeio.QueryLimit)
	defer cancel()
	inside := false
	err := r.Connect(ctx, func(client *api.Client) error {
		cluster, err := volumeio.NewCluster(ctx, client)
		if err != nil || cluster.Mount == "" {
			return err
		}
		if _, inside = volumeio.Below(cluster.Mount, path); !inside {
			return nil
		}
		volumes, err := cluster.Volumes(ctx)
		for _, v := range volumes {
			if _, has := volumeio.Below(string(v.Mount), path); has && len(v.Mount) > len(found.GetMount()) {
				found = v
			}
		}
		return err
	})
	if !inside {
		return nil, nil
	}
	return found, err
}
