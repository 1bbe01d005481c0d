// Package proctitle gives a process the name by which ps, top and pgrep know it: that of its first
// argument. The kernel takes it from the file, and most of ours are started from a
// descriptor, whose name is a number.
package proctitle

import (
	"os"
	"path/filepath"
)

// Set names the process and its threads; those to come have it from them. What fails
// leaves an ugly name and no harm.
func Set() {
	name := filepath.Base(os.Args[0])
	name = name[:min(len(name), 15)] // the kernel's limit
	for again := true; again; {
		again = false // a thread without the name may have made another one meanwhile
		comms, _ := filepath.Glob("/proc/self/task/*/comm")
		for _, f := range comms {
			if b, err := os.ReadFile(f); err == nil && string(b) != name+"\n" {
				again = os.WriteFile(f, []byte(name), 0) == nil || again
			}
		}
	}
}
