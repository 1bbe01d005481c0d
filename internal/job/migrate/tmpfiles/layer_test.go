package tmpfiles

import (
	"archive/tar"
	"bytes"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// testLayer returns a layer without mounts.
func testLayer(t *testing.T) Layer {
	machine(t)
	task := t.TempDir()
	root := task + "/root/"
	must(t, os.MkdirAll(root+jobapi.LayerMerged, 0o755), os.Mkdir(root+jobapi.LayerUpper, 0o755), os.WriteFile(task+"/mountinfo", nil, 0o600))
	return Layer(task + "/root")
}

// A file of the bundle must not be written into a pipe or a device that the image has under its name.
func TestLayerReplacesTopLevelFiles(t *testing.T) {
	l := testLayer(t)
	merged := string(l) + "/" + jobapi.LayerMerged
	must(t, os.WriteFile(merged+"/file", []byte("old"), 0o600), unix.Mkfifo(merged+"/pipe", 0o600))
	for _, name := range []string{"/file", "/pipe", "/new"} {
		must(t, l.Unpack(bytes.NewReader(bundle(tar.Header{Typeflag: tar.TypeReg, Name: name})), nil, sameGroup))
		if st, err := os.Stat(merged + name); err != nil || st.Size() != 0 || st.Mode() != 0o777 {
			t.Errorf("%s is %+v, %v", name, st, err)
		}
	}
}

func TestNewTopLevelLinkMoves(t *testing.T) {
	l := testLayer(t)
	must(t, os.Symlink("srv", string(l)+"/"+jobapi.LayerUpper+"/link"))
	var packed bytes.Buffer
	must(t, Choice{Layer: l}.Pack(&packed))
	must(t, l.Unpack(&packed, nil, sameGroup))
	if target, err := os.Readlink(string(l) + "/" + jobapi.LayerMerged + "/link"); target != "srv" {
		t.Errorf("the link leads to %q, %v", target, err)
	}
}
