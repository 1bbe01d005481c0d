package main

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
)

const (
	sourceFiles = 2000
	sourceDirs  = 150
)

// makeInput makes the same files each time: text of up to 8 KB, in 20 directories
// and those below them.
func makeInput(dir string) error {
	r := rand.New(rand.NewPCG(1, 2))
	words := make([]string, 2000)
	for i := range words {
		w := make([]byte, 2+r.IntN(9))
		for k := range w {
			w[k] = byte('a' + r.IntN(26))
		}
		words[i] = string(w)
	}
	for i := range sourceFiles {
		d := filepath.Join(dir, "source", fmt.Sprintf("part%02d", i%sourceDirs%20))
		if i%sourceDirs >= 20 {
			d = filepath.Join(d, fmt.Sprintf("sub%03d", i%sourceDirs))
		}
		if err := os.MkdirAll(d, 0o755); err != nil {
			return err
		}
		var text strings.Builder
		for size := 100 + r.IntN(8000); text.Len() < size; {
			text.WriteString(words[r.IntN(len(words))])
			text.WriteByte(" \n"[r.IntN(10)/9])
		}
		if err := os.WriteFile(filepath.Join(d, fmt.Sprintf("file%04d.txt", i)), []byte(text.String()), 0o644); err != nil {
			return err
		}
	}
	settings := "[user]\nname = bench\nemail = bench@example.org\n[gc]\nauto = 0\n[init]\ndefaultBranch = main\n"
	if err := os.WriteFile(filepath.Join(dir, ".gitconfig"), []byte(settings), 0o644); err != nil {
		return err
	}
	b := bench{input: dir}
	for _, c := range []string{
		"tar cf source.tar source",
		"git init -q --bare source.git",
		"git --git-dir=source.git --work-tree=source add -A",
		"git --git-dir=source.git --work-tree=source commit -q -m all",
		"git --git-dir=source.git repack -adq",
	} {
		if err := b.command(dir, "", strings.Fields(c)...); err != nil {
			return err
		}
	}
	return nil
}
