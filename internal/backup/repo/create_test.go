package repo

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/backup/dest"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
)

func lengths(m *Manifest) string {
	return fmt.Sprint(len(m.Chains[0].Archives), len(m.Chains[1].Archives))
}

func TestChainsAreBounded(t *testing.T) {
	r := newRig(t)
	r.options.FullEvery = 3
	for _, want := range []string{"1 1", "2 2", "3 3", "1 1", "2 2"} {
		if got, kept := lengths(r.backUp()), must(r.Snapshots(t.Context())); got != want || len(kept) != 2 {
			t.Fatalf("chains of %s, want %s; snapshots %v", got, want, kept)
		}
	}
	r.restorable()
}

func TestUnusableBaseGivesAFullBackup(t *testing.T) {
	part := func(r *rig, m *Manifest) string { return r.objects(m.Chains[1].Archives[0].Dir)[0] }
	for name, c := range map[string]struct {
		do   func(r *rig, m *Manifest)
		want string
	}{
		"nothing":          {func(*rig, *Manifest) {}, "3 3"},
		"--full":           {func(r *rig, _ *Manifest) { r.options.Full = true }, "1 1"},
		"other recipient":  {func(r *rig, _ *Manifest) { r.encrypted() }, "1 1"},
		"recreated volume": {func(r *rig, _ *Manifest) { r.addVolume("private", 3) }, "3 1"},
		"missing part":     {func(r *rig, m *Manifest) { damages["missing"](r, part(r, m)) }, "3 1"},
		"truncated part":   {func(r *rig, m *Manifest) { damages["truncated"](r, part(r, m)) }, "3 1"},
		"damaged manifest": {func(r *rig, m *Manifest) { damages["altered"](r, manifestName(m.ID)) }, "1 1"},
		"missing manifest": {func(r *rig, m *Manifest) { damages["missing"](r, manifestName(m.ID)) }, "1 1"},
		"failed verification": {func(r *rig, m *Manifest) {
			damages["altered"](r, part(r, m))
			must(r.Verify(r.Context(), "", nil))
		}, "3 1"},
		"repaired part": {func(r *rig, m *Manifest) {
			for range 2 {
				damages["altered"](r, part(r, m))
				must(r.Verify(r.Context(), "", nil))
			}
		}, "3 3"},
		"replaced snapshot": {func(r *rig, m *Manifest) {
			name := m.Chains[0].last().Snapshot
			check(r.DeleteSnapshot(r.Context(), "root", name))
			r.change()
			r.volumes["root"].apply(meta.Command{Snapshot: &meta.TakeSnapshot{Name: name, Time: 999}})
		}, "1 3"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t).encrypted()
			r.backUp()
			c.do(r, r.backUp())
			if got := lengths(r.backUp()); got != c.want {
				t.Errorf("chains of %s, want %s\n%s", got, c.want, r.notes)
			}
		})
	}
}

func TestResume(t *testing.T) {
	r := newRig(t).encrypted() // a part that is encrypted again gets another name
	r.backUp()
	r.interrupt(errs.Unavailable)
	stored, sent := r.objects(dataDir), r.sent
	must(r.Prune(t.Context(), PruneOptions{Keep: Retention{Last: 1}}))
	if got := lengths(r.backUp()); got != "3 3" || r.sent-sent != 3 {
		t.Errorf("chains of %s after sending %d archives; want the unfinished one and two increments", got, r.sent-sent)
	}
	for _, name := range stored {
		if !slices.Contains(r.objects(dataDir), name) {
			t.Errorf("%s was not reused", name)
		}
	}
	r.restorable()
}

func TestResumeWithAnotherStream(t *testing.T) {
	r := newRig(t).encrypted()
	r.backUp()
	c := creator{Repository: r.Repository, CreateOptions: r.options, lock: must(r.store.Lock(t.Context()))}
	a, stream := Archive{Dir: "data/x/"}, bytes.Repeat([]byte("a"), 20000)
	write := func() {
		w := must(c.newArchiveWriter(t.Context(), &a))
		w.index.Parts = must(w.writeParts(t.Context(), bytes.NewReader(stream), sha256.New(), kindCompressed))
		check(w.commit(t.Context(), &a))
	}
	write()
	damages["truncated"](r, r.objects(a.Dir)[0])
	stream[9000], stream = 'b', stream[:4*4096]
	write()
	if !bytes.Equal(must(r.readBytes(t.Context(), a, r.keys, maxPart)), stream) || len(r.objects(a.Dir)) != 5 {
		t.Errorf("the archive has parts of the earlier stream: %v", r.objects(a.Dir))
	}
}

func TestUnresumableBackupIsDiscarded(t *testing.T) {
	for name, do := range map[string]func(*rig, *Manifest){
		"other recipient":     func(r *rig, _ *Manifest) { r.encrypted() },
		"--full":              func(r *rig, _ *Manifest) { r.options.Full = true },
		"missing definitions": func(r *rig, m *Manifest) { damages["missing"](r, r.objects(m.Definitions.Dir)[0]) },
		"pruned":              func(r *rig, _ *Manifest) { must(r.Prune(r.Context(), PruneOptions{Unfinished: true})) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t).encrypted()
			r.backUp()
			r.interrupt(errs.Unavailable)
			do(r, must(r.Unfinished(t.Context())))
			r.backUp()
			if dirs, kept := must(r.ids(t.Context(), dataDir, "/")), must(r.Snapshots(t.Context())); len(dirs) != 2 || len(kept) != 2 {
				t.Errorf("data of %v and snapshots %v remain", dirs, kept)
			}
			r.restorable()
		})
	}
}

func TestUnreadableVolumeSparesTheOthers(t *testing.T) {
	r := newRig(t).encrypted()
	complete := r.backUp()
	r.interrupt(errs.IO)
	must(r.Prune(t.Context(), PruneOptions{Keep: Retention{Last: 1}}))
	must(r.restore(complete.ID))
	r.refused(must(r.Verify(t.Context(), "", r.keys))[1].Problem, errs.Corrupt, "partial")
	b := must(r.Open(t.Context(), "", r.keys))
	b.Close()
	r.refused(b.Complete(t.Context(), b.Volumes...), errs.Corrupt, "lacks volume private")
	if n := bytes.Count(must(io.ReadAll(b.ReadChain(t.Context(), b.Volumes[0], 0))), []byte("private-file")); n != len(r.files)/2 {
		t.Errorf("the root volume has %d files", n)
	}
	if got := lengths(r.backUp()); got != "3 1" {
		t.Errorf("after a partial backup: chains of %s", got)
	}
	r.interrupt(errs.Unavailable)
	r.addVolume("private", 3)
	if got := lengths(r.backUp()); got != "5 1" {
		t.Errorf("after resuming without a volume: chains of %s", got)
	}
}

func TestDestinationsHaveTheirOwnBases(t *testing.T) {
	r := newRig(t)
	first, second := r.disk, disk.NewMem()
	r.backUp()
	r.insert(second)
	r.refused(r.try(), errs.NotFound, "may not be mounted")
	if names := must(second.List("/")); len(names) > 0 {
		t.Errorf("the empty mount point now has %v", names)
	}
	r.options.New = true
	r.backUp()
	r.options.New = false
	r.use(first, "/other")
	r.backUp()
	for _, choose := range []func(){func() { r.insert(first) }, func() { r.insert(second) }, func() { r.use(first, "/other") }} {
		if choose(); r.backUp().Full() {
			t.Errorf("a base was lost:\n%s", r.notes)
		}
	}
	r.use(first, "/no/parent")
	r.refused(r.try(), errs.NotFound, "/no does not exist")
	r.use(first, "/")
	r.refused(r.try(), errs.NotEmpty, "other files")
}

func TestAnotherClustersRepository(t *testing.T) {
	r := newRig(t)
	old := r.backUp()
	r.id = "two"
	r.refused(r.try(), errs.Exists, "--adopt")
	if r.options.Adopt = true; !r.backUp().Full() {
		t.Error("the increment builds on another cluster's backup")
	}
	must(r.Prune(t.Context(), PruneOptions{Keep: Retention{Last: 1}}))
	r.id, r.options.Adopt = "one", false
	r.refused(r.try(), errs.Exists, "another cluster")
	damages["missing"](r, configName)
	r.refused(r.try(), errs.Corrupt, "--adopt")
	r.restorable(old.ID)
}

func TestTwoRunsAtOnce(t *testing.T) {
	r := newRig(t)
	r.backUp()
	r.tamper = func(_ string, archive []byte) io.Reader {
		r.refused(r.try(), errs.Busy, "another unum backup")
		_, err := r.Prune(t.Context(), PruneOptions{Unfinished: true})
		r.refused(err, errs.Busy, "another unum backup")
		r.restorable()
		return bytes.NewReader(archive)
	}
	r.backUp()
}

// takeover is a store whose lock passes to whoever asks, as a bucket's does after a pause.
type takeover struct {
	dest.Store
	holders int
}

type turn struct {
	store  *takeover
	number int
}

func (s *takeover) Lock(context.Context) (dest.Lock, error) {
	s.holders++
	return turn{s, s.holders}, nil
}

func (turn) Close() error { return nil }

func (l turn) Check(context.Context) error {
	if l.number != l.store.holders {
		return errs.Busy.Err()
	}
	return nil
}

func TestPausedRunSparesItsSuccessor(t *testing.T) {
	r := newRig(t).encrypted()
	r.backUp()
	r.store = &takeover{Store: r.store}
	r.tamper = func(_ string, archive []byte) io.Reader {
		r.tamper = nil
		return io.MultiReader(pause(func() { r.backUp() }), bytes.NewReader(archive))
	}
	r.refused(r.try(), errs.Busy, "")
	if r.restorable(); r.backUp().Full() {
		t.Error("the successor's snapshots were deleted")
	}
}

// pause is an empty reader that calls a function.
type pause func()

func (f pause) Read([]byte) (int, error) { f(); return 0, io.EOF }

func TestSnapshotLimit(t *testing.T) {
	r := newRig(t)
	r.backUp()
	for i := range meta.MaxSnapshots - 1 {
		r.volumes["private"].apply(meta.Command{Snapshot: &meta.TakeSnapshot{Name: fmt.Sprint("backup-", i)}})
	}
	r.refused(r.try(), errs.TooLarge, "snapshots")
	if n := len(must(r.Snapshots(t.Context()))); n != meta.MaxSnapshots+1 {
		t.Errorf("%d snapshots remain", n)
	}
	check(r.DeleteSnapshot(t.Context(), "private", "backup-0"))
	if first, second := r.backUp(), r.backUp(); first.Full() || second.Full() {
		t.Error("one free snapshot is not enough for increments")
	}
}

func TestEncryption(t *testing.T) {
	r := newRig(t).encrypted()
	r.backUp()
	r.interrupt(errs.Unavailable)
	for _, name := range r.objects("") {
		if text := name + string(r.object(name)); strings.Contains(text, "private") || strings.Contains(text, fmt.Sprint(r.options.Recipients.keys[0])) {
			t.Errorf("%s shows a name, a definition or the public key", name)
		}
	}
	_, err := r.Open(t.Context(), "", nil)
	r.refused(err, errs.Unauthorized, "--identity")
	wrong := newRig(t).encrypted().keys
	_, err = r.Open(t.Context(), "", wrong)
	r.refused(err, errs.Unauthorized, "wrong key")
	r.refused(must(r.Verify(t.Context(), "", wrong))[0].Problem, errs.Unauthorized, "wrong key")
	if r.backUp().Full() {
		t.Error("a wrong key counted as damage")
	}
	r.encrypted().backUp()
	check(must(r.Verify(t.Context(), "", r.keys[1:]))[3].Problem)
	r.options.Recipients = Recipients{}
	r.refused(r.try(), errs.Invalid, "--recipient")

	plain := newRig(t)
	plain.backUp()
	_, err = plain.Open(t.Context(), "", r.keys)
	r.refused(err, errs.Unauthorized, "not encrypted")
}
