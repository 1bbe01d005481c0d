package repo

import (
	"context"
	"errors"
	"io"

	"github.com/unum-os/unum/internal/fs/backup"
)

// Verify reads every byte of one backup, or of all if id is empty. Of an encrypted backup it can check
// only the stored checksums without keys. It marks damaged archives, so that no increment builds on them.
func (r *Repository) Verify(ctx context.Context, id string, keys Identities) ([]Status, error) {
	ids, err := r.selected(ctx, id)
	if err != nil {
		return nil, err
	}
	v := verifier{r, results{}, map[Archive]*backup.Head{}}
	return r.survey(ctx, ids, func(m *Manifest) error {
		switch {
		case !m.Encrypted():
			return v.decoded(ctx, m, nil)
		case len(keys) > 0:
			return v.decoded(ctx, m, keys)
		}
		return v.stored(ctx, m.archives())
	})
}

type verifier struct {
	*Repository
	known results
	heads map[Archive]*backup.Head // an archive is read once, but must fit every chain that names it
}

// archive runs a check once for an archive, and records the result in the repository.
func (v verifier) archive(ctx context.Context, a Archive, check func() error) error {
	return v.known.of(a, func() error {
		marked, err := v.complete(ctx, a)
		if err != nil {
			return err // everyone sees this without a mark
		}
		var unrecorded error
		if err = check(); isDamage(err) && !marked {
			unrecorded = v.store.Put(ctx, a.Dir+damagedName, nil)
		} else if err == nil && marked {
			unrecorded = v.store.Delete(ctx, a.Dir+damagedName)
		}
		if unrecorded != nil {
			v.progress.Notef("the result cannot be recorded, so make the next backup with --full: %v", unrecorded)
		}
		return err
	})
}

// stored checks the checksums of parts. It continues after damage, so that all of it is marked.
func (v verifier) stored(ctx context.Context, archives []Archive) (damage error) {
	for _, a := range archives {
		err := v.archive(ctx, a, func() error {
			v.progress.Begin(a.Dir, uint64(a.Size))
			in, err := v.read(ctx, a, nil)
			if err != nil {
				return err
			}
			defer in.Close()
			_, err = io.Copy(io.Discard, in)
			return err
		})
		if err != nil && !isDamage(err) {
			return err
		}
		damage = errors.Join(damage, err)
	}
	return damage
}

// decoded reads a backup as a restore would.
func (v verifier) decoded(ctx context.Context, m *Manifest, keys Identities) error {
	if v.stored(ctx, []Archive{m.Contents, m.Definitions}) != nil {
		return v.stored(ctx, m.archives())
	}
	b, err := v.open(ctx, m, keys)
	if err != nil {
		return err
	}
	if _, err := b.ReadDefinitions(ctx); err != nil {
		return err
	}
	var damage error
	for _, volume := range b.Volumes {
		for i, a := range b.Archives(volume) {
			err := v.archive(ctx, a, func() (err error) {
				v.heads[a], err = b.scan(ctx, volume, i)
				return err
			})
			if h := v.heads[a]; err == nil && h == nil { // only its checksums were compared so far
				v.heads[a], err = b.scan(ctx, volume, i)
			} else if err == nil && !follows(h, b.Archives(volume)[:i+1]) {
				err = errDamaged(manifestName(m.ID), "it does not match "+a.Dir)
			}
			if err != nil && !isDamage(err) {
				return err
			}
			damage = errors.Join(damage, err)
		}
	}
	return damage
}

// scan parses an archive of a volume to its end.
func (b *Backup) scan(ctx context.Context, v Volume, i int) (*backup.Head, error) {
	in, err := b.Read(ctx, v, i)
	if err != nil {
		return nil, err
	}
	defer in.Close()
	r := backup.NewReader(in)
	h, err := r.Next()
	if err != nil {
		return nil, err
	}
	if err := r.Skip(); err != nil {
		return nil, err
	}
	if _, err = r.Next(); err == nil {
		return nil, errDamaged(b.Archives(v)[i].Dir, "another archive follows its end")
	} else if err != io.EOF {
		return nil, err
	}
	return h, nil
}
