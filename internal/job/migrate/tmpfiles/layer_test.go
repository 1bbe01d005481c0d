package tmpfiles

import (
	"archive/tar"
	"bytes"
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/beneath"
)

// A top-level file is overwritten in place, which must not open a pipe or a device that the image has there.
func TestLayerOverwritesOnlyRegularFiles(t *testing.T) {
	machine(t)
	task := t.TempDir()
	merged := task + "/root/" + jobapi.LayerMerged
	must(t, os.MkdirAll(merged, 0o755), os.WriteFile(task+"/mountinfo", nil, 0o600),
		os.WriteFile(merged+"/file", []byte("old"), 0o600), unix.Mkfifo(merged+"/pipe", 0o600))
	reader, err := os.OpenFile(merged+"/pipe", os.O_RDONLY|unix.O_NONBLOCK, 0)
	must(t, err)
	defer reader.Close()
	overwrite := func(name string) error {
		return Layer(task+"/root").Unpack(bytes.NewReader(bundle(tar.Header{Typeflag: tar.TypeReg, Name: name})), nil, sameGroup)
	}
	must(t, overwrite("/file"))
	if st, err := os.Stat(merged + "/file"); err != nil || st.Size() != 0 || st.Mode() != 0o777 {
		t.Errorf("the file is %+v, %v", st, err)
	}
	if err := overwrite("/pipe"); !errors.Is(err, beneath.ErrNotRegular) {
		t.Errorf("over a pipe: %v", err)
	}
}
