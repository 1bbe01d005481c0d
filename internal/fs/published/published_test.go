package published

import (
	"fmt"
	"io"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
)

func shell(t *testing.T, dir, script string) {
	t.Helper()
	if out, err := exec.Command("sh", "-ec", "umask 22; cd "+dir+"; "+script).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}

// volumeWith publishes what a script creates as x.
func volumeWith(t *testing.T, script string) (volume string, name Name) {
	t.Helper()
	volume = t.TempDir()
	shell(t, volume, script)
	name, err := Publish(t.Context(), volume, volume+"/x", func(text string) { t.Error(text) })
	if err != nil {
		t.Fatal(err)
	}
	return volume, name
}

func finderOf(volumes ...string) *Finder {
	return &Finder{Volumes: func(yield func(string, error) bool) {
		for i := 0; i < len(volumes) && yield(volumes[i], nil); i++ {
		}
	}}
}

const damage = `for f in $(find .published -type f -size +1); do chmod u+w $f; printf X | dd of=$f bs=1 seek=2000000 conv=notrunc; done`

func TestFetchSkipsWrongContent(t *testing.T) {
	const tree = `mkdir -p x/d x/empty; seq 500000 > x/d/big; install /dev/null "x/$(printf 'a\n\377')"`
	near, name := volumeWith(t, tree)
	far, same := volumeWith(t, tree)
	shell(t, near, damage)
	to := t.TempDir()
	if err := finderOf(near).Fetch(t.Context(), name, to+"/x"); name != same || !strings.Contains(fmt.Sprint(err), "does not match") {
		t.Fatal(name, same, err)
	}
	shell(t, to, `test -z "$(ls -A)"`)
	if err := finderOf(near, far).Fetch(t.Context(), name, to+"/x"); err != nil {
		t.Fatal(err)
	}
	shell(t, to, "test -x x/a*; diff -r x "+far+"/x")
}

func TestChangeAfterOpen(t *testing.T) {
	volume, name := volumeWith(t, "seq 500000 > x")
	shell(t, volume, "sha256sum x | grep ^"+name.hex())
	content, err := finderOf(volume).Open(t.Context(), name)
	if err != nil {
		t.Fatal(err)
	}
	defer content.Close()
	shell(t, volume, damage)
	if n, err := io.Copy(io.Discard, content); n != chunkSize || !errs.Has(err, errs.Corrupt) {
		t.Error(n, err)
	}
}

func TestCopyGainsNoReaders(t *testing.T) {
	for change, want := range map[string]string{"true": "444", "chmod 750 x": "440", "chmod 640 x/d/f": "440", "chmod 700 x/d": "400", "chmod 604 x/d/f": "400"} {
		volume, _ := volumeWith(t, "mkdir -p x/d; echo 1 > x/d/f; "+change)
		shell(t, volume, `test "$(stat -c %a .published/*/* | uniq)" = `+want+" # "+change)
	}
}

func TestHTTP(t *testing.T) {
	open, dir := volumeWith(t, "chmod 755 .; mkdir x; echo 0123456789 > x/f")
	closed, secret := volumeWith(t, "echo secret > x; chmod 750 .")
	f := finderOf(open, closed)
	f.Public = true
	for target, want := range map[string]int{dir.String() + "/f": 206, dir.String() + "/g": 404, secret.String(): 404, "x": 404} {
		w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/"+target, nil)
		r.Header.Set("Range", "bytes=2-4")
		f.ServeHTTP(w, r)
		if found := want == 206; w.Code != want || (w.Body.String() == "234") != found || strings.Contains(w.Header().Get("Cache-Control"), "immutable") != found {
			t.Errorf("%s: %d %q %v", target, w.Code, w.Body, w.Header())
		}
	}
}

// Names must stay the same in every release.
func TestDirectoryName(t *testing.T) {
	volume, name := volumeWith(t, "mkdir -p x/d; touch x/d/f")
	shell(t, volume, `printf 'd %064d d\0f %.64s d/f\0' 0 "$(sha256sum x/d/f)" | sha256sum | grep ^`+strings.TrimPrefix(name.String(), "sha256-dir:"))
}

func FuzzManifest(f *testing.F) {
	for _, path := range []string{"d/f", "../f", "/f", "d/../../f"} {
		f.Add(string(entry{kind: kindFile, path: path}.appendTo(nil)))
	}
	f.Fuzz(func(t *testing.T, text string) {
		all, _ := parseManifest(text)
		for _, e := range all {
			if !strings.HasPrefix(filepath.Join("/top", e.path)+"/", "/top/") {
				t.Errorf("%q leaves the directory", e.path)
			}
		}
	})
}
