package repo

import (
	"context"
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/archive"
)

// openedChains has the chain that OpenChain has returned last for each volume. The next backup's chain probably shares
// archives with it, and one without a file index should be read only once.
type openedChains struct {
	volumes         map[uint32]map[Archive]*archive.Stored
	data, fileIndex streamCache
}

// OpenChain returns the archives of a volume for reading by index, which contains damage. They use ctx.
func (b *Backup) OpenChain(ctx context.Context, v Volume) (chain []*archive.Stored, _ error) {
	if err := b.Has(v); err != nil {
		return nil, err
	}
	archives, earlier, opened := b.Archives(v), b.repo.opened.volumes[v.Number], map[Archive]*archive.Stored{}
	b.repo.opened.volumes[v.Number] = opened
	for i, a := range archives {
		s := earlier[a]
		if s == nil {
			var err error
			if s, err = b.repo.openStored(ctx, a, b.keys); err != nil {
				return nil, err
			}
			s.Check = func(h *archive.Head) error {
				if h.Volume != v.Name || !follows(h, archives[:i+1]) {
					return errOtherArchive(a)
				}
				return nil
			}
		}
		opened[a], chain = s, append(chain, s)
	}
	return chain, nil
}

// openStored opens a volume's archive for reading at any offset.
func (r *Repository) openStored(ctx context.Context, a Archive, keys Identities) (*archive.Stored, error) {
	x, sealed, err := r.trustedParts(ctx, a, keys)
	if err != nil {
		return nil, err
	}
	s := &archive.Stored{Data: &stream{ctx, r, keys, a.Dir, x.Parts, &r.opened.data, sealed}}
	if len(x.FileIndex) > 0 {
		s.Index = &stream{ctx, r, keys, a.Dir, x.FileIndex, &r.opened.fileIndex, sealed}
	}
	s.Scanning = func(cause error) {
		if cause != nil {
			r.noteDamage(cause, "the whole archive is read instead")
		}
		r.progress.Begin(fmt.Sprint("reading ", a.Dir, ", which has no usable file index"), uint64(a.Size))
	}
	return s, nil
}

// CheckAuthentic is an error if a chain that has been read could have had its parts rearranged unnoticed. Without a
// seal, only the final checksum of an archive reveals that, and damage keeps it from being compared.
func (b *Backup) CheckAuthentic(v Volume, chain []*archive.Stored) error {
	for i, s := range chain {
		if !s.Data.(*stream).sealed && b.Encrypted() && s.Unchecked() {
			return errs.E(errs.Corrupt, "", "", "%s is damaged, so the order of its parts could not be authenticated", b.Archives(v)[i].Dir)
		}
	}
	return nil
}

// allOfKind ignores missing parts.
func allOfKind(parts []part, kind partKind) bool {
	return !slices.ContainsFunc(parts, func(p part) bool { return p.sum != "" && p.kind != kind })
}
