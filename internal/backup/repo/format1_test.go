package repo

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
)

// Create is Repository.Create. With r.raw, it then rewrites the new backup in format 1, for the tests of the readers.
func (r *rig) Create(ctx context.Context, cluster Cluster, o CreateOptions) (*Manifest, error) {
	m, err := r.Repository.Create(ctx, cluster, o)
	if m == nil || !r.raw {
		return m, err
	}
	r.rewriteRaw(&m.Contents)
	r.rewriteRaw(&m.Definitions)
	for _, chain := range m.Chains {
		if r.rewriteRaw(chain.last()); chain.Omitted != nil {
			r.rewriteRaw(chain.Omitted)
		}
	}
	m.Format = 0
	r.put(manifestName(m.ID), encode(m))
	return m, err
}

// rewriteRaw stores an archive without compression, file index, seal and copies.
func (r *rig) rewriteRaw(a *Archive) {
	stream := must(r.read(r.Context(), *a, r.keys))
	plain := must(io.ReadAll(stream))
	check(stream.Close())
	check(r.removeAll(r.Context(), a.Dir))
	x, tags := &index{Dir: a.Dir}, sha256.New()
	for piece := range slices.Chunk(plain, int(r.partSize)) {
		tags.Write(piece)
		data := must(r.options.Recipients.encrypt(piece))
		p := part{len(x.Parts), int64(len(data)), hex.EncodeToString(tags.Sum(nil)[:tagSize]), checksum(data), kindRaw}
		x.Parts = append(x.Parts, p)
		r.put(a.Dir+p.String(), data)
	}
	a.describe(x)
	r.put(a.Dir+indexName, encode(x))
}

// A chain of format 1 is continued, but an unfinished backup of that format is begun again.
func TestChainsAcrossFormats(t *testing.T) {
	r := newRig(t).encrypted()
	r.raw = true
	first := r.backUp()
	r.raw = false
	r.interrupt(errs.Unavailable)
	pending := must(r.Unfinished(t.Context()))
	pending.Format = 0
	r.put(unfinishedName, encode(pending))
	if m := r.backUp(); lengths(m) != "2 2" || !strings.Contains(r.notes, "discarding the unfinished backup "+pending.ID) {
		t.Errorf("chains of %s, after:\n%s", lengths(m), r.notes)
	}
	if !bytes.HasPrefix(r.object(manifestName(first.ID)), []byte(`{"unum_backup": 1`)) {
		t.Error("the first backup does not have format 1")
	}
	r.restorable()
}
