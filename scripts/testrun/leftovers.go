package main

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// labDirs have an entry for each lab. Only the second survives a reboot.
var labDirs = []string{"/run/unum-lab", "/var/lib/unum-lab"}

// prefix begins the names of the labs and temporary directories of this source tree; see testenv.LabName.
func (r *runner) prefix() string {
	sum := sha256.Sum256([]byte(r.root))
	return fmt.Sprintf("t%x", sum[:3])[:6]
}

// removeLabs removes the source tree's labs whose names end in a suffix.
func (r *runner) removeLabs(suffix string) error {
	var names []string
	for _, dir := range labDirs {
		entries, _ := os.ReadDir(dir) // it exists only while labs do
		for _, e := range entries {
			if name := strings.TrimSuffix(e.Name(), ".json"); strings.HasPrefix(name, r.prefix()+"-") && strings.HasSuffix(name, suffix) {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	var faults []error
	for _, name := range slices.Compact(names) {
		if out, err := exec.Command(filepath.Join(r.root, "bin/unum"), "lab", "down", "--name", name).CombinedOutput(); err != nil {
			faults = append(faults, fmt.Errorf("remove the lab %s, which a test has left: %w: %s", name, err, out))
		}
	}
	return errors.Join(faults...)
}

// removeLeftovers removes what interrupted suites have left. No suite of the source tree may be running.
func (r *runner) removeLeftovers() error {
	dirs, _ := filepath.Glob(filepath.Join(os.TempDir(), "unum-test-"+r.prefix()+"-*"))
	for _, dir := range dirs {
		os.RemoveAll(dir) // what stays only takes space
	}
	return r.removeLabs("")
}
