package segment

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/testenv"
)

// storedBy returns the store in a release's sample of a data directory, and its blocks. A later segment follows, because
// an index is built only of sealed ones.
func storedBy(t *testing.T, archive string) (m *disk.Mem, all []Block) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	f, err := os.Open(archive)
	must(err)
	defer f.Close()
	z, err := gzip.NewReader(f)
	must(err)
	m = disk.NewMem()
	must(m.MkdirAll("/s", 0o700))
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if err == io.EOF {
			break
		}
		if must(err); h.Typeflag == tar.TypeReg && path.Dir(h.Name) == "blocks" {
			out, err := disk.Create(m, "/s/"+path.Base(h.Name))
			must(err)
			_, err = io.Copy(out, r)
			must(errors.Join(err, out.Sync(), out.Close()))
		}
	}
	s := open(t, Config{Dir: "/s", SegmentSize: minSegment, FS: m})
	names, err := s.Names(Name{}, 1000)
	must(err)
	for _, name := range names {
		data, err := s.Get(name, nil)
		must(err)
		all = append(all, Block{name, data})
	}
	if len(all) == 0 {
		t.Fatal("the sample has no blocks")
	}
	for i := range 2 {
		all = append(all, block(i, 60_000))
		put(t, s, all[len(all)-1])
	}
	must(s.Close())
	return m, all
}

// The segments of each release get an index, although the power fails at any step, and again when it is lost or damaged.
func TestIndexOfEachRelease(t *testing.T) {
	archives, _ := filepath.Glob("../../node/testdata/*.tar.gz")
	if len(archives) < 3 {
		t.Fatalf("samples: %v", archives)
	}
	for _, archive := range archives {
		t.Run(filepath.Base(archive), func(t *testing.T) {
			m, all := storedBy(t, archive)
			var crashes []*disk.Mem
			k, stride := uint64(0), uint64(testenv.Pick(17, 1, 1))
			first := uint64(testenv.Seed(t)) % stride
			cfg := large(t, disk.NewFailing(m, disk.Fault{Spare: func(disk.Kind, string) bool {
				if k++; k%stride == first {
					crashes = append(crashes, m.Crash(k%2*k))
				}
				return true
			}}))
			j := logged(&cfg)
			if err := open(t, cfg).Close(); err != nil || !j.has("block index built") {
				t.Fatalf("%v: %s", err, &j.text)
			}
			for i, left := range crashes {
				intact(t, large(t, left), all, fmt.Sprint("crash ", i))
			}

			for what, change := range map[string]func(*disk.Mem){
				"missing": func(m *disk.Mem) { m.RemoveAll("/s/index") },
				"damaged": func(m *disk.Mem) {
					names, _ := m.List("/s/index")
					for _, name := range names {
						if filepath.Ext(name) == ".sst" {
							flipIn(t, m, "/s/index/"+name, 40)
						}
					}
				},
			} {
				left := m.Clone()
				change(left)
				cfg := large(t, left)
				j := logged(&cfg)
				if intact(t, cfg, all, what); !j.has("block index built") {
					t.Errorf("%s: not rebuilt", what)
				}
			}
		})
	}
}
