package repo

import (
	"cmp"
	"context"
	"errors"
	"io"

	"github.com/unum-os/unum/internal/fs/archive"
)

// Verify reads every byte of one backup, or of all if id is empty. Of an encrypted backup it can check
// only the stored checksums without keys. It marks damaged archives, so that no increment builds on them.
func (r *Repository) Verify(ctx context.Context, id string, keys Identities) ([]Status, error) {
	if _, err := r.selected(ctx, id); err != nil { // before protect writes anything
		return nil, err
	}
	release, err := r.protect(ctx, cmp.Or(id, readingAll))
	if err != nil {
		return nil, err
	}
	defer release()
	ids, err := r.selected(ctx, id)
	if err != nil {
		return nil, err
	}
	v := verifier{r, results{}, map[Archive]*archive.Head{}}
	marks := results{}
	all, err := r.survey(ctx, ids, func(m *Manifest) error {
		switch {
		case !m.Encrypted():
			return v.decoded(ctx, m, nil)
		case len(keys) > 0:
			return v.decoded(ctx, m, keys)
		}
		if err := v.stored(ctx, m.archives()); err != nil {
			return err
		}
		return r.intact(ctx, marks, m.archives())
	})
	if err != nil || id != "" {
		return all, err
	}
	return r.withUnlisted(ctx, all)
}

type verifier struct {
	*Repository
	known results
	heads map[Archive]*archive.Head // an archive is read once, but must fit every chain that names it
}

// The marks of the two kinds of checks.
const (
	markStored  = ""
	markDecoded = "decoded\n"
)

// archive runs a check once for an archive, and records the result.
func (v verifier) archive(ctx context.Context, a Archive, mark string, check func() error) error {
	return v.known.of(a, func() error {
		if _, err := v.complete(ctx, a); err != nil {
			return err // everyone sees this without a mark
		}
		return v.record(ctx, a, mark, check())
	})
}

// record sets or clears an archive's mark, and returns the result. Matching checksums do not clear what decoding found.
func (v verifier) record(ctx context.Context, a Archive, mark string, result error) error {
	old, unmarked := v.store.Get(ctx, a.Dir+damagedName, int64(len(markDecoded)))
	var err error
	switch {
	case isDamage(result) && unmarked != nil:
		err = v.store.Put(ctx, a.Dir+damagedName, []byte(mark))
	case result == nil && unmarked == nil && (mark == markDecoded || string(old) == markStored):
		err = v.store.Delete(ctx, a.Dir+damagedName)
	}
	if err != nil {
		v.progress.Notef("the result cannot be recorded, so make the next backup with --full: %v", err)
	}
	return result
}

// stored checks the checksums of parts. It continues after damage, so that all of it is marked.
func (v verifier) stored(ctx context.Context, archives []Archive) (damage error) {
	for _, a := range archives {
		err := v.archive(ctx, a, markStored, func() error {
			v.progress.Begin(a.Dir, uint64(a.Size))
			return v.readEach(ctx, a, func(ctx context.Context, o object) ([]byte, error) { return v.getStored(ctx, a.Dir, o) })
		})
		if err != nil && !isDamage(err) {
			return err
		}
		damage = errors.Join(damage, err)
	}
	return damage
}

// readEach calls get for all objects of an archive, several at a time.
func (v verifier) readEach(ctx context.Context, a Archive, get func(context.Context, object) ([]byte, error)) error {
	x, err := v.index(ctx, a)
	if err != nil {
		return err
	}
	in := readObjects(ctx, x.objects(), get)
	defer in.Close()
	_, err = io.Copy(io.Discard, in)
	return err
}

// fileIndexAndSeal decodes both copies of an archive's file index and seal, and compares the seal with the index.
func (v verifier) fileIndexAndSeal(ctx context.Context, a Archive, keys Identities) error {
	err := v.readEach(ctx, a, func(ctx context.Context, o object) ([]byte, error) {
		if !o.kind.describesArchive() {
			return nil, nil
		}
		return v.getPlain(ctx, a.Dir, o, keys)
	})
	if err != nil {
		return err
	}
	x, err := v.index(ctx, a)
	if err != nil {
		return err
	}
	s, err := v.readSeal(ctx, x, keys)
	if s != nil && !s.matches(x) {
		return errForeignParts(a)
	}
	return err
}

// decoded reads a backup as a restore would.
func (v verifier) decoded(ctx context.Context, m *Manifest, keys Identities) error {
	if v.stored(ctx, []Archive{m.Contents, m.Definitions}) != nil {
		return v.stored(ctx, m.archives())
	}
	b, err := v.open(ctx, m, keys)
	if err == nil {
		_, err = b.ReadDefinitions(ctx)
	}
	if v.record(ctx, m.Contents, markDecoded, err) != nil {
		return err
	}
	var damage error
	for _, volume := range b.Volumes {
		_, err := b.Omitted(ctx, volume)
		if err == nil && b.omits(volume.Number) { // reading the list needs only one of its copies
			err = v.stored(ctx, []Archive{*b.chain(volume.Number).Omitted})
		}
		if isDamage(err) {
			damage = errors.Join(damage, err)
		} else if err != nil {
			return err
		}
		for i, a := range b.Archives(volume) {
			err := v.archive(ctx, a, markDecoded, func() (err error) {
				if v.heads[a], err = b.scan(ctx, volume, i); err != nil {
					return err
				}
				return v.fileIndexAndSeal(ctx, a, keys)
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
func (b *Backup) scan(ctx context.Context, v Volume, i int) (*archive.Head, error) {
	in, err := b.Read(ctx, v, i)
	if err != nil {
		return nil, err
	}
	defer in.Close()
	r := archive.NewReader(in)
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
