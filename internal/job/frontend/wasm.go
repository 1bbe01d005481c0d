package frontend

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// resolveWasm makes a command that names a WebAssembly module a job of that driver.
func resolveWasm(a *jobapi.Ask) {
	p := &a.Program
	if len(p.Argv) == 0 || !bytes.HasSuffix(p.Argv[0], []byte(".wasm")) {
		return
	}
	if module := findModule(p); module != "" {
		p.Argv, p.Path, p.Size = slices.Concat([][]byte{[]byte(jobapi.WasmName), []byte(module)}, p.Argv[1:]), nil, 0
		p.Env = withVariables(portable(p.Env), a.SetEnv)
	}
}

// findModule looks for the command in PATH and then in the working directory. It returns "" if there is no such
// file, or if that is a native executable.
func findModule(p *jobapi.Program) string {
	paths := p.Files()
	if name := string(p.Argv[0]); !strings.Contains(name, "/") {
		paths = append(paths, "./"+name)
	}
	for _, path := range paths {
		full := path
		if !filepath.IsAbs(path) {
			full = string(p.Cwd) + "/" + path
		}
		if st, err := os.Stat(full); err != nil || !st.Mode().IsRegular() {
			continue
		} else if st.Mode()&0o111 != 0 && st.Size() > 0 && !hasWasmMagic(full) {
			return ""
		}
		return path
	}
	return ""
}

func hasWasmMagic(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	var head [4]byte
	_, err = io.ReadFull(f, head[:])
	return err == nil && string(head[:]) == "\x00asm"
}
