package main

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// neutralVariables do not change what a passing test checks. Other variables that begin with UNUM_ or RAPID_ may.
var neutralVariables = []string{"UNUM_TIER=", "UNUM_TEST_", "RAPID_NOFAILFILE="}

// treeState names what the tests are about to test: the commit, followed by a hash if there are uncommitted changes,
// untracked files, or variables such as UNUM_SEED.
func treeState(root string) (string, error) {
	// An unpacked archive may lie inside another repository, whose commit says nothing about it.
	if _, err := os.Stat(filepath.Join(root, ".git")); err != nil {
		return "", err
	}
	var answers []string
	for _, command := range []string{"rev-parse --short=12 HEAD", "diff-index --patch --binary --no-ext-diff HEAD", "ls-files -z --others --exclude-standard"} {
		cmd := exec.Command("git", strings.Fields(command)...)
		var messages strings.Builder
		cmd.Dir, cmd.Stderr = root, &messages
		out, err := cmd.Output()
		if err != nil {
			return "", fmt.Errorf("git %s: %w: %s", command, err, strings.TrimSpace(messages.String()))
		}
		answers = append(answers, string(out))
	}
	commit, changes := strings.TrimSpace(answers[0]), answers[1]
	for name := range strings.FieldsFuncSeq(answers[2], func(r rune) bool { return r == 0 }) {
		content, _ := os.ReadFile(filepath.Join(root, name)) // no test can read it either
		changes += fmt.Sprintf("%q %x\n", name, sha256.Sum256(content))
	}
	for _, v := range slices.Sorted(slices.Values(os.Environ())) {
		begins := func(prefix string) bool { return strings.HasPrefix(v, prefix) }
		if (begins("UNUM_") || begins("RAPID_")) && v != "RAPID_SEED=1" && !slices.ContainsFunc(neutralVariables, begins) {
			changes += v + "\n"
		}
	}
	if changes == "" {
		return commit, nil
	}
	sum := sha256.Sum256([]byte(changes))
	return fmt.Sprintf("%s+%x", commit, sum[:4]), nil
}
