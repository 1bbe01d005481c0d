package archive

import (
	"compress/gzip"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// A whole backup and an incremental one that the released program wrote are received as they were sent.
func TestBackupsOfRelease(t *testing.T) {
	testenv.Program(t, "getfacl")
	for _, release := range []string{"0502f17", "74940c2", "ddcf60e5", "8c95a328"} {
		t.Run(release, func(t *testing.T) { receiveRelease(t, release) })
	}
}

func receiveRelease(t *testing.T, release string) {
	dir := plain(t)
	samples, err := filepath.Abs("testdata/" + release)
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range []string{"1", "2"} {
		f, err := os.Open(filepath.Join(samples, n+".backup.gz"))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		z, err := gzip.NewReader(f)
		if err != nil {
			t.Fatal(err)
		}
		if err := receive(t.Context(), z, dir); err != nil {
			t.Fatal(err)
		}
		list := exec.Command("sh", "-c", `"$0/../list.sh" | diff -a "$0/$1.list" -`, samples, n)
		list.Dir = dir
		if out, err := list.CombinedOutput(); err != nil {
			t.Errorf("after backup %s: %v\n%s", n, err, out)
		}
	}
}
