package repo

import (
	"bytes"
	"io"
	"path"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/unum-os/unum/internal/base/errs"
)

// resumedAfterOtherStream makes an append-only backup whose archive has two unused parts of a run with another stream.
// The stream differs in the first of them. It returns the backup that was resumed.
func resumedAfterOtherStream(t *testing.T) (r *tree, m *Manifest, unused []part) {
	r = newTree(newRig(t).encrypted(), 0)
	r.options.AppendOnly = true
	r.write("large", 0, 5*r.sizes[0])
	r.write("more", 0, 3*r.sizes[0])
	r.tamper = func(_ string, stream []byte) io.Reader {
		stream[3*r.sizes[0]+100] ^= 1
		return io.MultiReader(bytes.NewReader(stream[:5*r.sizes[0]]), iotest.ErrReader(errs.Unavailable.Err()))
	}
	r.refused(r.try(), errs.Unavailable, "")
	r.tamper, unused = nil, make([]part, 2)
	for _, p := range must(r.listParts(t.Context(), must(r.Unfinished(t.Context())).chain(0).last().Dir)) {
		if p.number >= 3 {
			unused[p.number-3] = p
		}
	}
	m = must(r.Create(t.Context(), r.rig, r.options))
	r.insert(r.disk)
	return r, m, unused
}

// relist edits the index of a backup's first archive, and recomputes the public checksums.
func (r *rig) relist(m *Manifest, edit func(*index)) {
	a := &m.chain(0).Archives[0]
	x := must(r.index(r.Context(), *a))
	edit(x)
	a.describe(x)
	r.put(a.Dir+indexName, encode(x))
	r.put(manifestName(m.ID), encode(m))
}

// remove deletes the objects of a directory whose names contain a text.
func (r *rig) remove(dir, text string) {
	for _, name := range r.objects(dir) {
		if strings.Contains(path.Base(name), text) {
			damages["missing"](r, name)
		}
	}
}

func (t *tree) restoresLargeFile() {
	t.Helper()
	t.insert(t.disk)
	if files, lost, err := t.extract("large"); err != nil || !bytes.Equal(files[""], t.paths["large"].content) {
		t.Errorf("restored %d files, but not the right one, and lost %v: %v", len(files), lost, err)
	}
}

func TestSubstitutedPartGivesNoWrongByte(t *testing.T) {
	r, m, unused := resumedAfterOtherStream(t)
	dir, own := m.chain(0).Archives[0].Dir, []part{}
	r.relist(m, func(x *index) { own = append(own, x.Parts...); copy(x.Parts[3:], unused) })
	if r.restoresLargeFile(); !strings.Contains(r.notes, "other parts than the archive's seal") {
		t.Errorf("the substitution is not mentioned:\n%s", r.notes)
	}
	r.remove(dir, own[3].tag)
	r.remove(dir, own[4].tag)
	r.refusesLargeFile()

	// Without the seal the whole archive is read, and further damage keeps its checksum from being compared.
	r.remove(dir, string(kindSeal))
	r.remove(dir, own[7].tag)
	r.refusesLargeFile()
}

func TestSealTellsPartsFromLeftovers(t *testing.T) {
	r, m, _ := resumedAfterOtherStream(t)
	r.remove(m.chain(0).Archives[0].Dir, indexName)
	r.restoresLargeFile()
}

func TestLostSealCostsNoFile(t *testing.T) {
	r := withLargeFile(newRig(t).encrypted())
	r.remove(must(r.Create(t.Context(), r.rig, r.options)).chain(0).last().Dir, string(kindSeal))
	r.restoresLargeFile()
}

// Reading the whole archive checks its data, but not its file index.
func TestVerifyComparesTheSeal(t *testing.T) {
	r := newTree(newRig(t).encrypted(), 0)
	for range 100 {
		r.changeRandomly()
	}
	r.relist(must(r.Create(t.Context(), r.rig, r.options)), func(x *index) { x.FileIndex = x.FileIndex[:1] })
	r.refused(must(r.Verify(t.Context(), "", r.keys))[0].Problem, errs.Corrupt, "seal")
}
