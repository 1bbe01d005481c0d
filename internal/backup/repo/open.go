package repo

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/archive"
)

// Backup is a backup that can be read.
type Backup struct {
	*Manifest
	Mount       string   // where the cluster's file system was mounted
	Volumes     []Volume // parents first
	LostVolumes []Volume // as Capture.Lost
	// Unplaced is the damage that has cost the table of contents, if any. Mount and the volumes' paths are then unknown.
	Unplaced error

	repo           *Repository
	keys           Identities
	definitionsSum string
	manifestLost   bool // Manifest was reconstructed
	release        func()
}

// Close lets Prune remove the backup.
func (b *Backup) Close() { b.release() }

// Open returns a backup, or the latest one if id is empty. It never falls back to an earlier one.
// The caller closes it.
func (r *Repository) Open(ctx context.Context, id string, keys Identities) (*Backup, error) {
	id, err := r.selectedForRestore(ctx, id)
	if err != nil {
		return nil, err
	}
	release, err := r.protect(ctx, id)
	if err != nil {
		return nil, err
	}
	b, err := r.openProtected(ctx, id, keys)
	if err != nil {
		release()
		return nil, err
	}
	b.release = release
	return b, nil
}

// selectedForRestore is selected for one backup. It also accepts a backup that is not listed because its manifest is lost.
func (r *Repository) selectedForRestore(ctx context.Context, id string) (string, error) {
	unlisted, err := r.unlistedBackup(ctx)
	if err != nil || unlisted != "" && unlisted == id {
		return unlisted, err
	} else if unlisted != "" && id == "" { // or its removal was interrupted
		return "", errs.E(errs.Corrupt, "", "", "the latest backup, %s, has lost its manifest and more", unlisted).WithRemedy("choose it or another one with --backup ID")
	}
	ids, err := r.selected(ctx, id)
	if err == nil {
		return ids[len(ids)-1], nil
	}
	if all, _ := r.listed(ctx); errs.Has(err, errs.NotFound) && validID(id) && len(all) > 0 && id < all[len(all)-1] {
		if _, missing := r.get(ctx, archiveDir(id, contentsName)+indexName, maxIndex); missing == nil { // Prune removes it
			return id, nil
		}
	}
	return "", err
}

func (r *Repository) openProtected(ctx context.Context, id string, keys Identities) (*Backup, error) {
	if _, err := r.selectedForRestore(ctx, id); err != nil {
		return nil, err
	}
	m, err := r.manifest(ctx, id)
	if errs.Has(err, errs.NotSupported) && r.hasDamagedVersion(ctx, id) {
		err = errDamaged(manifestName(id), "its version is wrong")
	}
	manifestLost := isDamage(err)
	if manifestLost {
		if found, failed := r.reconstructManifest(ctx, id, keys); failed == nil && len(found.Chains) > 0 {
			r.noteDamage(err, "the backup's archives are used instead")
			m, err = found, nil
		} else if failed != nil && !isDamage(failed) {
			err = failed
		}
	}
	switch {
	case err != nil:
		return nil, err
	case m.Encrypted() && len(keys) == 0:
		return nil, errs.E(errs.Unauthorized, "", "", "backup %s is encrypted", m.ID).WithRemedy("add --identity KEYFILE")
	case !m.Encrypted() && len(keys) > 0: // anyone who can write to the destination could have put it there
		return nil, errs.E(errs.Unauthorized, "", "", "backup %s is not encrypted", m.ID).WithRemedy("if you expected that, omit --identity")
	}
	b, err := r.openDespiteDamage(ctx, m, keys)
	if err != nil {
		return nil, err
	}
	b.manifestLost = manifestLost
	return b, nil
}

// openDespiteDamage is open for a backup that may have lost its table of contents.
func (r *Repository) openDespiteDamage(ctx context.Context, m *Manifest, keys Identities) (*Backup, error) {
	table, damage := r.readContents(ctx, m, keys)
	if damage == nil {
		return r.newBackup(m, table, keys)
	} else if !isDamage(damage) {
		return nil, damage
	}
	volumes, err := r.reconstructVolumes(ctx, m, keys)
	if err != nil || len(volumes) == 0 {
		return nil, cmp.Or(err, damage)
	}
	return &Backup{Manifest: m, Volumes: volumes, Unplaced: damage, repo: r, keys: keys}, nil
}

func (r *Repository) readContents(ctx context.Context, m *Manifest, keys Identities) (*contents, error) {
	data, err := r.readBytes(ctx, m.Contents, keys, maxManifest)
	if err != nil {
		return nil, err
	}
	c := new(contents)
	return c, decode(m.Contents.Dir, data, c)
}

// open is for a backup whose manifest and table of contents must be intact.
func (r *Repository) open(ctx context.Context, m *Manifest, keys Identities) (*Backup, error) {
	table, err := r.readContents(ctx, m, keys)
	if err != nil {
		return nil, err
	}
	return r.newBackup(m, table, keys)
}

func (r *Repository) newBackup(m *Manifest, c *contents, keys Identities) (*Backup, error) {
	matches := c.ID == m.ID && len(c.Volumes) == len(m.Chains)+len(m.Failed)
	for _, v := range c.Volumes {
		chain := m.chain(v.Number)
		matches = matches && (chain == nil && slices.Contains(m.Failed, v.Number) || chain != nil && chain.last().Taken == v.Taken)
	}
	if !matches {
		return nil, errDamaged(manifestName(m.ID), "it does not match the backup's contents")
	}
	return &Backup{Manifest: m, Mount: c.Mount, Volumes: c.Volumes, LostVolumes: c.Lost, repo: r, keys: keys, definitionsSum: c.Definitions}, nil
}

// ReadDefinitions returns the cluster's definitions.
func (b *Backup) ReadDefinitions(ctx context.Context) ([]byte, error) {
	if b.Unplaced != nil {
		return nil, b.Unplaced
	}
	data, err := b.repo.readBytes(ctx, b.Definitions, b.keys, maxDefinitions)
	if err == nil && checksum(data) != b.definitionsSum {
		return nil, errDamaged(b.Definitions.Dir, "it belongs to another backup")
	}
	return data, err
}

// Archives returns a volume's chain. That is empty if Has fails.
func (b *Backup) Archives(v Volume) []Archive {
	if chain := b.chain(v.Number); chain != nil {
		return chain.Archives
	}
	return nil
}

// Has is an error if the backup is partial and lacks a volume.
func (b *Backup) Has(v Volume) error {
	if b.chain(v.Number) == nil {
		return errs.E(errs.Corrupt, "", "", "backup %s lacks volume %s, which could not be read", b.ID, v.Name)
	}
	return nil
}

// Complete checks that no part of these volumes is missing or truncated.
func (b *Backup) Complete(ctx context.Context, volumes ...Volume) error {
	for _, v := range volumes {
		if err := b.Has(v); err != nil {
			return err
		}
		for _, a := range b.Archives(v) {
			if _, err := b.repo.complete(ctx, a); err != nil {
				return errs.Wrap(err, "volume", v.Name)
			}
		}
	}
	return nil
}

// Read returns the i-th archive of a volume's chain, after checking that it belongs there.
func (b *Backup) Read(ctx context.Context, v Volume, i int) (io.ReadCloser, error) {
	chain := b.Archives(v)
	b.repo.progress.Begin(fmt.Sprintf("volume %s, archive %d of %d", v.Name, i+1, len(chain)), uint64(chain[i].Size))
	in, err := b.repo.read(ctx, chain[i], b.keys)
	if err != nil {
		return nil, err
	}
	var start bytes.Buffer
	h, err := archive.NewReader(io.TeeReader(in, &start)).Next()
	if errs.Has(err, errs.Invalid) && start.Len() > 0 || err == nil && (h.Volume != v.Name || !follows(h, chain[:i+1])) {
		err = errOtherArchive(chain[i])
	}
	if err != nil {
		in.Close()
		return nil, err
	}
	return struct {
		io.Reader
		io.Closer
	}{io.MultiReader(&start, in), in}, nil
}

func errOtherArchive(a Archive) error {
	return errDamaged(a.Dir, "it is not the archive that the manifest describes")
}

// follows reports whether h is the head of a chain's last archive.
func follows(h *archive.Head, chain []Archive) bool {
	last := len(chain) - 1
	if h.Snapshot != chain[last].SnapshotID() || (h.Since == nil) != (last == 0) {
		return false
	}
	return last == 0 || *h.Since == chain[last-1].SnapshotID()
}

// ReadChain returns the concatenated archives of a volume, from the i-th on. It ends with ctx.
func (b *Backup) ReadChain(ctx context.Context, v Volume, i int) io.Reader {
	r, w := io.Pipe()
	stop := context.AfterFunc(ctx, func() { w.CloseWithError(context.Cause(ctx)) })
	go func() {
		defer stop()
		err := b.Has(v)
		for ; err == nil && i < len(b.Archives(v)); i++ {
			var in io.ReadCloser
			if in, err = b.Read(ctx, v, i); err == nil {
				_, err = io.CopyBuffer(w, in, make([]byte, min(chainBuffer-1, b.Archives(v)[i].Size)+1))
				in.Close()
			}
		}
		w.CloseWithError(err)
	}()
	return r
}

// chainBuffer is how many bytes ReadChain passes to its reader at a time.
const chainBuffer = 1 << 20
