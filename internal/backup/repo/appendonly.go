package repo

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/backup/dest"
	"github.com/unum-os/unum/internal/base/errs"
)

// In an append-only repository, Create neither replaces nor deletes an object. The two documents that change, the
// configuration and the plan of the unfinished backup, get numbered revisions instead.
const (
	appendOnlyName = "append-only" // its existence sets the mode
	configStem     = "repository-"
	planStem       = "plan-"    // in a backup's directory
	finishedName   = "finished" // beside the plan: the manifest has been written, so a missing one is lost
)

// olderReleaseGuard is the content of unfinishedName in an append-only repository. Release 0.4 reads that object before
// it writes or prunes, and refuses this format. It would otherwise delete the data of a running backup.
const olderReleaseGuard = `{"unum_backup": 3, "append_only": true}` + "\n"

// detectMode finds out whether the repository is append-only.
func (r *Repository) detectMode(ctx context.Context) error {
	if r.appendOnly {
		return nil
	}
	_, err := r.store.Get(ctx, appendOnlyName, 0)
	if errs.Has(err, errs.NotFound) {
		return nil
	} else if err != nil && !errs.Has(err, errs.Corrupt) { // not empty
		return err
	}
	r.useAppendOnly()
	return nil
}

func (r *Repository) useAppendOnly() { r.appendOnly, r.store = true, dest.AppendOnly(r.store) }

// chooseMode follows the repository's mode, or prepares the change that the user has asked for.
func (c *creator) chooseMode(ctx context.Context) error {
	if err := c.detectMode(ctx); err != nil || c.appendOnly || !c.AppendOnly {
		return err
	}
	if _, err := c.store.Get(ctx, unfinishedName, maxManifest); err == nil {
		return errs.E(errs.Busy, "", "", "it has an unfinished backup, so it cannot become append-only yet").
			WithRemedy("with a key that may delete, run unum backup create without --append-only, or unum backup prune --unfinished")
	} else if !errs.Has(err, errs.NotFound) {
		return err
	}
	c.useAppendOnly()
	return nil
}

// recordAppendOnly makes the mode last.
func (c *creator) recordAppendOnly(ctx context.Context) error {
	for _, object := range [][2]string{{appendOnlyName, ""}, {unfinishedName, olderReleaseGuard}} {
		if err := c.store.Put(ctx, object[0], []byte(object[1])); err != nil && !errs.Has(err, errs.Exists) {
			return err
		}
	}
	return nil
}

// removeAll leaves the objects of an append-only repository to Prune.
func (c *creator) removeAll(ctx context.Context, name string) error {
	if c.appendOnly {
		return nil
	}
	return c.Repository.removeAll(ctx, name)
}

func revisionName(stem string, n int) string { return fmt.Sprintf("%s%06d.json", stem, n) }

// revisionNumber returns the number in a revision's name, or 0 for another name.
func revisionNumber(stem, name string) (n int) {
	if _, err := fmt.Sscanf(strings.TrimPrefix(name, stem), "%6d", &n); err != nil || n < 0 || name != revisionName(stem, n) {
		return 0
	}
	return n
}

// lastRevision returns the number of a document's latest revision among names, or 0.
func lastRevision(stem string, names map[string]int64) (last int) {
	for name := range names {
		last = max(last, revisionNumber(stem, name))
	}
	return last
}

// addRevision writes the next revision of a document in dir.
func (r *Repository) addRevision(ctx context.Context, dir, stem string, d document) error {
	names, err := r.store.List(ctx, dir)
	if err != nil {
		return err
	}
	return r.save(ctx, dir+revisionName(stem, lastRevision(stem, names)+1), d, maxManifest)
}

// loadConfig reads the configuration in force. Class NotFound: there is none.
func (c *creator) loadConfig(ctx context.Context) error {
	name := configName
	if c.appendOnly {
		names, err := c.store.List(ctx, "")
		if err != nil {
			return err
		}
		if n := lastRevision(configStem, names); n > 0 {
			name = revisionName(configStem, n)
		}
	}
	return c.load(ctx, name, &c.config)
}

func (c *creator) saveConfig(ctx context.Context) error {
	if c.appendOnly {
		names, err := c.store.List(ctx, "")
		if err != nil {
			return err
		}
		if _, taken := names[configName]; taken || lastRevision(configStem, names) > 0 {
			return c.addRevision(ctx, "", configStem, &c.config)
		}
	}
	return c.save(ctx, configName, &c.config, maxManifest)
}

// loadPlan reads the manifest, so far, of the last backup that was begun. Class NotFound: there is none, or it has ended.
func (r *Repository) loadPlan(ctx context.Context, m *Manifest) error {
	if err := r.detectMode(ctx); err != nil {
		return err
	} else if !r.appendOnly {
		return r.load(ctx, unfinishedName, m)
	}
	written, err := r.ids(ctx, dataDir, "/")
	if err != nil {
		return err
	} else if len(written) == 0 {
		return errs.NotFound.Err()
	}
	id := slices.Max(written)
	names, err := r.store.List(ctx, backupDir(id))
	if err != nil {
		return err
	}
	last := lastRevision(planStem, names)
	if _, finished := names[finishedName]; finished || last == 0 {
		return errs.NotFound.Err()
	}
	name := backupDir(id) + revisionName(planStem, last)
	if err = r.load(ctx, name, m); err == nil && m.ID != id {
		return errDamaged(name, "it describes backup "+m.ID)
	}
	return err
}

func (c *creator) savePlan(ctx context.Context, m *Manifest) error {
	if c.appendOnly {
		return c.addRevision(ctx, backupDir(m.ID), planStem, m)
	}
	return c.save(ctx, unfinishedName, m, maxManifest)
}

// endPlan follows the writing of a backup's manifest, which overrides the plan even if that stays.
func (c *creator) endPlan(ctx context.Context, id string) error {
	if !c.appendOnly {
		_ = c.store.Delete(ctx, unfinishedName)
		return nil
	}
	_ = c.store.Put(ctx, backupDir(id)+finishedName, nil)
	// A prune that took over just before the manifest was written may be deleting what the backup needs.
	return c.lock.Check(ctx)
}

func backupDir(id string) string { return dataDir + id + "/" }
