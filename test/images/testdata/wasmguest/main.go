// Command wasmguest uses files, arguments and variables as an ordinary program does. Tests build it for wasip1.
package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

func main() {
	time.Sleep(time.Millisecond)
	err := errors.Join(os.MkdirAll("made/sub", 0o777), os.WriteFile("made/a", []byte("one"), 0o666), os.Rename("made/a", "made/sub/b"), os.Symlink("sub/b", "made/l"))
	f, openErr := os.OpenFile("made/l", os.O_WRONLY|os.O_APPEND, 0)
	_, writeErr := f.WriteString("+two")
	err = errors.Join(err, openErr, writeErr, f.Sync(), f.Close())
	text, _ := os.ReadFile("made/sub/b")
	names, _ := filepath.Glob("made/*")
	fmt.Println(os.Args[1:], os.Getenv("SET")+os.Getenv("INHERITED"), string(text), names, len(make([]byte, 64<<20)), errors.Join(err, os.RemoveAll("made")))
}
