package frontend

import (
	"bytes"
	"os"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
)

func TestModuleNeverRunsNatively(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/script.wasm", []byte("#!/bin/sh\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	ask := func(command, root string) *jobapi.Ask {
		return &jobapi.Ask{Root: root, Program: jobapi.Program{Argv: [][]byte{[]byte(command)}, Cwd: []byte(dir)}}
	}
	for command, want := range map[string]string{"./script.wasm": "unum-wasm ./script.wasm", "later.wasm": "unum-wasm ./later.wasm", "true": "true"} {
		a := ask(command, "")
		err := ResolveRoot(t.Context(), a)
		if got := bytes.Join(a.Program.Argv, []byte(" ")); err != nil || string(got) != want {
			t.Errorf("%s: %q, %v; want %q", command, got, err, want)
		}
	}
	if err := ResolveRoot(t.Context(), ask("./script.wasm", dir)); !errs.Has(err, errs.NotSupported) {
		t.Errorf("with a root: %v", err)
	}
}
