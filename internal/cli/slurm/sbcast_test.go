package slurm

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestSbcast(t *testing.T) {
	j := newTestJob(t)
	old := time.Unix(1e9, 0)
	os.WriteFile(j.dir+"/source", []byte("data\n"), 0o700)
	os.Chtimes(j.dir+"/source", old, old)
	const name = "it's $a copy"
	copying := j.command("sbcast -fp source", "")
	copying.Args = append(copying.Args, name)
	j.expect(copying, 0, "")
	j.expectFile(name, "data")
	if info, err := os.Stat(j.dir + "/" + name); err != nil || info.Mode() != 0o700 || !info.ModTime().Equal(old) {
		t.Errorf("the copy: %v, %v", info, err)
	}
	if runs, _ := os.ReadFile(j.dir + "/runs"); !strings.HasPrefix(string(runs), "--on b ") {
		t.Errorf("the other node got %q", runs)
	}
	j.expect(j.command("sbcast -f source source", ""), 0, "")
	j.expectFile("source", "data")

	os.WriteFile(j.dir+"/kept", []byte("kept\n"), 0o600)
	exists := j.dir + "/kept exists; --force replaces it"
	j.expect(j.command("sbcast source kept", ""), 1, "sbcast: error: a: "+exists+"; sbcast: error: b: "+exists)
	j.expect(j.command("sbcast . kept", ""), 1, "sbcast: error: . is not a regular file")
	j.expect(j.command("sbcast source dir/", ""), 1, "sbcast: error: want a file, and the name of its copy")

	info, _ := os.Stat(j.dir + "/source")
	cut := exec.Command("/bin/sh", "-c", receiver(j.dir+"/kept", info, true, false))
	cut.Stdin = strings.NewReader("da")
	j.expect(cut, 1, "the copy is incomplete")
	j.expectFile("kept", "kept")
	if left, _ := filepath.Glob(j.dir + "/.sbcast*"); len(left) > 0 {
		t.Errorf("left behind: %q", left)
	}
}
