package repo

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
)

// seal says which parts form a volume's archive of format 2. It is written after them, and encrypted like them.
//
// An interrupted run can have stored other parts with the same numbers, whose frames are valid in that place too. The
// index and the manifest cannot rule those out, because anyone who can write to the destination can replace both.
type seal struct {
	Parts     []string `json:"parts"` // their tags, in order
	FileIndex []string `json:"file_index"`
	Omits     bool     `json:"omits,omitempty"` // the archive lacks files, and has a list of them beside it
}

func (s *seal) valid() bool { return len(s.Parts) > 0 && len(s.FileIndex) > 0 }

func tagsOf(parts []part) (tags []string) {
	for _, p := range parts {
		tags = append(tags, p.tag)
	}
	return tags
}

// matches reports whether an index lists exactly the sealed parts.
func (s *seal) matches(x *index) bool {
	return slices.Equal(s.Parts, tagsOf(x.Parts)) && allOfKind(x.Parts, kindCompressed) &&
		slices.Equal(s.FileIndex, tagsOf(x.FileIndex)) && allOfKind(x.FileIndex, kindFileIndex)
}

// selectFrom returns an index of the sealed parts. One that is not among the candidates has no checksum.
func (s *seal) selectFrom(dir string, candidates []part) *index {
	stored := map[part]part{}
	for _, p := range candidates {
		stored[p.content()] = p
	}
	find := func(tags []string, kind partKind) (parts []part) {
		for number, tag := range tags {
			parts = append(parts, stored[part{number: number, tag: tag, kind: kind}])
		}
		return parts
	}
	return &index{Dir: dir, Parts: find(s.Parts, kindCompressed), FileIndex: find(s.FileIndex, kindFileIndex)}
}

// writeSeal follows the last part of a volume's archive and of its file index.
func (w *archiveWriter) writeSeal(ctx context.Context, omits bool) (err error) {
	data := encode(&seal{Parts: tagsOf(w.index.Parts), FileIndex: tagsOf(w.index.FileIndex), Omits: omits})
	w.index.Seal, err = w.writeParts(ctx, bytes.NewReader(data), sha256.New(), kindSeal)
	return err
}

// readSeal returns the seal of an archive, or nil if the archive has none that can be read.
func (r *Repository) readSeal(ctx context.Context, x *index, keys Identities) (*seal, error) {
	if len(x.Seal) == 0 || !allOfKind(x.Seal, kindSeal) {
		return nil, nil
	}
	s := new(seal)
	data, err := r.readCopied(ctx, x.Dir, x.Seal, keys, maxIndex)
	if err == nil {
		err = decode("the seal of "+x.Dir, data, s)
	}
	switch {
	case isDamage(err):
		r.noteDamage(err, "the archive's file index cannot be used without it")
		return nil, nil
	case errors.Is(err, errWrongKey): // the search for a lost manifest's archives meets those of other recipients
		return nil, nil
	case err != nil:
		return nil, err
	}
	return s, nil
}

// trustedParts returns the parts of a volume's archive that a reader may use at any offset, and whether a seal has
// confirmed them. Without a seal there is no file index, because only reading the whole archive then checks it.
func (r *Repository) trustedParts(ctx context.Context, a Archive, keys Identities) (_ *index, sealed bool, _ error) {
	x, err := r.indexOrListing(ctx, a)
	if err != nil {
		return nil, false, err
	}
	s, err := r.readSeal(ctx, x, keys)
	if err != nil {
		return nil, false, err
	} else if s == nil {
		return &index{Dir: a.Dir, Parts: withoutStrayKinds(x.Parts)}, false, nil
	} else if s.matches(x) {
		return x, true, nil
	}
	stored, err := r.listParts(ctx, a.Dir)
	if err != nil {
		return nil, false, err
	}
	if a.Index == checksum(encode(x)) {
		r.noteDamage(errForeignParts(a), "only the archive's own parts are used")
	}
	if x = s.selectFrom(a.Dir, stored); slices.Contains(x.FileIndex, part{}) {
		x.FileIndex = nil
	}
	return x, true, nil
}

func errForeignParts(a Archive) error {
	return errs.E(errs.Corrupt, "", "", "%s lists other parts than the archive's seal", a.Dir+indexName)
}

// withoutStrayKinds treats the other parts of a compressed archive as missing. Only frames are tied to their place, and
// anyone can declare any object to be a raw part.
func withoutStrayKinds(parts []part) []part {
	if allOfKind(parts, kindRaw) {
		return parts
	}
	parts = slices.Clone(parts)
	for i, p := range parts {
		if p.kind != kindCompressed {
			parts[i] = part{}
		}
	}
	return parts
}
