package repo

import (
	"context"
	"crypto/rand"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/backup/dest"
	"github.com/unum-os/unum/internal/base/errs"
)

// A snapshot's name tells the destination and the repository that it was taken for. Each destination,
// and each disk that takes turns at one mount point, thus has its own base. The names also tell that a
// destination was in use before, which exposes an unmounted disk.

func (c *creator) destinationPrefix() string {
	return "backup-" + checksum([]byte(c.store.String()))[:6]
}

func (c *creator) snapshotPrefix() string {
	return c.destinationPrefix() + checksum([]byte(c.config.ID))[:6] + "-"
}

// admit decides whether this cluster may write to the destination, and reads or prepares c.config.
// It reports whether that must be saved.
func (c *creator) admit(ctx context.Context) (changed bool, err error) {
	err = c.loadConfig(ctx)
	switch {
	case err == nil && c.config.Cluster == c.cluster.ID():
		return false, nil
	case err == nil && !c.Adopt:
		return false, errs.E(errs.Exists, "", "", "it holds the backups of another cluster").
			WithRemedy("choose another destination; or, if this cluster replaces that one, run unum backup create once with --adopt")
	case err != nil && !errs.Has(err, errs.NotFound) && !errs.Has(err, errs.Corrupt):
		return false, err
	case err != nil:
		if err := c.admitUnclaimed(ctx); err != nil {
			return false, err
		}
	}
	c.config = config{ID: rand.Text(), Cluster: c.cluster.ID()}
	return true, nil
}

// admitUnclaimed judges a destination without a readable configuration.
func (c *creator) admitUnclaimed(ctx context.Context) error {
	names, err := c.store.List(ctx, "")
	if err != nil {
		return err
	}
	ids, err := c.ids(ctx, manifestDir, ".json")
	if err != nil {
		return err
	}
	if _, damaged := names[configName]; damaged || len(ids) > 0 {
		if c.Adopt {
			return nil
		}
		return errs.E(errs.Corrupt, "", "", "%s is missing or damaged", configName).
			WithRemedy("if these backups belong to this cluster, run unum backup create once with --adopt")
	}
	for name := range names {
		if !strings.HasPrefix(name, ".") && name != "lost+found/" {
			return errs.E(errs.NotEmpty, "", "", "it contains other files, such as %q", name).WithRemedy("name a new directory below it")
		}
	}
	snapshots, err := c.cluster.Snapshots(ctx)
	if err == nil && !c.New && slices.ContainsFunc(snapshots, func(s Snapshot) bool { return strings.HasPrefix(s.Name, c.destinationPrefix()) }) {
		err = errs.E(errs.NotFound, "", "", "this cluster's earlier backups are not there; the disk may not be mounted on this node").
			WithRemedy("mount it; or, to start a new repository, run unum backup create once with --new")
	}
	return err
}

// claim locks the destination and makes it this cluster's repository.
func (c *creator) claim(ctx context.Context) (err error) {
	if err := c.chooseMode(ctx); err != nil {
		return err
	}
	if _, err := c.admit(ctx); err != nil { // before locking creates anything
		return err
	}
	if c.appendOnly {
		c.lock, err = dest.TakeOver(ctx, c.store)
	} else {
		c.lock, err = c.store.Lock(ctx)
	}
	if err != nil {
		return err
	}
	changed, err := c.admit(ctx)
	if changed {
		err = c.saveConfig(ctx)
	}
	if err == nil && c.appendOnly {
		err = c.recordAppendOnly(ctx)
	}
	if err != nil {
		c.lock.Close()
	}
	return err
}
