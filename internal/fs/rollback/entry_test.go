package rollback

import (
	"bytes"
	"flag"
	"io"
	"os"
	"reflect"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
)

var update = flag.Bool("update", false, "write the golden bytes anew")

var samples = []entry{
	{Kind: kindInode, Ino: 7, At: &place{1, "f\xff"}, Path: "/f\xff", Target: "t", Xattrs: map[string][]byte{"user.a": {1}, "user.b": {}},
		Attr: &meta.Attr{Ino: 7, Mode: 0o100644, Nlink: 1, Uid: 1000, Gid: 100, Size: 5000, Mtime: 1e18}},
	{Kind: kindPiece, Ino: 7, Off: chunk, Len: 3, Data: []byte("old")},
	{Kind: kindPiece, Ino: 7, Len: chunk},
	{Kind: kindName, At: &place{1, "g"}, New: true, Path: "/g"},
	{Kind: kindDone, At: &place{1, "g"}, Ino: 8},
	{Kind: kindBorn, Ino: 8, Path: "/g"},
	{Kind: kindName, At: &place{1, "g"}, Was: 8, Ino: 7, Path: "/g"},
	{Kind: kindVoid, At: &place{1, "g"}},
	{Kind: kindKin, Ino: 5},
	{Kind: kindBegun, Node: 2, Lost: []uint64{3, 4}},
	{Kind: kindAnew, Was: 7, Ino: 9},
	{Kind: kindHeld, Ino: 9, Path: "/h"},
}

func decodeAll(b []byte) (es []entry, err error) {
	for r := bytes.NewReader(b); ; {
		e, _, err := decode(r)
		if err != nil {
			return es, err
		}
		es = append(es, e)
	}
}

func TestGoldenBytes(t *testing.T) {
	const file = "testdata/log-1"
	if *update {
		if err := os.WriteFile(file, encode(samples...), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	golden, err := os.ReadFile(file)
	if err != nil || !bytes.Equal(encode(samples...), golden) {
		t.Fatalf("the format has changed: %v", err)
	}
	if es, err := decodeAll(golden); err != io.EOF || !reflect.DeepEqual(es, samples) {
		t.Errorf("%+v, %v", es, err)
	}
	for i := range golden {
		b := bytes.Clone(golden)
		b[i] ^= 1
		if _, err := decodeAll(b); !errs.Has(err, errs.Corrupt) {
			t.Errorf("with byte %d changed: %v", i, err)
		}
	}
}

func FuzzEntries(f *testing.F) {
	f.Add(encode(samples...))
	f.Fuzz(func(t *testing.T, b []byte) {
		es, _ := decodeAll(b)
		if again, err := decodeAll(encode(es...)); err != io.EOF || len(again) != len(es) {
			t.Fatalf("%d of %d entries are read again: %v", len(again), len(es), err)
		}
		h := newHistory(1)
		for i := range es {
			new(Tree).take(h, &es[i], 0)
		}
	})
}
