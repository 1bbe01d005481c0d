package claimdb

import (
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
)

// file is a Mirror with one copy.
type file struct{ fs disk.FS }

func (f file) Read() ([][]byte, error) {
	r, err := f.fs.Open("/" + GenerationFile)
	if err != nil {
		return nil, nil
	}
	defer r.Close()
	b, err := io.ReadAll(r)
	return [][]byte{b}, err
}

func (f file) Write(b []byte) error {
	w, err := f.fs.OpenReadWrite("/"+GenerationFile, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = w.WriteAt(b, 0)
	return errors.Join(err, w.Sync(), w.Close(), disk.SyncDir(f.fs, "/"))
}

func open(t *testing.T, fs disk.FS, owner string) *DB {
	t.Helper()
	return openWith(t, Config{FS: fs, Dir: "/claims", Owner: owner, Generation: file{fs}})
}

func openWith(t *testing.T, cfg Config) *DB {
	t.Helper()
	d, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { d.Close() })
	return d
}

func name(i int) (n ids.BlockName) {
	binary.BigEndian.PutUint32(n[:], uint32(i))
	n[31] = 1
	return n
}

func use(d *DB, v ids.Volume, names ...ids.BlockName) error {
	err := d.Update(names, func(_ int, r *claims.Record, now claims.Stamp) error {
		r.Use(v, erasure.Kind{}, false, now)
		return nil
	})
	if err != nil {
		return err
	}
	return d.Harden()
}

func claimants(t *testing.T, d *DB) int {
	t.Helper()
	r, err := d.Get(name(1))
	if err != nil {
		t.Fatal(err)
	}
	return len(r.Claims)
}

func TestIndexesFollowRecords(t *testing.T) {
	d := open(t, disk.NewMem(), "a")
	var names []ids.BlockName
	for i := range claims.PageSize + 10 {
		names = append(names, name(i))
	}
	if err := use(d, 1, names...); err != nil {
		t.Fatal(err)
	}
	err := d.Update(names[:3], func(i int, r *claims.Record, now claims.Stamp) error {
		r.Judge(r.Claims[0], claims.Duty{Holds: true}, claims.Evidence{Referenced: i == 0, Final: true}, now)
		if i == 2 {
			r.Referenced(claims.Unknown, claims.Duty{Holds: true}, nil, now)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		index  Index
		volume ids.Volume
		within placement.Range
		want   []ids.BlockName
	}{
		{All, 1, Everything, slices.Concat(names[:1], names[3:])},
		{Queued, 1, Everything, names[3:]},
		{Queued, 1, placement.Range{First: names[5], Last: names[7]}, names[5:8]},
		{Wanted, 1, Everything, nil},
		{Wanted, claims.Unknown, Everything, names[2:3]},
	} {
		var got []ids.BlockName
		err := d.Each(tt.index, tt.volume, tt.within, func(page []claims.Record) error {
			for _, r := range page {
				got = append(got, r.Name)
			}
			return nil
		})
		if err != nil || !slices.Equal(got, tt.want) {
			t.Errorf("index %c of volume %d lists %d blocks, want %d: %v", tt.index, tt.volume, len(got), len(tt.want), err)
		}
	}
	if got, err := d.Volumes(All); err != nil || !slices.Equal(got, []ids.Volume{1, claims.Unknown}) {
		t.Errorf("volumes %v: %v", got, err)
	}
}

// The disk fails at each operation in turn, and the power with it. An acknowledged second claim survives with the
// first, and stamps keep rising.
func TestPowerLoss(t *testing.T) {
	for at, fired := int64(1), true; fired; at++ {
		mem := disk.NewMem()
		left := make(chan *disk.Mem, 1)
		fs := disk.NewFailing(mem, disk.Fault{At: at, Err: syscall.EIO, Do: func() { left <- mem.Crash(uint64(at % 3)) }})
		var last claims.Stamp
		acknowledged := false
		d, err := Open(Config{FS: fs, Dir: "/claims", Generation: file{fs}})
		if err == nil {
			acknowledged = use(d, 1, name(1)) == nil && use(d, 2, name(1)) == nil && fs.Fired() == ""
			if acknowledged {
				last = d.Now()
			}
			d.Close()
		}
		if fired = fs.Fired() != ""; !fired {
			left <- mem.Crash(0)
		}
		d = open(t, <-left, "")
		if n := claimants(t, d); acknowledged && n != 2 || d.Now() <= last || !fired && !acknowledged {
			t.Fatalf("after %s: %d claims; acknowledged: %v", fs.Fired(), n, acknowledged)
		}
		d.Close()
	}
}

// A first claim costs no sync, and an idle database writes nothing.
func TestSyncsOnlyWhenNeeded(t *testing.T) {
	mem := disk.NewMem()
	d := open(t, mem, "")
	if err := errors.Join(d.Harden(), use(d, 1, name(1))); err != nil || claimants(t, open(t, mem.Crash(0), "")) != 0 {
		t.Fatalf("the first claim was synced: %v", err)
	}
	if err := d.Sync(); err != nil || claimants(t, open(t, mem.Crash(0), "")) != 1 || d.durable.Load() != d.written.Load() {
		t.Fatalf("the first claim was not synced: %v", err)
	}
}

func TestOpenReplacesWhatItCannotTrust(t *testing.T) {
	for what, spoil := range map[string]func(fs disk.FS, file string) error{
		"nothing": func(disk.FS, string) error { return nil },
		"owner":   func(disk.FS, string) error { return nil },
		"MANIFEST": func(fs disk.FS, file string) error {
			f, err := disk.OpenReadWrite(fs, file)
			if err == nil {
				_, err = f.WriteAt([]byte("damage"), 8)
				f.Close()
			}
			return err
		},
		"marker.manifest": func(fs disk.FS, file string) error { return fs.Remove(file) },
	} {
		mem := disk.NewMem()
		d := open(t, mem, "a")
		if err := use(d, 1, name(1)); err != nil || d.Close() != nil {
			t.Fatal(err)
		}
		files, _ := mem.List("/claims")
		for _, file := range files {
			if strings.HasPrefix(file, what) {
				if err := spoil(mem, "/claims/"+file); err != nil {
					t.Fatal(err)
				}
			}
		}
		owner := "a"
		if what == "owner" {
			owner = "b"
		}
		d = open(t, mem, owner)
		if kept := claimants(t, d) == 1; kept != (what == "nothing") || use(d, 1, name(2)) != nil {
			t.Errorf("with %s changed, the claim was kept: %v", what, kept)
		}
	}
}

// A copy of the database, even of a running one, is used only if no critical change has followed it.
func TestOutdatedCopyIsReplaced(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	type node struct {
		*DB
		mem, blocks *disk.Mem
	}
	start := func(mem, blocks *disk.Mem) node {
		return node{openWith(t, Config{FS: mem, Dir: "/claims", Generation: file{blocks}}), mem, blocks}
	}
	share := func(n node) { must(use(n.DB, 2, name(1))) }
	for _, tt := range []struct {
		after string
		kept  bool
		do    func(node)
	}{
		{"a first claim", true, func(n node) { must(use(n.DB, 2, name(2))) }},
		{"a restart", true, func(n node) { start(n.mem.Clone(), n.blocks) }},
		{"a second claim", false, share},
		{"a second claim that a crash interrupted and a put repeated", false, func(n node) {
			must(n.Update([]ids.BlockName{name(1)}, func(_ int, r *claims.Record, now claims.Stamp) error {
				r.Use(2, erasure.Kind{}, true, now)
				return nil
			}))
			must(n.Sync())
			share(start(n.mem.Crash(0), n.blocks))
		}},
		{"a release", false, func(n node) {
			must(n.Update([]ids.BlockName{name(1)}, func(_ int, r *claims.Record, now claims.Stamp) error {
				r.Judge(r.Claims[0], claims.Duty{}, claims.Evidence{Final: true}, now)
				return nil
			}))
			must(n.Harden())
		}},
		{"a new database", false, func(n node) { share(start(disk.NewMem(), n.blocks)) }},
		{"damage to the generation", false, func(n node) { must(file{n.blocks}.Write([]byte("damage"))) }},
	} {
		n := start(disk.NewMem(), disk.NewMem())
		must(errors.Join(use(n.DB, 1, name(1)), n.Sync()))
		old := n.mem.Clone()
		tt.do(n)
		blocks := n.blocks.Crash(0)
		lagging := blocks.Clone()
		n = start(old, blocks)
		if kept := claimants(t, n.DB) == 1; kept != tt.kept {
			t.Errorf("after %s, the copy was kept: %v", tt.after, kept)
		}
		// A disk that missed the new generation is no reason to start again.
		must(errors.Join(use(n.DB, 1, name(1)), n.Close()))
		if claimants(t, start(old, lagging).DB) != 1 && !strings.HasPrefix(tt.after, "damage") {
			t.Errorf("after %s, the database was replaced twice", tt.after)
		}
	}
}

// Tables that find no space do not stop the database, and are written when there is space again.
func TestFullDiskIsNotFatal(t *testing.T) {
	fs := disk.NewFailing(disk.NewMem(), disk.Fault{})
	d := open(t, fs, "")
	fs.Set(disk.Fault{At: 1, Err: syscall.ENOSPC, Spare: func(_ disk.Kind, path string) bool { return !strings.HasSuffix(path, ".sst") }})
	for i := 0; !d.short.Load(); i++ {
		if err := use(d, 1, name(i)); err != nil {
			t.Fatal(err)
		}
	}
	if err := use(d, 2, name(1)); err != nil || claimants(t, d) != 2 {
		t.Fatalf("with the disk full: %v", err)
	}
	fs.Set(disk.Fault{})
	if err := errors.Join(d.db.Flush(), d.Close()); err != nil {
		t.Error(err)
	}
}

// A lasting lack of space ends in an error, not in a wait: when the memtables are full, and at the next start.
func TestFullDiskDoesNotHang(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	mem := disk.NewMem()
	full := disk.Fault{At: 1, Err: syscall.ENOSPC, Spare: func(_ disk.Kind, path string) bool { return !strings.HasSuffix(path, ".sst") }}
	d := open(t, disk.NewFailing(mem, full), "")
	var err error
	for err == nil {
		err = d.SaveTable(placement.Table{Nodes: []placement.Node{{Domain: strings.Repeat("x", 100_000)}}})
	}
	if !errs.Has(err, errs.NoSpace) {
		t.Errorf("a write fails with %v", err)
	}
	if _, err := Open(Config{FS: disk.NewFailing(mem.Clone(), full), Dir: "/claims", Generation: file{mem}}); !errs.Has(err, errs.NoSpace) {
		t.Errorf("the next start fails with %v", err)
	}
}
