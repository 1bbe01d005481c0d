package imagebuild

import (
	"bytes"
	"os/exec"
	"strings"
	"testing"
)

func TestWhatChangesAContext(t *testing.T) {
	for _, c := range []struct {
		sources, ignore, change string
		changes                 bool
	}{
		{".", "", "touch -d 2001-01-01 a.go src/f", false},
		{".", "", "echo 2 > src/f", true},
		{".", "", "chmod +x src/f", true},
		{".", "", "mv src/f src/g", true},
		{".", "", "mkdir src/new", true},
		{".", "", "ln -sfn data link", true},
		{".", "data", "echo 2 > data/db", false},
		{".", "data !data/db", "echo 2 > data/db", true},
		{".", "**/*.go", "echo > src/b.go", false},
		{"./src/ *.go", "", "echo 2 > data/db", false},
		{"src *.go", "", "echo > b.go", true},
		{"/", "", "echo 2 > data/db", true},
		{"link/f", "", "echo 2 > src/f", true},
		{"$DIR", "", "echo 2 > data/db", true},
		{"src", "", "touch -d 2001-01-01 src/large", true},
		{"", "", "echo 2 > src/f", false},
	} {
		dir := t.TempDir()
		after := func(script string) []byte {
			if out, err := exec.Command("sh", "-ec", "cd $0; "+script, dir).CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
			sum, err := hashContext(t.Context(), dir, strings.Fields(c.sources), strings.Fields(c.ignore))
			if err != nil {
				t.Fatal(err)
			}
			return sum
		}
		before := after("mkdir src data; echo 1 | tee a.go src/f data/db; ln -s src link; mkfifo src/pipe; truncate -s 17M src/large")
		if bytes.Equal(before, after(c.change)) == c.changes {
			t.Errorf("%+v", c)
		}
	}
}
