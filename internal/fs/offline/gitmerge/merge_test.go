package gitmerge

import (
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The tests of packages localcopy and conflict run this package against the real git.

const goldenRecord = `unum git conflict 1
ref "refs/heads/a" "refs/heads/a.m"
ref "refs/heads/b" ""
checkout "" "worktrees/m.1/"
`

func withRefs(packed, index, log string) Files {
	return Files{"HEAD": "ref: refs/heads/a\n", packedRefs: packed, "index": index, "logs/HEAD": log, "logs/" + stash: log}
}

func unrelated(_, _, _ string) bool { return false }

func TestRecordFormat(t *testing.T) {
	r := Merge(withRefs("0 refs/heads/a\n0 refs/heads/b\n", "0", ""), withRefs("1 refs/heads/a\n", "1", ""), withRefs("2 refs/heads/a\n2 refs/heads/b\n", "2", ""), "m", unrelated)
	if parsed, err := parseRecord(goldenRecord); r.Record != goldenRecord || err != nil || parsed.String() != goldenRecord {
		t.Errorf("wrote %q, read %v, %v", r.Record, parsed, err)
	}
}

// No content makes a merge or a resolution panic, write outside the repository, or lose a changed ref.
func FuzzMerge(f *testing.F) {
	index := "DIRC\x00\x00\x00\x04\x00\x00\x00\x01" + strings.Repeat("\x00", 84)
	f.Add("0 refs/heads/a\n", "1 refs/heads/a\n^3\n4 refs/x/y\n", "2 refs/heads/a\n5 refs/x\n6 refs/../../x\n", index, "0 1 a\n", goldenRecord)
	f.Fuzz(func(t *testing.T, b, m, c, index, log, record string) {
		base, mine, theirs := withRefs(b, "", ""), withRefs(m, index, log), withRefs(c, "x", "0 2 b\n")
		merged := Merge(base, mine, theirs, "m", unrelated).Files
		values, old := slices.Collect(maps.Values(readRefs(merged))), readRefs(base)
		for _, side := range []Files{mine, theirs} {
			for name, value := range readRefs(side) {
				if name != stash && value != old[name] && value == strings.TrimSpace(value) && !slices.Contains(values, value) {
					t.Errorf("lost %s = %q", name, value)
				}
			}
		}
		r, _ := KeepMine(merged, record)
		for _, p := range keys(merged, r.Chosen) {
			if !filepath.IsLocal(p) {
				t.Errorf("wrote %q", p)
			}
		}
	})
}
