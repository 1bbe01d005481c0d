package scripts

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// toolchainModule returns a module's zip file that has the layout of a Go toolchain.
func toolchainModule(t *testing.T, name string) []byte {
	var b bytes.Buffer
	w := zip.NewWriter(&b)
	for _, path := range []string{"bin/go", "pkg/tool/compile", "src/_go.mod"} {
		f, err := w.Create("golang.org/toolchain@" + name + "/" + path)
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprint(f, "#!/bin/sh\necho pinned\n")
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func TestToolchain(t *testing.T) {
	testenv.Program(t, "curl")
	testenv.Program(t, "unzip")
	script, err := os.ReadFile("toolchain")
	if err != nil {
		t.Fatal(err)
	}
	pinned := string(regexp.MustCompile(`(?m)^version=(.*)`).FindSubmatch(script)[1])
	name := "v0.0.1-" + pinned + ".linux-" + runtime.GOARCH
	module := toolchainModule(t, name)
	script = regexp.MustCompile(`(?m)^(sum_\w+)=.*`).ReplaceAll(script, fmt.Appendf(nil, "${1}=%x", sha256.Sum256(module)))

	for _, c := range []struct {
		name, installed, arg, proxy string
		served                      []byte
		fetches                     bool
		refusal                     string
	}{
		{name: "the needed Go", installed: "echo go1.26.0"},
		{name: "a later Go", installed: "echo go1.100.1"},
		{name: "Debian's Go", installed: "echo go1.19.8", served: module, fetches: true},
		{name: "no Go", installed: "exit 127", served: module, fetches: true},
		{name: "for a release", installed: "echo go1.27.0", arg: "--pinned", served: module, fetches: true},
		{name: "a changed download", installed: "exit 127", served: append([]byte{0}, module...), refusal: "wrong checksum"},
		{name: "no proxy", installed: "exit 127", proxy: "off", refusal: "GOPROXY is off"},
	} {
		t.Run(c.name, func(t *testing.T) {
			tree := t.TempDir()
			for path, content := range map[string][]byte{
				"scripts/toolchain": script, "go.mod": []byte("go 1.26.0\n"), "bin/go": []byte("#!/bin/sh\n" + c.installed + "\n"),
				"proxy/golang.org/toolchain/@v/" + name + ".zip": c.served,
			} {
				path = filepath.Join(tree, path)
				if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, content, 0o755)); err != nil {
					t.Fatal(err)
				}
			}
			run := func(proxy string) (stdout, stderr string, err error) {
				var said strings.Builder
				cmd := exec.Command("/bin/sh", tree+"/scripts/toolchain", c.arg)
				cmd.Env, cmd.Stderr = []string{"PATH=" + tree + "/bin:/usr/bin:/bin", "HOME=" + tree, "UNUM_GO=" + tree + "/cache", "GOPROXY=" + proxy}, &said
				out, err := cmd.Output()
				return strings.TrimSpace(string(out)), said.String(), err
			}
			if c.proxy == "" {
				c.proxy = "file://" + tree + "/proxy/,direct"
			}
			dir, said, err := run(c.proxy)
			if (err != nil) != (c.refusal != "") || !strings.Contains(said, c.refusal) {
				t.Fatalf("%v: %s", err, said)
			}
			if !c.fetches {
				if left, _ := filepath.Glob(tree + "/cache/*"); dir != "" || len(left) > 0 {
					t.Errorf("the script printed %q, and left %v", dir, left)
				}
				return
			}
			if out, err := exec.Command(dir + "/go").Output(); err != nil || string(out) != "pinned\n" {
				t.Errorf("go in %q: %q, %v", dir, out, err)
			}
			if _, err := os.Stat(dir + "/../src/go.mod"); err != nil {
				t.Error(err)
			}
			if again, said, err := run("off"); again != dir || err != nil {
				t.Errorf("without a network: %q, %v: %s", again, err, said)
			}
		})
	}
}
