package step

import (
	"bytes"
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

const (
	// maxScript bounds the bytes of a script that are searched for mpi4py.
	maxScript = 1 << 20
	// pythonLimit bounds the interpreter's search for mpi4py.
	pythonLimit = 30 * time.Second
)

// findMpi4py is a Python program that prints the package's directory. It imports neither the package nor
// anything from the working directory, which others may be able to write.
const findMpi4py = `import sys; sys.path = list(filter(None, sys.path)); import importlib.util as u; print(u.find_spec("mpi4py").submodule_search_locations[0])`

// mpi4pyMPI returns the way that mpi4py needs, if a command runs Python code that names that package. Otherwise, and if
// the package has modules for several libraries, it returns AnyMPI.
func mpi4pyMPI(command []string) MPI {
	python := pythonUsingMpi4py(command)
	if python == nil {
		return AnyMPI
	}
	ctx, cancel := context.WithTimeout(context.Background(), pythonLimit)
	defer cancel()
	dir, err := exec.CommandContext(ctx, python[0], append(python[1:], "-c", findMpi4py)...).Output()
	if err != nil {
		return AnyMPI
	}
	modules, _ := filepath.Glob(filepath.Join(string(bytes.TrimSpace(dir)), "MPI.*so"))
	var ways []MPI
	for _, module := range modules {
		ways = append(ways, importedMPI(module))
	}
	if len(slices.Compact(ways)) != 1 {
		return AnyMPI
	}
	return ways[0]
}

// pythonUsingMpi4py returns the command line of the interpreter, if a command is Python or a Python script and its
// arguments or its script name mpi4py.
func pythonUsingMpi4py(command []string) []string {
	const name = "mpi4py"
	isPython := func(path string) bool { return strings.HasPrefix(filepath.Base(path), "python") }
	program, err := findProgram(command[0])
	if err != nil {
		return nil
	}
	if isPython(program) {
		if slices.ContainsFunc(command[1:], func(arg string) bool {
			return strings.Contains(arg, name) || strings.HasSuffix(arg, ".py") && strings.Contains(readScript(arg), name)
		}) {
			return []string{program}
		}
		return nil
	}
	first, rest, _ := strings.Cut(readScript(program), "\n")
	line, isScript := strings.CutPrefix(first, "#!")
	words := strings.Fields(line)
	if i := slices.IndexFunc(words, isPython); isScript && i >= 0 && strings.Contains(rest, name) {
		return words[:i+1] // as in /usr/bin/env python3
	}
	return nil
}

// readScript returns the beginning of a regular file, or "".
func readScript(path string) string {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() { // reading a pipe would take the task's input
		return ""
	}
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer f.Close()
	text, _ := io.ReadAll(io.LimitReader(f, maxScript))
	return string(text)
}
