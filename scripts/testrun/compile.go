package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// bin returns a path for a compiled program. They are kept, so that only changed ones are linked again.
func (r *runner) bin(name string) string { return filepath.Join(r.root, "bin", "tests", name) }

func (r *runner) goCommand(ctx context.Context, env []string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, cmp.Or(os.Getenv("GO"), "go"), args...)
	cmd.Dir = r.root
	cmd.Env = append(cmd.Environ(), append(env, "GOGC=400")...) // the compiler and linker trade memory for time
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("go %s: %w\n%s", args[0], err, out)
	}
	return string(out), nil
}

// compile builds the suites' binaries.
func (r *runner) compile(ctx context.Context, suites []*suite) error {
	if _, err := r.goCommand(ctx, nil, "build", "-o", r.bin("test2json"), "cmd/test2json"); err != nil {
		return err
	}
	// One go command builds many binaries into a directory, but their packages need different base names. The numbers
	// come from all tests, so that a binary has the same path in every selection.
	number, sameBase := map[string]int{}, map[string]int{}
	for _, t := range r.tests {
		if number[t.dir] == 0 {
			sameBase[filepath.Base(t.dir)]++
			number[t.dir] = sameBase[filepath.Base(t.dir)]
		}
	}
	batches := map[string][]string{}
	for _, u := range suites {
		kind := "plain"
		if u.stage == raceStage {
			kind = "race"
		}
		dir := fmt.Sprint(kind, number[u.dir])
		u.binary = filepath.Join(r.bin(dir), filepath.Base(u.dir)+".test")
		batches[dir] = append(batches[dir], "./"+u.dir) // go ignores repetitions
	}
	for dir, packages := range batches {
		var env []string
		args := []string{"test", "-c", "-vet=off", "-ldflags=-s -w", "-o", r.bin(dir) + "/"} // make lint runs vet
		if strings.HasPrefix(dir, "race") {
			env, args = []string{"CGO_ENABLED=1"}, append(args, "-race")
		}
		if _, err := r.goCommand(ctx, env, append(args, packages...)...); err != nil {
			return err
		}
	}
	return nil
}
