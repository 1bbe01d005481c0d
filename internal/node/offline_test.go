package node

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/backup/salvage"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/datadir"
)

// fingerprint describes everything below dir: names, times and content.
func fingerprint(t *testing.T, dir string) (lines []string) {
	t.Helper()
	if err := filepath.WalkDir(dir, func(p string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		st, err := e.Info()
		var b []byte
		if err == nil && st.Mode().IsRegular() {
			b, err = os.ReadFile(p)
		}
		if err == nil {
			lines = append(lines, fmt.Sprintf("%s %v %d %x", p, st.Mode(), st.ModTime().UnixNano(), sha256.Sum256(b)))
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	return lines
}

// exported returns the regular files in an export of a volume, and the paths that it left out.
func exported(t *testing.T, dir, name, snapshot string) (files map[string]string, omitted []string) {
	t.Helper()
	before := fingerprint(t, dir)
	o, err := salvage.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	var b bytes.Buffer
	if err := o.Export(context.Background(), &b, name, snapshot, func(p string) { omitted = append(omitted, p) }); err != nil {
		t.Fatal(err)
	}
	if err := o.Close(); err != nil {
		t.Fatal(err)
	}
	if after := fingerprint(t, dir); !slices.Equal(after, before) {
		t.Errorf("the directory has changed from\n%s\nto\n%s", strings.Join(before, "\n"), strings.Join(after, "\n"))
	}
	files = map[string]string{}
	for r := tar.NewReader(&b); ; {
		h, err := r.Next()
		if err == io.EOF {
			return files, omitted
		}
		if err != nil {
			t.Fatal(err)
		}
		if h.Typeflag == tar.TypeReg {
			data, err := io.ReadAll(r)
			if err != nil {
				t.Fatal(err)
			}
			files[path.Clean(h.Name)] = string(data)
		}
	}
}

func TestExport(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	cfg := f.cfg[1]
	// A state database from before the files stands for one that lost its unsynced writes.
	f.stop(1)
	old := filepath.Join(t.TempDir(), "state")
	if err := os.CopyFS(old, os.DirFS(cfg.dir().Join(datadir.DirGroups, "state"))); err != nil {
		t.Fatal(err)
	}
	f.start(1)
	n := f.node[1]
	v := f.volume(1, "v")
	put(t, f.ctx, n, 0, "early", bulk("early"))
	if _, err := n.fs.volumes.Snapshot(f.ctx, &api.SnapshotRequest{Volume: state.RootVolume, Name: "s"}); err != nil {
		t.Fatal(err)
	}
	put(t, f.ctx, n, 0, "small", "content")
	put(t, f.ctx, n, 0, "victim", bulk("victim"))
	put(t, f.ctx, n, v, "inner", bulk("inner"))
	if _, err := salvage.Open(cfg.Dir); !errs.Has(err, errs.Busy) {
		t.Fatalf("while the node runs: %v", err)
	}
	f.stop(1)
	has := func(name, snapshot string, want map[string]string, lacks ...string) {
		t.Helper()
		if got, omitted := exported(t, cfg.Dir, name, snapshot); !maps.Equal(got, want) || !slices.Equal(omitted, lacks) {
			t.Errorf("%s %s: has %q without %q; want %q without %q", name, snapshot, slices.Sorted(maps.Keys(got)), omitted, slices.Sorted(maps.Keys(want)), lacks)
		}
	}
	root := map[string]string{"early": bulk("early"), "small": "content", "victim": bulk("victim")}
	has("root", "", root)
	has("root", "s", map[string]string{"early": bulk("early")})
	has("v", "", map[string]string{"inner": bulk("inner")})

	if err := os.RemoveAll(cfg.dir().Join(datadir.DirGroups, "state")); err != nil {
		t.Fatal(err)
	}
	if _, err := salvage.Open(cfg.Dir); err == nil {
		t.Fatal("a directory without its state opens")
	}
	if err := os.Rename(old, cfg.dir().Join(datadir.DirGroups, "state")); err != nil {
		t.Fatal(err)
	}
	has("root", "", root)

	// A damaged block, a torn end, and no index: the store recovers in memory only.
	segs, _ := filepath.Glob(cfg.dir().Join(datadir.DirBlocks, "*.seg"))
	for _, seg := range segs {
		b, err := os.ReadFile(seg)
		if err != nil {
			t.Fatal(err)
		}
		b = append(bytes.Replace(b, []byte("victim victim"), []byte("victim Victim"), 1), "torn"...)
		if err := os.WriteFile(seg, b, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.RemoveAll(strings.TrimSuffix(seg, "seg") + "idx"); err != nil {
			t.Fatal(err)
		}
	}
	delete(root, "victim")
	has("root", "", root, "victim")
	if err := os.RemoveAll(cfg.dir().Join(datadir.DirBlocks)); err != nil {
		t.Fatal(err)
	}
	has("root", "", map[string]string{"small": "content"}, "early", "victim")
}
