package doctor

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestNeedrestart(t *testing.T) {
	packaged, err := os.ReadFile("../../../packaging/needrestart.conf")
	if err != nil || !strings.Contains(string(packaged), "\n"+needrestartRule+"\n") {
		t.Fatalf("the package lacks the doctor's rule: %v", err)
	}
	for _, c := range []struct {
		file, text string
		ok         bool
	}{
		{"conf.d/unum.conf", string(packaged), true},
		{"needrestart.conf", "$nrconf{override_rc} = {\n    qr(^unum) => 0,\n};\n", true},
		{"needrestart.conf", "$nrconf{restart} = 'a';\n", false},
		{"conf.d/unum.conf", "# " + needrestartRule, false},
		{"conf.d/unum.conf.dpkg-dist", string(packaged), false},
	} {
		dir := t.TempDir()
		file := filepath.Join(dir, c.file)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(c.text), 0o644); err != nil {
			t.Fatal(err)
		}
		if f := checkNeedrestart(dir); f.OK != c.ok {
			t.Errorf("%s with %q: %+v", c.file, c.text, f)
		} else if !f.OK {
			if err := f.Mend(t.Context(), io.Discard); err != nil || !checkNeedrestart(dir).OK {
				t.Errorf("%s with %q is not fixed: %v", c.file, c.text, err)
			}
		}
	}
}
