package appfiles

import (
	"fmt"
	"strings"
	"testing"
)

// The project is in p, and its volume in v. ./data is copied at the first apply, and ./new does not exist then.
func TestNoBackupIsMergedIntoData(t *testing.T) {
	const writes, mixes, conflicts = "echo 2 > v/data/wal; ", "--merge-data ./data to add", "have changed, so nothing was copied"
	const newPath = "mkdir p/new v/new; echo 2 > v/new/2.sst; echo 1 > p/new/1.sst"
	const cache = `mkdir v/data/__pycache__; printf '\0' > v/data/__pycache__/a.pyc; `
	const filled = "mkdir p/new v/new; echo 1 > v/new/default; touch -d 2001-01-01 v/new/default; echo 1 > p/new/site; "
	const postgres = `mkdir -p p/new v/new/16/global; printf '\0' > v/new/16/global/pg_control; mkdir p/new/global; echo 16 > p/new/PG_VERSION; printf '\0' > p/new/global/pg_control`
	for name, c := range map[string]struct {
		change        string
		choice        Choice
		refusal, then string // a refused apply must change nothing
	}{
		"backup in a new path":       {change: newPath, refusal: "--merge-data ./new to add"},
		"backup with other names":    {change: writes + "rm p/data/db p/data/conf; echo 0 > p/data/old-wal", refusal: mixes},
		"backup in a new directory":  {change: writes + "mkdir p/data/base; echo 0 > p/data/base/1", refusal: mixes},
		"database beside its log":    {change: writes + `printf 'old\0' > p/data/db`, refusal: mixes},
		"file that it has deleted":   {change: "rm v/data/db; echo 0 > p/data/db", refusal: mixes},
		"beside a deleted file":      {change: "rm v/data/db; echo 0 > p/data/old-wal", refusal: mixes},
		"in its subdirectory":        {change: "echo 2 > v/data/conf.d/state; echo 0 > p/data/conf.d/b", refusal: mixes},
		"in its empty directory":     {change: writes + "mkdir p/data/log v/data/log; echo 0 > p/data/log/1", refusal: mixes},
		"read-only for this apply":   {change: "echo 2 > v/site/wal; echo 0 > p/site/old-wal", refusal: "--merge-data ./site to add"},
		"database beside a cache":    {change: cache + `printf 'SQLite format 3\0' > p/data/new.db`, refusal: mixes},
		"database in another layout": {change: postgres, refusal: "--merge-data ./new to add"},
		"its directory is ours too":  {change: cache + "mkdir p/data/__pycache__; echo 0 > p/data/b.py", refusal: mixes},
		"beside the image and data":  {change: filled + "echo 2 > v/new/wal", refusal: "--merge-data ./new to add"},
		"text beside a cache":        {change: cache + "echo 2 > p/data/b.py", then: "grep 2 v/data/b.py"},
		"text beside the image's":    {change: filled + "true", then: "ls v/new/site v/new/default"},
		"text beside its settings":   {change: filled + "echo 2 > v/new/default.conf", then: "ls v/new/site"},
		"edited configuration":       {change: writes + "echo 2 > p/data/conf", then: "grep 2 v/data/conf"},
		"added configuration":        {change: writes + "mkdir p/data/conf.d/c; echo 2 | tee p/data/conf.d/b p/data/conf.d/c/d", then: "diff -r p/data/conf.d v/data/conf.d"},
		"nothing written":            {change: `mkdir v/data/tmp; printf '\0' | tee p/data/db p/data/more`, then: "diff -r -x tmp p/data v/data"},
		"still empty":                {change: "mkdir p/new v/new; echo 1 > p/new/f", then: "diff -r p/new v/new"},
		"interrupted copy":           {change: "echo 2 | tee p/data/a p/data/b v/data/a", then: "diff -r p/data v/data"},
		"merge":                      {change: newPath, choice: Choice{Merge: []string{"new"}}, then: "ls v/new/1.sst v/new/2.sst"},
		"merge another":              {change: newPath, choice: Choice{Merge: []string{"data"}}, refusal: "--merge-data ./new to add"},
		"merge a conflict":           {change: newPath + "; echo 1 > p/new/2.sst", choice: Choice{Merge: []string{"new"}}, refusal: conflicts},
		"keep":                       {change: newPath + "; echo 2 > p/data/conf", choice: Choice{Keep: true}, then: "test ! -e v/new/1.sst; grep 2 v/data/conf"},
		"keep despite a conflict":    {change: newPath + "; echo 1 > p/new/2.sst", choice: Choice{Keep: true}, then: "test ! -e v/new/1.sst; grep 2 v/new/2.sst"},
		"replace":                    {change: newPath, choice: Choice{Replace: []string{"new"}}, then: "diff -r p/new v/new; ls v/new.replaced-*/2.sst"},
	} {
		t.Run(name, func(t *testing.T) {
			dir, _ := resolve(t.TempDir())
			t.Chdir(dir)
			sh(t, "mkdir -p p/data/conf.d p/site v; ln -s ../p v/.unum-origin; echo 1 | tee p/data/db p/data/conf p/data/conf.d/a p/site/f")
			apply := func(choice *Choice, idle bool) error {
				_, sources := assigned(t, dir+"/p", "./data:/data", "./new:/new", "./site:/site:ro")
				_, err := update(t.Context(), Project{App: "shop", Dir: dir + "/p", Choice: choice, Idle: idle}, dir+"/v", sources, false)
				return err
			}
			if err := apply(&Choice{}, true); err != nil {
				t.Fatal(err)
			}
			sh(t, c.change+"; cp -a v before")
			if c.refusal == "" {
				for _, choice := range []*Choice{&c.choice, {}} { // the decision lasts
					if err := apply(choice, true); err != nil {
						t.Fatal(err)
					}
					sh(t, c.then)
				}
				return
			}
			for _, idle := range []bool{false, true} {
				if err := apply(&c.choice, idle); !strings.Contains(fmt.Sprint(err), c.refusal) {
					t.Errorf("want %q, but got %v", c.refusal, err)
				}
			}
			if err := apply(nil, false); err == nil || strings.Contains(err.Error(), "--merge-data") {
				t.Errorf("a command without the flags: %v", err)
			}
			err := apply(&Choice{MergeOnly: true}, false)
			if said := fmt.Sprint(err); c.refusal != conflicts && !strings.Contains(said, c.refusal) || err == nil || strings.Contains(said, "--keep-data") {
				t.Errorf("a command with only --merge-data: %v", err)
			}
			sh(t, "diff -r --no-dereference before v")
		})
	}
}

func TestSkippedFilesAreNotTakenAsCopied(t *testing.T) {
	const skipped, conflict = "grep 1 v/data/conf; test ! -e v/data/lib; ls v/data/old", "echo 3 | tee p/data/db; echo 4 > v/data/db"
	for name, c := range map[string]struct {
		before, after string // --keep-data
		choice        Choice
		refusal, then string
	}{
		"merge":           {choice: Choice{Merge: []string{"data"}}, then: "diff -r -x wal p/data v/data"},
		"edit again":      {after: "echo 3 > p/data/conf", then: "grep 3 v/data/conf; test ! -e v/data/lib"},
		"copied by hand":  {after: "cp p/data/conf v/data", then: "test ! -e v/data/lib"},
		"another backup":  {after: "echo 3 > p/data/lib/f", refusal: "may not fit", then: skipped},
		"merge conflicts": {before: conflict, choice: Choice{Merge: []string{"data"}}, refusal: "have changed", then: skipped},
		"replace":         {choice: Choice{Replace: []string{"data"}}, then: "diff -r p/data v/data"},
		"copy removed":    {after: "rm -r v/data", then: "diff -r p/data v/data"},
	} {
		t.Run(name, func(t *testing.T) {
			dir, _ := resolve(t.TempDir())
			t.Chdir(dir)
			apply := func(choice Choice, mount string) (revision string, _ error) {
				list, sources := assigned(t, dir+"/p", mount)
				_, err := update(t.Context(), Project{Dir: dir + "/p", Choice: &choice, Idle: true}, dir+"/v", sources, false)
				return list[0].Revision, err
			}
			const data = "./data:/data:ro"
			sh(t, "mkdir -p p/data; echo 1 | tee p/other p/data/conf p/data/db p/data/old")
			first, _ := apply(Choice{}, data)
			sh(t, `echo 2 | tee v/data/wal p/data/conf; mkdir p/data/lib; printf '\0' > p/data/lib/f; rm p/data/old; `+c.before)
			for _, choice := range []Choice{{Keep: true}, {}, {}} {
				if revision, err := apply(choice, data); err != nil || revision != first {
					t.Errorf("with %+v, the revision %s became %s: %v", choice, first, revision, err)
				}
				if _, err := apply(Choice{}, "./other:/other"); err != nil { // it must not forget the decision
					t.Fatal(err)
				}
				sh(t, skipped)
			}
			sh(t, c.after)
			if _, err := apply(c.choice, data); (err != nil) != (c.refusal != "") || !strings.Contains(fmt.Sprint(err), c.refusal) {
				t.Errorf("want %q, but got %v", c.refusal, err)
			}
			sh(t, c.then)
		})
	}
}
