package frontend

import (
	"bytes"
	"os"
	"testing"

	"github.com/unum-os/unum/internal/job/jobapi"
)

func TestModuleOrNativeProgram(t *testing.T) {
	dir := t.TempDir()
	for _, c := range []struct {
		name, text string
		mode       os.FileMode
		want       string
	}{
		{"./script.wasm", "#!/bin/sh\n", 0o755, "./script.wasm"},
		{"./elf.wasm", "\x7fELF", 0o700, "./elf.wasm"},
		{"./missing.wasm", "", 0, "./missing.wasm"},
		{"./text.wasm", "#!/bin/sh\n", 0o644, "unum-wasm ./text.wasm"},
		{"./built.wasm", "\x00asm", 0o755, "unum-wasm ./built.wasm"},
		{"plain.wasm", "\x00asm", 0o644, "unum-wasm ./plain.wasm"},
	} {
		if c.mode != 0 {
			if err := os.WriteFile(dir+"/"+c.name, []byte(c.text), c.mode); err != nil {
				t.Fatal(err)
			}
		}
		a := &jobapi.Ask{Program: jobapi.Program{Argv: [][]byte{[]byte(c.name)}, Cwd: []byte(dir)}}
		err := ResolveRoot(t.Context(), a)
		if got := bytes.Join(a.Program.Argv, []byte(" ")); err != nil || string(got) != c.want {
			t.Errorf("%s: %q, %v; want %q", c.name, got, err, c.want)
		}
	}
}
