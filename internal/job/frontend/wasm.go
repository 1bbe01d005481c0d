package frontend

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// IsModule reports whether a command runs as WebAssembly. Only the name counts: a module can rewrite its own file, and
// must not thereby run as a native program the next time.
func IsModule(command string) bool { return strings.HasSuffix(command, ".wasm") }

func namesModule(p *jobapi.Program) bool { return len(p.Argv) > 0 && IsModule(string(p.Argv[0])) }

// resolveWasm makes a command that names a WebAssembly module a job of that driver.
func resolveWasm(a *jobapi.Ask) {
	if p := &a.Program; namesModule(p) {
		p.Argv, p.Path, p.Size = slices.Concat([][]byte{[]byte(jobapi.WasmName), []byte(findModule(p))}, p.Argv[1:]), nil, 0
		p.Env = withVariables(portable(p.Env), a.SetEnv)
	}
}

// findModule looks for the command in PATH. Otherwise it is in the working directory, at least when the job starts.
func findModule(p *jobapi.Program) string {
	for _, path := range p.Files() {
		full := path
		if !filepath.IsAbs(path) {
			full = string(p.Cwd) + "/" + path
		}
		if st, err := os.Stat(full); err == nil && st.Mode().IsRegular() {
			return path
		}
	}
	name := string(p.Argv[0])
	if strings.Contains(name, "/") {
		return name
	}
	return "./" + name
}
