package repo

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/backup/dest"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/archive"
)

// Progress tells the user about long work. Its methods may be called concurrently.
type Progress interface {
	// Begin starts a step of about total bytes; 0 means unknown.
	Begin(step string, total uint64)
	// Advance counts bytes of the current step.
	Advance(bytes int)
	// Notef reports something that is not an error.
	Notef(format string, args ...any)
}

// Repository is one command's access to a destination with backups.
type Repository struct {
	appendOnly bool // see detectMode

	store     dest.Store
	progress  Progress
	partSize  int64
	frameSize int

	protected string // what protect has announced
	opened    openedChains
	noted     map[string]bool // see noteDamage
}

// New returns the repository in a store, without reading it.
func New(store dest.Store, progress Progress) *Repository {
	return &Repository{store: store, progress: progress, partSize: partSize, frameSize: frameSize, noted: map[string]bool{},
		opened: openedChains{volumes: map[uint32]map[Archive]*archive.Stored{}}}
}

// Endpoint returns the URL of the service that has the repository, or "" for a directory.
func (r *Repository) Endpoint() string { return r.store.Endpoint() }

// load reads a document. Class NotFound: there is none.
func (r *Repository) load(ctx context.Context, name string, d document) error {
	data, err := r.store.Get(ctx, name, maxManifest)
	if err != nil {
		return err
	}
	return decode(name, data, d)
}

// save writes a document, unless a reader with that limit would refuse it.
func (r *Repository) save(ctx context.Context, name string, d document, limit int) error {
	data := encode(d)
	if len(data) > limit || !d.valid() {
		return errs.E(errs.TooLarge, "write", name, "it exceeds the limits of the format")
	}
	return r.store.Put(ctx, name, data)
}

// ids returns the backup IDs that, with a suffix, are names in dir, the oldest first.
func (r *Repository) ids(ctx context.Context, dir, suffix string) (ids []string, err error) {
	names, err := r.store.List(ctx, dir)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		if id, ok := strings.CutSuffix(name, suffix); ok && validID(id) && id != pinGuardID {
			ids = append(ids, id)
		}
	}
	return ids, err
}

// backups returns the IDs of all backups, the oldest first. Class NotFound: this is not a repository.
func (r *Repository) backups(ctx context.Context) ([]string, error) {
	ids, err := r.ids(ctx, manifestDir, ".json")
	if err == nil && len(ids) == 0 {
		if err = r.load(ctx, configName, new(config)); errs.Has(err, errs.NotFound) {
			err = errs.E(errs.NotFound, "", "", "there is no backup repository").WithRemedy("check the destination, and that its disk is mounted")
		}
	}
	return ids, err
}

// listed adds the latest backup to backups if its manifest is lost, so that an earlier one does not pass for it.
// It reads in the order in which Create writes, and so does not mistake a running backup for such a one.
func (r *Repository) listed(ctx context.Context) ([]string, error) {
	written, err := r.ids(ctx, dataDir, "/")
	if err != nil {
		return nil, err
	}
	if len(written) == 0 {
		return r.backups(ctx)
	}
	last := written[len(written)-1]
	root, err := r.store.List(ctx, archiveDir(last, volumeName(0)))
	if err != nil {
		return nil, err
	}
	unfinished, err := r.Unfinished(ctx)
	if err != nil {
		return nil, err
	}
	ids, err := r.backups(ctx)
	if _, indexed := root[indexName]; indexed && unfinished == nil && (len(ids) == 0 || ids[len(ids)-1] < last) {
		ids = append(ids, last)
	}
	return ids, err
}

// IDs returns the IDs of all backups, the oldest first. Class NotFound: there is none.
func (r *Repository) IDs(ctx context.Context) ([]string, error) { return r.selected(ctx, "") }

// selected returns the ID of one backup, or all if id is empty. The result is not empty.
func (r *Repository) selected(ctx context.Context, id string) ([]string, error) {
	ids, err := r.listedOrPinned(ctx)
	switch {
	case err != nil:
		return nil, err
	case len(ids) == 0:
		return nil, errs.E(errs.NotFound, "", "", "the repository has no finished backup")
	case id == "":
		return ids, nil
	case !slices.Contains(ids, id):
		return nil, errs.E(errs.NotFound, "", "", "there is no backup %q", id).WithRemedy("unum backup list DEST")
	}
	return []string{id}, nil
}

func (r *Repository) manifest(ctx context.Context, id string) (*Manifest, error) {
	m := new(Manifest)
	if err := r.load(ctx, manifestName(id), m); errs.Has(err, errs.NotFound) {
		return nil, errMissing(manifestName(id))
	} else if err != nil {
		return nil, err
	}
	if m.ID != id {
		return nil, errDamaged(manifestName(id), "it describes backup "+m.ID)
	}
	return m, nil
}

// Unfinished returns the backup that is being written or was interrupted, or nil.
func (r *Repository) Unfinished(ctx context.Context) (*Manifest, error) {
	m := new(Manifest)
	if err := r.loadPlan(ctx, m); errs.Has(err, errs.NotFound) || errs.Has(err, errs.Corrupt) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	ids, err := r.backups(ctx)
	if err != nil || len(ids) > 0 && ids[len(ids)-1] >= m.ID { // interrupted after its commit
		return nil, err
	}
	return m, nil
}

// Status is what is known about a backup.
type Status struct {
	ID       string
	Manifest *Manifest // nil if it is unreadable
	Problem  error
	Pinned   bool
}

// isDamage tells a fault of the stored data from a failure to reach it.
func isDamage(err error) bool { return errs.Has(err, errs.Corrupt) || errs.Has(err, errs.IO) }

// results remembers the outcome of a check for each archive, because backups share archives.
type results map[Archive]error

func (known results) of(a Archive, check func() error) error {
	if _, done := known[a]; !done {
		known[a] = check()
	}
	return known[a]
}

// List returns all backups, the oldest first. It finds missing and truncated parts, and the damage
// that Verify has recorded, but reads no part.
func (r *Repository) List(ctx context.Context) ([]Status, error) {
	ids, err := r.listedOrPinned(ctx)
	if err != nil {
		return nil, err
	}
	known := results{}
	return r.survey(ctx, ids, func(m *Manifest) error { return r.intact(ctx, known, m.archives()) })
}

// survey applies a check to backups. It stops at an error that says nothing about the backup.
func (r *Repository) survey(ctx context.Context, ids []string, check func(*Manifest) error) (all []Status, err error) {
	pins, err := r.pins(ctx)
	if err != nil {
		return nil, err
	}
	for _, id := range ids {
		m, err := r.manifest(ctx, id)
		if err == nil {
			err = cmp.Or(check(m), m.partial())
		}
		if err != nil && !isDamage(err) && !errors.Is(err, errWrongKey) {
			return all, errs.Wrap(err, "backup", id)
		}
		all = append(all, Status{id, m, err, slices.Contains(pins, id)})
	}
	return all, nil
}

// intact checks that archives are complete and have not failed a verification.
func (r *Repository) intact(ctx context.Context, known results, archives []Archive) error {
	for _, a := range archives {
		if err := known.of(a, func() error {
			marked, err := r.complete(ctx, a)
			if err == nil && marked {
				err = errDamaged(a.Dir, "it failed unum backup verify")
			}
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}
