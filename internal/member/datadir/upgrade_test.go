package datadir

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

func TestUpgradeNeedsSpaceForIndexes(t *testing.T) {
	fs := disk.NewMem()
	dir := Dir{Path: "/data", FS: fs}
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
	if err := dir.CheckUpgrade(6, nil); err != nil {
		t.Error("one disk:", err)
	}
	if err := dir.CheckUpgrade(6, []string{"/hdd"}); !errs.Has(err, errs.NoSpace) {
		t.Error("two disks:", err)
	}
	manifest, _ := fs.Create("/data/disks.json", "")
	manifest.Write([]byte(`{"/hdd": {"cluster": "c"}}`))
	manifest.Close()
	if err := dir.CheckUpgrade(6, nil); !errs.Has(err, errs.NoSpace) {
		t.Error("a disk that the settings no longer name:", err)
	}
	if err := dir.CheckUpgrade(Version, []string{"/hdd"}); err != nil {
		t.Error("after the conversion:", err)
	}
}
