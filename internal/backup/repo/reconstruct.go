package repo

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/archive"
)

// The small objects that describe a backup repeat what its archives say. A restore reconstructs one that is damaged.

// noteDamage tells the user, once, of damage that has cost no data.
func (r *Repository) noteDamage(damage error, workaround string) {
	if line := errs.Line(damage); !r.noted[line] {
		r.noted[line] = true
		r.progress.Notef("%s; %s", line, workaround)
	}
}

// indexOrListing returns an archive's index, or else what the names of its parts say. A part that is missing, or whose
// number two parts have, then has no checksum.
func (r *Repository) indexOrListing(ctx context.Context, a Archive) (*index, error) {
	if r.appendOnly && a.Index == "" { // the manifest is lost, and only the index tells parts from leftovers
		if _, err := r.finished(ctx, &a); err != nil {
			return nil, err
		}
	}
	x, damage := r.index(ctx, a)
	if !isDamage(damage) {
		return x, damage
	}
	stored, err := r.listParts(ctx, a.Dir)
	if err != nil {
		return nil, err
	}
	if a.Index != "" {
		r.noteDamage(damage, "the names of the parts are used instead")
	}
	x = &index{Dir: a.Dir}
	ambiguous := map[part]bool{}
	for _, p := range stored {
		list, slot := &x.Parts, part{number: p.number}
		switch p.kind {
		case kindFileIndex:
			list, slot.kind = &x.FileIndex, p.kind
		case kindSeal:
			list, slot.kind = &x.Seal, p.kind
		}
		*list = append(*list, make([]part, max(0, p.number+1-len(*list)))...)
		if other := (*list)[p.number]; ambiguous[slot] || other.sum != "" && other.tag != p.tag {
			p, ambiguous[slot] = part{}, true
		}
		(*list)[slot.number] = p
	}
	return x, nil
}

// listParts returns the parts of which an archive's directory has the original or the copy, in no order.
func (r *Repository) listParts(ctx context.Context, dir string) (parts []part, _ error) {
	names, err := r.store.List(ctx, dir)
	for name := range names {
		var p part
		if p.UnmarshalText([]byte(strings.TrimSuffix(name, copySuffix))) == nil && p.number >= 0 && p.number < maxParts {
			parts = append(parts, p)
		}
	}
	return parts, err
}

// head returns the head of a volume's archive.
func (r *Repository) head(ctx context.Context, a Archive, keys Identities) (*archive.Head, error) {
	s, err := r.openStored(ctx, a, keys)
	if err != nil {
		return nil, err
	}
	h, err := archive.NewReader(io.NewSectionReader(s.Data, 0, math.MaxInt64)).Next()
	if isDamage(err) && s.Index != nil {
		h, err = s.Head(ctx)
	}
	if errs.Has(err, errs.Invalid) || err == nil && h == nil {
		return nil, errDamaged(a.Dir, "its beginning is lost")
	}
	return h, err
}

// hasDamagedVersion reports whether a manifest that claims a later format is one of a known format, except for the
// version in its envelope, which no checksum covers. A later format would also be named in the body.
func (r *Repository) hasDamagedVersion(ctx context.Context, id string) bool {
	var e envelope
	m := new(Manifest)
	data, err := r.get(ctx, manifestName(id), maxManifest)
	return err == nil && json.Unmarshal(data, &e) == nil && json.Unmarshal(e.Body, m) == nil && m.valid() && bytes.Contains(encode(m), e.Body)
}

// unlistedBackup returns the ID of a backup after the latest listed one that has lost both its manifest and the index
// by which listed would recognize it, or "". It reads in the same order as listed.
func (r *Repository) unlistedBackup(ctx context.Context) (string, error) {
	written, err := r.ids(ctx, dataDir, "/")
	if err != nil || len(written) == 0 {
		return "", err
	}
	last := written[len(written)-1]
	root, err := r.store.List(ctx, archiveDir(last, volumeName(0)))
	if err != nil || len(root) == 0 {
		return "", err
	}
	if unfinished, err := r.Unfinished(ctx); err != nil || unfinished != nil {
		return "", err
	}
	ids, err := r.listed(ctx)
	if err != nil || len(ids) > 0 && ids[len(ids)-1] >= last {
		return "", err
	}
	return last, nil
}

// reconstructManifest finds a backup's archives without its manifest. Each increment names the snapshot of its base.
func (r *Repository) reconstructManifest(ctx context.Context, id string, keys Identities) (*Manifest, error) {
	m := &Manifest{ID: id, Contents: Archive{Dir: archiveDir(id, contentsName)}, Definitions: Archive{Dir: archiveDir(id, definitionsName)}}
	m.Time, _ = time.Parse(idLayout, id) // the caller has checked it
	var owner config
	if r.load(ctx, configName, &owner) == nil {
		m.Cluster = owner.Cluster
	}
	if len(keys) > 0 {
		m.Recipients = "unknown"
	}
	table, err := r.readContents(ctx, m, keys)
	if err != nil {
		return nil, err
	}
	ids, err := r.ids(ctx, dataDir, "/")
	if err != nil {
		return nil, err
	}
	dirs, err := r.store.List(ctx, dataDir+id+"/")
	if err != nil {
		return nil, err
	}
	ids = slices.DeleteFunc(ids, func(other string) bool { return other > id })
	for _, v := range table.Volumes {
		chain := Chain{Number: v.Number}
		if chain.Archives, err = r.reconstructChain(ctx, ids, v, keys); isDamage(err) {
			m.Failed = append(m.Failed, v.Number)
			continue
		} else if err != nil {
			return nil, err
		}
		if _, ok := dirs[strings.TrimPrefix(omittedDir(id, v.Number), dataDir+id+"/")]; ok {
			chain.Omitted = &Archive{Dir: omittedDir(id, v.Number)}
		}
		m.Chains = append(m.Chains, chain)
	}
	return m, nil
}

// reconstructChain searches the backups with these IDs, from the last one back, for the archives of a volume.
func (r *Repository) reconstructChain(ctx context.Context, ids []string, v Volume, keys Identities) (chain []Archive, _ error) {
	wanted := v.Taken
	for _, id := range slices.Backward(ids) {
		a := Archive{Dir: archiveDir(id, volumeName(v.Number))}
		h, err := r.head(ctx, a, keys)
		if err != nil && !isDamage(err) {
			return nil, err
		} else if err != nil || h.Snapshot.Time != wanted {
			continue
		}
		a.Snapshot, a.Taken = h.Snapshot.Name, h.Snapshot.Time
		if _, err := r.finished(ctx, &a); err != nil { // which fills in a, if its index is intact
			return nil, err
		}
		if chain = slices.Insert(chain, 0, a); h.Since == nil {
			return chain, nil
		}
		wanted = h.Since.Time
	}
	return nil, errMissing("an archive of volume " + v.Name)
}

// reconstructVolumes names the volumes of a backup whose table of contents is lost. Their mount points stay unknown.
func (r *Repository) reconstructVolumes(ctx context.Context, m *Manifest, keys Identities) (volumes []Volume, _ error) {
	for _, c := range m.Chains {
		h, err := r.head(ctx, *c.last(), keys)
		if err == nil {
			volumes = append(volumes, Volume{Number: c.Number, Name: h.Volume, Taken: c.last().Taken})
		} else if !isDamage(err) {
			return nil, err
		}
	}
	return volumes, nil
}
