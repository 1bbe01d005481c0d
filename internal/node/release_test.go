package node

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/member/migrations"
)

// What releases have stored opens whole in every later one. testdata has, for each release,
// the data directory of a cluster of one (but for its ballast), and the list of its tree as
// programs saw it there. testdata/make-sample makes both.
func TestStoredByReleases(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Upgrade)
	t.Parallel()
	lists, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(lists) == 0 {
		t.Fatal("no release", err)
	}
	for _, list := range lists {
		release := strings.TrimSuffix(list, ".txt")
		t.Run(filepath.Base(release), func(t *testing.T) {
			want, err := os.ReadFile(list)
			if err != nil {
				t.Fatal(err)
			}
			cfg := config(t)
			if err := unpack(disk.Real, release+".tar.gz", cfg.Dir); err != nil {
				t.Fatal(err)
			}
			// An export reads the directory as the release left it, before a conversion raises its format.
			files, omitted := exported(t, cfg.Dir, "root", "")
			if large := fmt.Sprintf(" %x ", sha256.Sum256([]byte(files["home/d/large"]))); !strings.Contains(string(want), large) || len(omitted) > 0 {
				t.Errorf("the export has %d bytes of home/d/large, and leaves out %q", len(files["home/d/large"]), omitted)
			}
			if storedInfo(t, cfg).Version < unfinalizedFormat {
				refusesUnconverted(t, cfg)
			}
			n, stop := opensWhole(t, cfg, want)
			if k, err := n.state.View().Get("settings/note"); err != nil || string(k.Value) != "hello" {
				t.Errorf("a key of the record: %+v, %v", k, err)
			}
			if j, err := n.state.View().Job(1); err != nil || len(j.Spec.Argv) != 3 {
				t.Errorf("a job that has ended: %+v, %v", j, err)
			}
			if filepath.Base(release) == "091ccdd" { // it had neither settings of volumes nor snapshots
				return
			}
			if set := n.catalog.Settings(1); !set.Compressed || set.Quota != 1<<30 {
				t.Errorf("the settings of a volume: %+v", set)
			}
			stop()
			if kept, _ := exported(t, cfg.Dir, "root", "kept"); kept["home/d/changed"] != "before\n" || kept["home/d/removed"] != strings.Repeat("removed\n", 12500) {
				t.Errorf("the snapshot has %q, and %d bytes of the removed file", kept["home/d/changed"], len(kept["home/d/removed"]))
			}
		})
	}
}

// refusesUnconverted checks that a start names both ways on, and changes nothing but the lock file.
func refusesUnconverted(t *testing.T, cfg Config) {
	t.Helper()
	cfg.FS = disk.NewFailing(disk.Real, disk.Fault{Spare: func(kind disk.Kind, path string) bool {
		if filepath.Base(path) != "lock" {
			t.Errorf("a refused start changes %s (%v)", path, kind)
		}
		return true
	}})
	_, err := Open(cfg)
	if !errors.Is(err, clusterversion.ErrTooOld) || !strings.Contains(err.Error(), "upgrade finalize") || !strings.Contains(err.Error(), "upgrade convert") {
		t.Fatalf("a start before the conversion: %v", err)
	}
}

func convert(t *testing.T, cfg Config) {
	t.Helper()
	if err := cfg.ready(); err != nil {
		t.Fatal(err)
	}
	if _, err := (migrations.Node{Dir: cfg.dir()}).Convert(); err != nil {
		t.Fatal(err)
	}
}

// opensWhole converts and starts a node, compares its tree with a list, and waits until its volumes have correct indexes.
func opensWhole(t *testing.T, cfg Config, want []byte) (*Node, func()) {
	t.Helper()
	convert(t, cfg)
	n, stop := start(t, cfg)
	testenv.Await(t, "there is a session", n.fs.tree.Ready)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	got, err := listing(ctx, n.fs.tree, ids.RootInode, "")
	if err != nil {
		t.Fatal(err)
	}
	slices.Sort(got)
	if got := strings.Join(got, ""); got != string(want) {
		t.Errorf("the tree is now\n%swant\n%s", got, want)
	}
	for _, v := range n.catalog.AllVolumes() {
		testenv.Await(t, "volume "+v.Name+" is indexed", func() bool {
			return n.replicas.View(v.ID, func(now meta.View) error { _, err := now.BlockSequence(); return err }) == nil
		})
		if err := n.replicas.View(v.ID, func(now meta.View) error { // Check compares the index with a scan
			return now.Check(func(f meta.Flaw) { t.Errorf("volume %s: %+v", v.Name, f) }, func(int) bool { return true })
		}); err != nil {
			t.Error(err)
		}
	}
	awaitVersion(t, clusterversion.Oldest, n) // and no further, so that release 0.5 can still open the directory
	wantFormat(t, unfinalizedFormat, cfg)
	return n, stop
}

// The power fails while a release's data directory is converted. Repeating the command and the start completes the conversion.
func TestConversionSurvivesPowerLoss(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	t.Parallel()
	lists, _ := filepath.Glob("testdata/*.txt")
	for _, list := range lists {
		release := strings.TrimSuffix(list, ".txt")
		t.Run(filepath.Base(release), func(t *testing.T) {
			m := disk.NewMem()
			m.SetSize(256 << 20)
			cfg := onDisk(t, m)
			want, err := os.ReadFile(list)
			if err = errors.Join(err, os.MkdirAll(cfg.Dir, 0o700), unpack(m, release+".tar.gz", cfg.Dir)); err != nil { // the socket is not in memory
				t.Fatal(err)
			}
			var mu sync.Mutex
			var crashes []*disk.Mem
			k, stride := uint64(0), uint64(testenv.Pick(29, 29, 1))
			first := uint64(testenv.Seed(t)) % stride
			cfg.FS = disk.NewFailing(m, disk.Fault{Spare: func(disk.Kind, string) bool {
				mu.Lock()
				defer mu.Unlock()
				if k++; k%stride == first {
					crashes = append(crashes, m.Crash(k%2*k))
				}
				return true
			}})
			_, stop := opensWhole(t, cfg, want)
			if stop(); len(crashes) < 2 {
				t.Fatalf("the conversion made only %d changes", k)
			}
			for i, left := range crashes {
				t.Logf("crash %d of %d", i+1, len(crashes))
				cfg.FS = left
				_, stop := opensWhole(t, cfg, want)
				stop()
			}
		})
	}
}

// unpack makes a directory from an archive.
func unpack(d disk.FS, archive, dir string) error {
	f, err := os.Open(archive)
	if err != nil {
		return err
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		return err
	}
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		path := filepath.Join(dir, h.Name)
		if h.FileInfo().IsDir() {
			err = d.MkdirAll(path, h.FileInfo().Mode().Perm())
		} else {
			var out disk.File
			if out, err = disk.Create(d, path); err == nil {
				_, err = io.Copy(out, r)
				err = errors.Join(err, out.Sync(), out.Close())
			}
		}
		for p := path; err == nil && p != "/"; p = filepath.Dir(p) {
			if _, inMemory := d.(*disk.Mem); inMemory {
				err = disk.SyncDir(d, filepath.Dir(p))
			}
		}
		if err != nil {
			return err
		}
	}
}

// listing describes all below a directory, a line each.
func listing(ctx context.Context, t *client.Tree, dir ids.Inode, path string) (lines []string, err error) {
	who := vfs.Request{}
	o, err := t.OpenDir(ctx, who, dir, 0)
	if err != nil {
		return nil, err
	}
	defer t.ReleaseDir(dir, o.Handle)
	var names []string
	if err := t.ReadDir(ctx, vfs.Request{}, dir, o.Handle, 0, false, func(d meta.Dirent, _ uint64, _ *vfs.Entry) bool { names = append(names, d.Name); return true }); err != nil {
		return nil, err
	}
	for _, name := range names {
		e, err := t.Lookup(ctx, who, dir, name)
		if err != nil {
			return nil, err
		}
		a := e.Attr
		line := fmt.Sprintf("%s%s %o %d:%d ", path, name, a.Mode, a.Uid, a.Gid)
		content := "-"
		switch a.Mode & syscall.S_IFMT {
		case syscall.S_IFDIR:
			below, err := listing(ctx, t, a.Ino, path+name+"/")
			if err != nil {
				return nil, err
			}
			lines = append(lines, below...)
		case syscall.S_IFLNK:
			if content, err = t.Readlink(ctx, vfs.Request{}, a.Ino); err != nil {
				return nil, err
			}
		case syscall.S_IFREG:
			o, err := t.Open(ctx, who, a.Ino, syscall.O_RDONLY, false)
			if err != nil {
				return nil, err
			}
			b := make([]byte, a.Size)
			for at := 0; at < len(b); {
				n, err := t.Read(ctx, vfs.Request{}, a.Ino, o.Handle, uint64(at), b[at:])
				if err != nil || n == 0 {
					return nil, fmt.Errorf("%s ends at %d of %d: %v", name, at, len(b), err)
				}
				t.Replied(vfs.OpRead, a.Ino)
				at += n
			}
			t.Release(a.Ino, o.Handle, 0, false)
			content = fmt.Sprintf("%x", sha256.Sum256(b))
		}
		if a.Mode&syscall.S_IFMT != syscall.S_IFDIR {
			line += fmt.Sprintf("%d %d %d %s ", a.Nlink, a.Size, a.Mtime, content)
		}
		var values []string
		keys, err := t.ListXattr(ctx, who, a.Ino)
		if err != nil && !errs.Has(err, errs.NotSupported) {
			return nil, err
		}
		for _, k := range keys {
			v, err := t.GetXattr(ctx, who, a.Ino, k)
			if err != nil {
				return nil, err
			}
			values = append(values, fmt.Sprintf("%s=%x", k, v))
		}
		lines = append(lines, line+strings.Join(values, " ")+"\n")
	}
	return lines, nil
}
