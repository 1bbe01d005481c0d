package frontend

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// IsModule reports whether a file runs as WebAssembly. A native program with such a name must be executable, because
// a module can write any other file (see package wasi).
func IsModule(path string) bool {
	if !strings.HasSuffix(path, jobapi.WasmSuffix) {
		return false
	}
	st, err := os.Stat(path)
	return err == nil && st.Mode().IsRegular() && (st.Mode()&0o111 == 0 || st.Size() == 0 || hasWasmMagic(path))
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

// resolveWasm makes a command that names a WebAssembly module a job of that driver.
func resolveWasm(a *jobapi.Ask) {
	p := &a.Program
	if module := findModule(p); module != "" {
		p.Argv, p.Path, p.Size = slices.Concat([][]byte{[]byte(jobapi.WasmName), []byte(module)}, p.Argv[1:]), nil, 0
		p.Env = withVariables(portable(p.Env), a.SetEnv)
	}
}

// findModule looks for the command in PATH and then in the working directory, and prefers an executable file. It
// returns "" for a native program, and for a missing one, which the job's node may have.
func findModule(p *jobapi.Program) string {
	if len(p.Argv) == 0 || !strings.HasSuffix(string(p.Argv[0]), jobapi.WasmSuffix) {
		return ""
	}
	paths := p.Files()
	if i := slices.IndexFunc(paths, func(path string) bool {
		st, err := os.Stat(fromCwd(p, path))
		return err == nil && st.Mode().IsRegular() && st.Mode()&0o111 != 0
	}); i >= 0 {
		paths = paths[i : i+1]
	} else if name := string(p.Argv[0]); !strings.Contains(name, "/") {
		paths = append(paths, "./"+name)
	}
	for _, path := range paths {
		if IsModule(fromCwd(p, path)) {
			return path
		}
	}
	return ""
}

func fromCwd(p *jobapi.Program, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return string(p.Cwd) + "/" + path
}
