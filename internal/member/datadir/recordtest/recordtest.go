// Package recordtest checks the formats of a data directory's records.
package recordtest

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"os"
	"reflect"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/member/datadir"
)

// Fuzz checks that a golden file holds want and that want survives saving, and then fuzzes the decoder.
func Fuzz[T any](f *testing.F, file string, want T) {
	dir := datadir.Dir{Path: "/", FS: disk.NewMem()}
	load := func(t testing.TB, b []byte) (v T, _ error) {
		if err := disk.Replace(dir.FS, dir.Join("record"), b); err != nil {
			t.Fatal(err)
		}
		err := dir.LoadRecord("record", &v)
		return v, err
	}
	golden, err := os.ReadFile(file)
	if err != nil {
		f.Fatal(err)
	}
	if got, err := load(f, golden); err != nil || !reflect.DeepEqual(got, want) {
		f.Fatalf("%s holds %+v: %v", file, got, err)
	}
	var again T
	if dir.SaveRecord("record", want) != nil || dir.LoadRecord("record", &again) != nil || !reflect.DeepEqual(again, want) {
		f.Fatalf("saved and loaded: %+v", again)
	}
	magic, body := []byte("unumrec1"), golden[:len(golden)-crc32.Size]
	f.Add(body)
	f.Add(body[len(magic):])
	f.Add(bytes.Replace(body, magic, []byte("unumrec2"), 1))
	f.Fuzz(func(t *testing.T, b []byte) {
		dir.FS = disk.NewMem()
		load(t, b) // must not panic
		b = binary.BigEndian.AppendUint32(bytes.Clone(b), crc32.ChecksumIEEE(b))
		if _, err := load(t, b); err == nil && !bytes.HasPrefix(b, magic) {
			t.Error("another version is accepted")
		}
		b[len(b)-1]++
		if _, err := load(t, b); err == nil {
			t.Error("a wrong checksum is accepted")
		}
	})
}
