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

func TestNewTopLevelLinkFollowsAWhiteout(t *testing.T) {
	l := testLayer(t)
	must(t, os.Symlink("srv", string(l)+"/"+jobapi.LayerUpper+"/link"))
	var packed bytes.Buffer
	must(t, Choice{Layer: l}.Pack(&packed))
	if h, err := tar.NewReader(bytes.NewReader(packed.Bytes())).Next(); err != nil || h.Typeflag != tar.TypeChar {
		t.Errorf("release 0.4 would accept %+v, %v", h, err)
	}
	must(t, l.Unpack(&packed, nil, sameGroup))
	if target, err := os.Readlink(string(l) + "/" + jobapi.LayerMerged + "/link"); target != "srv" {
		t.Errorf("the link leads to %q, %v", target, err)
	}
}

func TestTheImagesLinksKeepTheirOrigin(t *testing.T) {
	l := testLayer(t)
	link := string(l) + "/" + jobapi.LayerMerged + "/bin"
	must(t, os.Symlink("usr/bin", link))
	must(t, unix.Lsetxattr(link, "trusted.overlay.origin", nil, 0))
	for _, target := range []string{"usr/bin", "elsewhere"} {
		must(t, l.Unpack(bytes.NewReader(bundle(tar.Header{Typeflag: tar.TypeSymlink, Name: "/bin", Linkname: target})), nil, sameGroup))
		_, err := unix.Lgetxattr(link, "trusted.overlay.origin", nil)
		if got, _ := os.Readlink(link); got != target || (err == nil) != (target == "usr/bin") {
			t.Errorf("the link to %s leads to %q; its origin: %v", target, got, err)
		}
	}
}
