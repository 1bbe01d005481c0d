package repo

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/backup/dest"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

func (r *rig) Borrow(_ context.Context, name ids.BlockName, _ bool) ([]byte, func(), error) {
	return r.blocks[name], func() {}, r.blockErr
}

// lose adds an unreadable file to the second volume. It is not among the files that a restore expects.
func (r *rig) lose(class errs.Class) {
	v := r.volumes["private"]
	do := func(op meta.Op) ids.Inode {
		v.seq++
		return v.apply(meta.Command{Session: v.session, Seq: v.seq, Acked: v.seq, Ops: []meta.Op{op}}).Ops[0].Ino
	}
	file := do(meta.Op{Kind: meta.OpCreate, Parent: v.id.Root(), Name: "lost-file", Mode: unix.S_IFREG})
	do(meta.Op{Kind: meta.OpWrite, Ino: file, Extents: []meta.Extent{{Len: 1, Block: &ids.BlockName{1}}}})
	r.blockErr = class.Err()
}

// lacksLostFile checks that all backups but the first have everything else, and say what they lack.
func (r *rig) lacksLostFile() {
	r.Helper()
	r.restorable()
	for _, s := range must(r.Verify(r.Context(), "", r.keys))[1:] {
		b := must(r.Open(r.Context(), s.ID, r.keys))
		defer b.Close()
		if paths := must(b.Omitted(r.Context(), b.Volumes[1])); !errors.Is(s.Problem, ErrOmitted) || !slices.Equal(paths, []string{"lost-file"}) {
			r.Fatalf("backup %s lacks %q: %v", s.ID, paths, s.Problem)
		}
	}
}

func TestLostFileSparesItsVolume(t *testing.T) {
	r := newRig(t).encrypted()
	complete := r.backUp()
	r.lose(errs.IO)
	for range 2 {
		r.change()
		r.notes = ""
		if r.refused(r.try(), errs.Corrupt, "left out"); !strings.Contains(r.notes, "left out of volume private: lost-file") {
			t.Errorf("the file is not named:\n%s", r.notes)
		}
	}
	if removed := must(r.Prune(t.Context(), PruneOptions{Keep: Retention{Last: 1}})); len(removed) != 1 || removed[0] == complete.ID {
		t.Errorf("pruned %v, want the first partial backup", removed)
	}
	r.lacksLostFile()
	for _, name := range r.objects("") {
		if bytes.Contains(r.object(name), []byte("lost-file")) {
			t.Errorf("%s shows the name", name)
		}
	}
	r.blockErr, r.files = nil, append(r.files, "private/lost-file") // it is back, but has not changed
	if got := lengths(r.backUp()) + ", " + lengths(r.backUp()); got != "4 1, 5 2" {
		t.Errorf("afterwards: chains of %s", got)
	}
}

func TestUnreachableFileIsOmittedOnRequest(t *testing.T) {
	r := newRig(t)
	r.backUp()
	r.lose(errs.Unavailable)
	r.refused(r.try(), errs.Unavailable, "lost-file")
	r.options.OmitUnreachable = true
	r.refused(r.try(), errs.Corrupt, "left out")
	r.lacksLostFile()
}

// filling is a store that accepts a number of objects.
type filling struct {
	dest.Store
	left atomic.Int64
}

func (s *filling) Put(ctx context.Context, name string, data []byte) error {
	if s.left.Add(-1) < 0 {
		return io.ErrShortWrite
	}
	return s.Store.Put(ctx, name, data)
}

func TestOmissionsSurviveAnInterruption(t *testing.T) {
	for n, interrupted := int64(0), true; interrupted; n++ {
		r := newRig(t)
		r.backUp()
		r.lose(errs.IO)
		store := &filling{Store: r.store}
		store.left.Store(n)
		r.store = store
		interrupted = errors.Is(r.try(), io.ErrShortWrite)
		r.store = store.Store
		r.refused(r.try(), errs.Corrupt, "left out")
		r.lacksLostFile()
	}
}

func TestListOfOmissionsIsBounded(t *testing.T) {
	var list omissions
	for _, path := range []string{"a", string(make([]byte, maxOmitted)), "b"} {
		list.add(path)
	}
	if string(list) != "a\x00\x00" {
		t.Errorf("%.20q", list)
	}
}

// omitted returns what the latest backup says that a volume lacks.
func (r *rig) omitted(volume int) ([]string, error) {
	b := must(r.Open(r.Context(), "", r.keys))
	defer b.Close()
	return b.Omitted(r.Context(), b.Volumes[volume])
}

// A backup without its manifest passes for complete only if its archives prove that.
func TestPartialBackupNeverPassesForComplete(t *testing.T) {
	for _, raw := range []bool{false, true} {
		r := newRig(t).encrypted()
		r.raw = raw
		r.backUp()
		r.lose(errs.IO)
		m, _ := r.Create(t.Context(), r, r.options)
		check(r.Repository.removeAll(t.Context(), m.chain(3).Omitted.Dir))
		damages["missing"](r, manifestName(m.ID))
		_, err := r.omitted(1)
		r.refused(err, errs.Corrupt, map[bool]string{false: "lacks files of volume private", true: "is unknown"}[raw])
		if _, err := r.omitted(0); err != nil {
			t.Errorf("a volume with an increment: %v", err)
		}
		r.remove(m.chain(3).last().Dir, string(kindSeal))
		_, err = r.omitted(1)
		r.refused(err, errs.Corrupt, "is unknown")
	}
}

func TestSealProvesAFullBackupComplete(t *testing.T) {
	r := newRig(t).encrypted()
	damages["missing"](r, manifestName(r.backUp().ID))
	if paths, err := r.omitted(1); len(paths) > 0 || err != nil {
		t.Errorf("it lacks %q: %v", paths, err)
	}
}
