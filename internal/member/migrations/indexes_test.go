package migrations

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/member/datadir"
)

func TestConversionNeedsSpaceForIndexes(t *testing.T) {
	fs := disk.NewMem()
	dir := datadir.Dir{Path: "/data", FS: fs}
	for _, store := range []string{"/data/blocks", "/hdd/unum/blocks"} {
		if err := fs.MkdirAll(store, 0o700); err != nil {
			t.Fatal(err)
		}
		for i := range 40 {
			f, err := fs.Create(fmt.Sprintf("%s/%016x.seg", store, i), "")
			if err != nil {
				t.Fatal(err)
			}
			f.Close()
		}
	}
	fs.SetSize(60 * indexBytes)
	if err := checkSpaceForIndexes(Node{Dir: dir}); err != nil {
		t.Error("one disk:", err)
	}
	if err := checkSpaceForIndexes(Node{dir, []string{"/hdd"}}); !errs.Has(err, errs.NoSpace) {
		t.Error("two disks:", err)
	}
	manifest, _ := fs.Create("/data/disks.json", "")
	manifest.Write([]byte(`{"/hdd": {"cluster": "c"}}`))
	manifest.Close()
	if err := checkSpaceForIndexes(Node{Dir: dir}); !errs.Has(err, errs.NoSpace) {
		t.Error("a disk that the settings no longer name:", err)
	}
}
