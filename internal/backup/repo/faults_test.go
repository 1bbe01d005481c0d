package repo

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/archive"
)

// Damage to any object is named by a verification without the key, and spares the earlier backup. A restore by stream
// names it too, unless it does not need the object.
func TestEveryDamagedObjectIsNamed(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Backup)
	for i, r := range []*rig{newRig(t), newRig(t).encrypted(), newRig(t)} {
		r.raw = i == 2
		first, second, good := r.backUp(), r.backUp(), r.disk
		for _, name := range append(r.objects(dataDir+second.ID+"/"), manifestName(second.ID)) {
			for _, damage := range damages {
				r.insert(good.Clone())
				damage(r, name)
				_, err := r.restore("")
				ofVolume := strings.Contains(name, "/volume-")
				if strings.HasSuffix(name, ".part") && (ofVolume || r.raw) || ofVolume && strings.HasSuffix(name, indexName) {
					r.refused(err, errs.Corrupt, name)
				} else if err != nil {
					t.Fatalf("%s: %v", name, err)
				}
				result := must(r.Verify(t.Context(), "", nil))
				r.refused(result[1].Problem, errs.Corrupt, name)
				check(result[0].Problem)
				r.Prune(t.Context(), PruneOptions{Keep: Retention{Last: 1}}) // may refuse
				must(r.restore(first.ID))
			}
		}
	}
}

// A lost manifest costs neither its backup, nor lets an earlier one pass for the latest.
func TestLostManifests(t *testing.T) {
	r := newRig(t).encrypted()
	first, last := r.backUp(), r.backUp()
	r.put(manifestName(last.ID), bytes.Replace(r.object(manifestName(last.ID)), []byte("2"), []byte("3"), 1))
	damages["missing"](r, manifestName(first.ID))
	r.restorable(first.ID)
	damages["missing"](r, manifestName(last.ID))
	damages["missing"](r, last.Chains[0].last().Dir+indexName)
	_, err := r.restore("")
	r.refused(err, errs.Corrupt, last.ID)
	must(r.Open(t.Context(), last.ID, r.keys)).Close()
}

// Parts that are rearranged, with all public checksums recomputed, never give a wrong result.
func TestRearrangedParts(t *testing.T) {
	for _, kind := range []partKind{kindRaw, kindCompressed} {
		t.Run(string(kind), func(t *testing.T) { rearrangeParts(t, kind) })
	}
}

func rearrangeParts(t *testing.T, kind partKind) {
	r := newRig(t).encrypted()
	r.raw = kind == kindRaw
	tags := map[string]string{} // by checksum
	for range 8 {
		r.change()
	}
	first, _, last, good := r.backUp(), r.backUp(), r.backUp(), r.disk
	contentOf := func(a Archive) (parts [][]byte) {
		for _, p := range must(r.index(t.Context(), a)).Parts {
			tags[p.sum] = p.tag
			parts = append(parts, r.object(a.Dir+p.String()))
		}
		return parts
	}
	replace := func(a *Archive, parts ...[]byte) {
		x := &index{Dir: a.Dir}
		for i, data := range parts {
			x.Parts = append(x.Parts, part{i, int64(len(data)), tags[checksum(data)], checksum(data), kind})
			r.put(a.Dir+x.Parts[i].String(), data)
		}
		a.describe(x)
		r.put(a.Dir+indexName, encode(x))
	}
	p := contentOf(first.Chains[0].Archives[0])
	for name, edit := range map[string]func(*Manifest, *Chain){
		"":                  func(_ *Manifest, c *Chain) { replace(&c.Archives[0], p...) },
		"swapped parts":     func(_ *Manifest, c *Chain) { replace(&c.Archives[0], append([][]byte{p[0], p[2], p[1]}, p[3:]...)...) },
		"no first part":     func(_ *Manifest, c *Chain) { replace(&c.Archives[0], p[1:]...) },
		"no last parts":     func(_ *Manifest, c *Chain) { replace(&c.Archives[0], p[:2]...) },
		"no parts":          func(_ *Manifest, c *Chain) { replace(c.last()) },
		"another volume's":  func(m *Manifest, c *Chain) { replace(c.last(), contentOf(*m.Chains[1].last())...) },
		"skipped increment": func(_ *Manifest, c *Chain) { c.Archives = slices.Delete(c.Archives, 1, 2) },
		"no full archive":   func(_ *Manifest, c *Chain) { c.Archives = c.Archives[1:] },
		"dropped volume":    func(m *Manifest, _ *Chain) { m.Chains = m.Chains[:1] },
		"old definitions":   func(m *Manifest, _ *Chain) { replace(&m.Definitions, contentOf(first.Definitions)...) },
		"old contents":      func(m *Manifest, _ *Chain) { replace(&m.Contents, contentOf(first.Contents)...) },
		"old volume": func(_ *Manifest, c *Chain) {
			c.Archives[0].Dir, c.Archives = c.last().Dir, c.Archives[:1]
			replace(c.last(), p...)
		},
	} {
		r.insert(good.Clone())
		m := must(r.manifest(t.Context(), last.ID))
		edit(m, &m.Chains[0])
		r.put(manifestName(m.ID), encode(m))
		_, err := r.restore("")
		problem := must(r.Verify(t.Context(), "", r.keys))[2].Problem
		if want := name != ""; errs.Has(err, errs.Corrupt) != want || errs.Has(problem, errs.Corrupt) != want {
			t.Errorf("%q: restore: %v; verify: %v", name, err, problem)
		}
		if lost, err := r.findLosses(); (len(lost) > 0 || err != nil) != (name != "" && name != "old definitions" && name != "no parts") {
			t.Errorf("%q: a restore by index loses %v: %v", name, lost, err)
		}
		if keyless := must(r.Verify(t.Context(), "", nil))[2].Problem; keyless == nil && (name == "swapped parts" || name == "old definitions") {
			t.Errorf("%q: a verification without the key has cleared the mark", name)
		}
	}
}

// findLosses reads the first volume of the latest backup by index.
func (r *rig) findLosses() ([]archive.Loss, error) {
	b, err := r.Open(r.Context(), "", r.keys)
	if err != nil {
		return nil, err
	}
	defer b.Close()
	chain, err := b.OpenChain(r.Context(), b.Volumes[0])
	if err != nil || b.Unplaced != nil {
		return nil, cmp.Or(err, b.Unplaced)
	}
	return archive.FindLosses(r.Context(), archive.Selection{Chain: chain})
}

// The disk fills up, or the power fails, at each change that a first and a later backup make.
func TestFaultsWhileWriting(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Backup)
	for earlier := range 2 {
		for _, errno := range []error{syscall.ENOSPC, syscall.EIO} {
			for at, fired := int64(1), true; fired && !t.Failed(); at += testenv.Pick[int64](7, 1, 1) {
				fired = false
				t.Run(fmt.Sprint(earlier, errno, at), func(t *testing.T) { fired = newRig(t).survives(earlier, disk.Fault{At: at, Err: errno}) })
			}
		}
	}
}

// survives checks the recovery from a fault, where EIO stands for a power loss, and reports whether it occurred.
func (r *rig) survives(earlier int, fault disk.Fault) bool {
	var safe []string
	for range earlier {
		safe = append(safe, r.backUp().ID)
	}
	r.change()
	failing := disk.NewFailing(r.disk, fault)
	r.use(failing, "/repo")
	if m, err := r.Create(r.Context(), r, r.options); err == nil {
		safe = append(safe, m.ID)
	} else {
		r.refused(err, errs.ClassOf(fault.Err), "")
	}
	after := []*disk.Mem{r.disk.Clone()}
	if fault.Err == syscall.EIO {
		after = []*disk.Mem{r.disk.Crash(0), r.disk.Crash(uint64(fault.At))}
	}
	for _, d := range after {
		if r.insert(d); len(safe) > 0 {
			r.restorable(safe...)
		}
	}
	if r.backUp().Full() && earlier > 0 || len(must(r.Snapshots(r.Context()))) != 2 {
		r.Fatalf("after %s, the base was lost or snapshots remain:\n%s", failing.Fired(), r.notes)
	}
	r.restorable(safe...)
	return failing.Fired() != ""
}

func TestPowerLossWhilePruning(t *testing.T) {
	r := newRig(t)
	r.options.FullEvery = 2
	_, _, _, last, full := r.backUp(), r.backUp(), r.backUp(), r.backUp(), r.disk
	synctest.Test(t, func(t *testing.T) { r.T = t; r.crashPrunes(t, last, full) }) // a restore waits for a dead prune
}

func (r *rig) crashPrunes(t *testing.T, last *Manifest, full *disk.Mem) {
	var needed []string
	for _, a := range last.archives() {
		needed = append(needed, r.objects(a.Dir)...)
	}
	slices.Sort(needed)
	rule := PruneOptions{Keep: Retention{Last: 1}}
	for at, done := int64(1), false; !done; at++ {
		d := full.Clone()
		r.use(disk.NewFailing(d, disk.Fault{At: at, Err: syscall.EIO}), "/repo")
		_, err := r.Prune(t.Context(), rule)
		done = err == nil
		for _, seed := range []uint64{0, uint64(at)} {
			r.insert(d.Crash(seed))
			r.restorable(last.ID)
			must(r.Prune(t.Context(), rule))
			if left := r.objects(dataDir); !slices.Equal(left, needed) {
				t.Fatalf("after a crash at change %d: %v remain, want %v", at, left, needed)
			}
		}
	}
}
