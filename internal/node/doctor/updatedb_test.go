package doctor

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// TestLeaveOut: one word is added to one line, once; another file is left alone.
func TestLeaveOut(t *testing.T) {
	const head, tail = "PRUNE_BIND_MOUNTS=\"yes\"\n# PRUNEFS=\"x\"\n", "\r\nPRUNEPATHS=\"/tmp /media\"" // and no end of line
	for _, c := range []struct{ was, want string }{
		{head + `PRUNEFS="NFS fuse.sshfs"` + "\nA=\"b\"", head + `PRUNEFS="NFS fuse.sshfs fuse.unum"` + "\nA=\"b\""},
		{`PRUNEFS = "nfs"` + "\n", `PRUNEFS = "nfs fuse.unum"` + "\n"},
		{`PRUNEFS="nfs fuse.unum afs"` + "\n", `PRUNEFS="nfs fuse.unum afs"` + "\n"},
		{head, head},
		{"PRUNEFS=\"nfs\nafs\"\n", "PRUNEFS=\"nfs\nafs\"\n"},
		{"PRUNEFS=\"nfs\"\nPRUNEFS=\"afs\"\n", "PRUNEFS=\"nfs\"\nPRUNEFS=\"afs\"\n"},
		{"PRUNEFS=\"nfs\"" + tail, "PRUNEFS=\"nfs\"" + tail},
	} {
		conf := filepath.Join(t.TempDir(), "updatedb.conf")
		if err := os.WriteFile(conf, []byte(c.was), 0o640); err != nil {
			t.Fatal(err)
		}
		for _, changed := range []bool{c.was != c.want, false} {
			if did, err := LeaveOut(t.Context(), conf); err != nil || did != changed {
				t.Errorf("%q: changed %v, %v", c.was, did, err)
			}
		}
		b, err := os.ReadFile(conf)
		fi, serr := os.Stat(conf)
		if err != nil || serr != nil || string(b) != c.want || fi.Mode().Perm() != 0o640 {
			t.Errorf("%q became %q, %v, %v", c.was, b, err, serr)
		}
	}
	// The remedy does the same when it is pasted.
	conf := filepath.Join(t.TempDir(), "it's here")
	if err := os.WriteFile(conf, []byte("PRUNEFS=\"nfs\"\n"), 0o640); err != nil {
		t.Fatal(err)
	}
	line := Words(updatedb(conf).Fix...)
	out, err := exec.Command("sh", "-c", line).CombinedOutput()
	if b, rerr := os.ReadFile(conf); err != nil || rerr != nil || string(b) != "PRUNEFS=\"nfs fuse.unum\"\n" {
		t.Errorf("%s: %v, %v, %s; the file is %q", line, err, rerr, out, b)
	}
	if did, err := LeaveOut(t.Context(), filepath.Join(t.TempDir(), "none")); did || err != nil {
		t.Errorf("no file: %v, %v", did, err)
	}
}
