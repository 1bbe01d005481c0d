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
	for name, c := range map[string]struct {
		change        string
		choice        Choice
		refusal, then string // a refused apply must change nothing
	}{
		"backup in a new path":      {change: newPath, refusal: "--merge-data ./new to add"},
		"backup with other names":   {change: writes + "rm p/data/db p/data/conf; echo 0 > p/data/old-wal", refusal: mixes},
		"backup in a new directory": {change: writes + "mkdir p/data/base; echo 0 > p/data/base/1", refusal: mixes},
		"database beside its log":   {change: writes + `printf 'old\0' > p/data/db`, refusal: mixes},
		"file that it has deleted":  {change: "rm v/data/db; echo 0 > p/data/db", refusal: mixes},
		"beside a deleted file":     {change: "rm v/data/db; echo 0 > p/data/old-wal", refusal: mixes},
		"in its subdirectory":       {change: "echo 2 > v/data/conf.d/state; echo 0 > p/data/conf.d/b", refusal: mixes},
		"in its empty directory":    {change: writes + "mkdir p/data/log v/data/log; echo 0 > p/data/log/1", refusal: mixes},
		"read-only for this apply":  {change: "echo 2 > v/site/wal; echo 0 > p/site/old-wal", refusal: "--merge-data ./site to add"},
		"edited configuration":      {change: writes + "echo 2 > p/data/conf", then: "grep 2 v/data/conf"},
		"added configuration":       {change: writes + "mkdir p/data/conf.d/c; echo 2 | tee p/data/conf.d/b p/data/conf.d/c/d", then: "diff -r p/data/conf.d v/data/conf.d"},
		"nothing written":           {change: `mkdir v/data/tmp; printf '\0' | tee p/data/db p/data/more`, then: "diff -r -x tmp p/data v/data"},
		"still empty":               {change: "mkdir p/new v/new; echo 1 > p/new/f", then: "diff -r p/new v/new"},
		"interrupted copy":          {change: "echo 2 | tee p/data/a p/data/b v/data/a", then: "diff -r p/data v/data"},
		"merge":                     {change: newPath, choice: Choice{Merge: []string{"new"}}, then: "ls v/new/1.sst v/new/2.sst"},
		"merge another":             {change: newPath, choice: Choice{Merge: []string{"data"}}, refusal: "--merge-data ./new to add"},
		"merge a conflict":          {change: newPath + "; echo 1 > p/new/2.sst", choice: Choice{Merge: []string{"new"}}, refusal: conflicts},
		"keep":                      {change: newPath + "; echo 2 > p/data/conf", choice: Choice{Keep: true}, then: "test ! -e v/new/1.sst; grep 2 v/data/conf"},
		"keep despite a conflict":   {change: newPath + "; echo 1 > p/new/2.sst", choice: Choice{Keep: true}, then: "test ! -e v/new/1.sst; grep 2 v/new/2.sst"},
		"replace":                   {change: newPath, choice: Choice{Replace: []string{"new"}}, then: "diff -r p/new v/new; ls v/new.replaced-*/2.sst"},
	} {
		t.Run(name, func(t *testing.T) {
			dir, _ := resolve(t.TempDir())
			t.Chdir(dir)
			sh(t, "mkdir -p p/data/conf.d p/site; echo 1 | tee p/data/db p/data/conf p/data/conf.d/a p/site/f")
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
			sh(t, "diff -r before v")
		})
	}
}
