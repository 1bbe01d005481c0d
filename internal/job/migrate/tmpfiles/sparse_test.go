package tmpfiles

import (
	"archive/tar"
	"bytes"
	"encoding/binary"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestHolesAreKept(t *testing.T) {
	tmp, _ := machine(t)
	const length = 4 * Most
	files := map[string][]int64{"/empty": nil, "/middle": {1 << 20, 2*Most + 4094}, "/ends": {0, length - 4}}
	for name, offsets := range files {
		f, err := os.Create(tmp + name)
		must(t, err, f.Truncate(length))
		for _, at := range offsets {
			_, err = f.WriteAt([]byte("data"), at)
			must(t, err)
		}
		must(t, f.Close())
	}
	must(t, os.Link(tmp+"/middle", tmp+"/link"))
	files["/link"] = files["/middle"]
	if size, err := (Choice{}).Size(); err != nil || size > 16<<20 {
		t.Fatalf("%d, %v", size, err)
	}
	carry(t, Choice{}, first)
	carry(t, Choice{Own: first}, second)
	for name, offsets := range files {
		f, err := os.Open(second.dir(tmp) + name)
		must(t, err)
		var st unix.Stat_t
		if must(t, unix.Fstat(int(f.Fd()), &st)); st.Size != length || st.Blocks*512 > 8<<20 {
			t.Errorf("%s has %d bytes in %d blocks", name, st.Size, st.Blocks)
		}
		for _, at := range offsets {
			got := make([]byte, 4)
			if _, err := f.ReadAt(got, at); err != nil || string(got) != "data" {
				t.Errorf("%s at %d: %q, %v", name, at, got, err)
			}
		}
		f.Close()
	}
}

// FuzzExtents: an entry with one extent is accepted only if that matches its data and lies inside the file.
func FuzzExtents(f *testing.F) {
	for _, e := range []extent{{0, 4}, {96, 4}, {97, 4}, {-1, 4}, {0, -4}, {0, 5}, {0, 3}, {1<<63 - 1, 4}} {
		f.Add(e.Offset, e.Length)
	}
	f.Fuzz(func(t *testing.T, offset, length int64) {
		file, err := os.Create(t.TempDir() + "/f")
		must(t, err)
		defer file.Close()
		body, err := binary.Append(nil, binary.BigEndian, extent{offset, length})
		must(t, err)
		err = unpackExtents(file, &tar.Header{PAXRecords: map[string]string{recordLength: "100"}}, bytes.NewReader(append(body, "data"...)))
		if valid := length == 4 && offset >= 0 && offset <= 96; valid != (err == nil) {
			t.Errorf("%d bytes at %d: %v", length, offset, err)
		}
	})
}
