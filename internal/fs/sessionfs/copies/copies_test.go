package copies

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"maps"
	"os"
	"reflect"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const testSize = 100 << 10

type rig struct {
	*testing.T
	*Store
	dir      string
	reserved int64
}

// newRig returns a store with room for three files.
func newRig(t *testing.T) *rig {
	r := &rig{T: t, dir: t.TempDir()}
	r.reopen(nil)
	return r
}

func (r *rig) ok(err error) {
	if r.Helper(); err != nil {
		r.Fatal(err)
	}
}

func (r *rig) reopen(inUse map[uint64]bool) (kept map[uint64]*Copy) {
	var err error
	r.Store, kept, err = Open(Config{Dir: r.dir, Limit: func() int64 { return 4 * testSize }, Reserve: func(n int64) { r.reserved = n }, Log: slog.New(slog.DiscardHandler)}, inUse)
	r.ok(err)
	return kept
}

func (r *rig) add(ino ids.Inode) *Copy {
	data := bytes.Repeat([]byte{byte(ino)}, testSize)
	c, err := r.Create(testSize, testSize)
	r.ok(err)
	_, err = c.File.WriteAt(data, 0)
	r.ok(err)
	sum, _ := SumOf(data)
	c.SetRecord(&Record{Attr: meta.Attr{Ino: ino, Size: testSize}, Sums: Sums{0: sum}})
	r.Cache(c)
	return c
}

func (r *rig) has(ino ids.Inode) bool {
	c := r.Find(ino, func(*Copy) bool { return true })
	if c != nil {
		r.Release(c)
	}
	return c != nil
}

func TestLeastRecentlyUsedGoesFirst(t *testing.T) {
	for _, restart := range []bool{false, true} {
		r := newRig(t)
		open := r.add(1)
		r.Release(r.add(2))
		r.Release(r.add(3))
		if r.has(2); restart {
			r.reopen(map[uint64]bool{open.ID: true})
		}
		r.Release(r.add(4))
		files, _ := os.ReadDir(r.dir)
		if got := fmt.Sprint(r.has(1), r.has(2), r.has(3), r.has(4), len(files), r.reserved/testSize); got != "true true false true 6 3" {
			t.Errorf("restart %v: %s", restart, got)
		}
	}
}

func TestDamageIsFound(t *testing.T) {
	for name, damage := range map[string]func(path string) error{
		"zeros": func(p string) error {
			return errors.Join(os.Truncate(p+suffixData, 0), os.Truncate(p+suffixData, testSize))
		},
		"longer":    func(p string) error { return os.Truncate(p+suffixData, testSize+1) },
		"shorter":   func(p string) error { return os.Truncate(p+suffixData, testSize-1) },
		"no data":   func(p string) error { return os.Remove(p + suffixData) },
		"no record": func(p string) error { return os.Truncate(p+suffixCached, 20) },
	} {
		r := newRig(t)
		c := r.add(1)
		r.Release(c)
		r.ok(damage(c.path))
		r.reopen(nil)
		found := r.has(1)
		if files, _ := os.ReadDir(r.dir); found || len(files) > 0 || r.reserved != 0 {
			t.Errorf("%s: found %v, files %v, %d bytes", name, found, files, r.reserved)
		}
	}
}

func TestUnpublishedIsKept(t *testing.T) {
	r := newRig(t)
	c, err := r.Writable(r.add(1))
	r.ok(err)
	r.ok(c.MarkUnpublished("/f"))
	r.Release(c)
	for ino := range ids.Inode(5) {
		r.Release(r.add(2 + ino))
	}
	if k := r.reopen(nil)[c.ID]; k == nil || !k.Unpublished() || string(k.Record().Path) != "/f" || r.has(1) {
		t.Errorf("after a restart: %+v", k)
	}
}

var sample = &Record{Attr: meta.Attr{Ino: 7, Size: 3, Mtime: 5, Ctime: 6}, Layout: Sum{1}, Path: []byte("/f"), Sums: Sums{0: {2}, 9: {3}}}

func TestGoldenRecord(t *testing.T) {
	b, _ := os.ReadFile("testdata/record")
	if r, err := decode(b); !reflect.DeepEqual(r, sample) || !bytes.Equal(b, sample.encode()) {
		t.Errorf("got %+v, %v", r, err)
	}
}

func FuzzRecord(f *testing.F) {
	b := sample.encode()
	f.Add(b[:len(b)-4])
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := decode(binary.BigEndian.AppendUint32(slices.Clip(b), crc32.ChecksumIEEE(b)))
		if err != nil {
			return
		}
		if again, err := decode(r.encode()); err != nil || again.Attr != r.Attr || !maps.Equal(again.Sums, r.Sums) {
			t.Errorf("%+v became %+v, %v", r, again, err)
		}
	})
}
