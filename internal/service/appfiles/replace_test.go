package appfiles

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// awaitNextTick waits until the kernel's coarse clock, from which files get their times, has passed the present.
func awaitNextTick() {
	for now, coarse := time.Now(), new(unix.Timespec); !time.Unix(coarse.Unix()).After(now); {
		unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, coarse)
	}
}

// The project is in p, its volume in v, and a backup of its data in b. The application has changed db and added wal.
func TestResetData(t *testing.T) {
	const kept, aside = "grep damaged v/data/db; ls v/data/wal", "; grep damaged v/data.replaced-19700101-000001/db; test ! -e v/data/wal"
	const restore, refused, continues = "rm -r p/data; cp -a b p/data", "--replace-data ./data to start", "continues with its data in"
	const restoreLater, unmerged = restore + "; echo 3 | tee p/data/db p/data/conf p/data/old-wal", kept + "; grep 1 v/data/conf; test ! -e v/data/old-wal"
	replace := Choice{Replace: []string{"./data"}, Time: time.Unix(1, 0)}
	for name, c := range map[string]struct {
		change     string
		choice     Choice
		running    bool
		says, then string
	}{
		"untouched":           {says: continues, then: kept},
		"untouched, running":  {running: true, then: kept},
		"equal":               {change: "rm -r v/data; cp -a b v/data;" + restore},
		"edited":              {change: "echo 2 > p/data/conf", says: continues, then: kept + "; grep 2 v/data/conf"},
		"restored":            {change: restore, says: refused, then: kept},
		"restored in place":   {change: "cp -p b/db p/data/db", says: refused, then: kept},
		"deleted":             {change: "rm -r p/data", says: refused, then: kept},
		"emptied":             {change: "rm p/data/*", says: refused, then: kept},
		"restored, running":   {change: restoreLater, running: true, says: "unum app stop shop and apply with --replace-data ./data", then: unmerged},
		"restored, keep":      {change: restoreLater, choice: Choice{Keep: true}, says: continues, then: unmerged},
		"deleted, keep":       {change: "rm -r p/data", choice: Choice{Keep: true}, says: continues, then: kept},
		"restored, replace":   {change: restore, choice: replace, says: "moves to", then: "diff -r b v/data" + aside},
		"other data, replace": {change: "echo 5 > p/data/db", choice: replace, says: "moves to", then: "grep 5 v/data/db" + aside},
		"deleted, replace":    {change: "rm -r p/data", choice: replace, says: "moves to", then: "test ! -e v/data" + aside},
		"replace, running":    {choice: replace, running: true, says: "cannot be replaced while it runs", then: kept},
		"replace, unknown":    {choice: Choice{Replace: []string{"date"}}, says: "is not a relative path of the application", then: kept},
	} {
		t.Run(name, func(t *testing.T) {
			dir, _ := resolve(t.TempDir())
			t.Chdir(dir)
			sh(t, "mkdir -p p/data; echo 1 | tee p/other p/data/db p/data/conf; cp -a p/data b")
			apply := func(choice Choice, dryRun bool) (string, error) {
				list, sources := assigned(t, dir+"/p", "./data:/data", "./other:/other")
				remarks, err := update(t.Context(), Project{App: "shop", Dir: dir + "/p", Choice: &choice, Idle: !c.running}, dir+"/v", sources, dryRun)
				return fmt.Sprint(remarks, err, list), err
			}
			if _, err := apply(Choice{}, false); err != nil {
				t.Fatal(err)
			}
			awaitNextTick()
			sh(t, "echo damaged > v/data/db; touch v/data/wal; "+c.change)
			planned, _ := apply(c.choice, true)
			sh(t, "test ! -e v/data.replaced-*")
			said, err := apply(c.choice, false)
			if said != planned || !strings.Contains(said, c.says) || c.says == "" && strings.Contains(said, "--replace-data") {
				t.Errorf("want %q, but the apply says\n%s\nand its dry run\n%s", c.says, said, planned)
			}
			sh(t, "grep 1 v/other; "+c.then)
			if _, again := apply(Choice{}, false); (again == nil) != (c.says != refused) {
				t.Errorf("after %v, the next apply: %v", err, again)
			}
			if c.then == unmerged {
				sh(t, unmerged)
				if _, err := apply(Choice{Merge: []string{"data"}}, false); !strings.Contains(fmt.Sprint(err), "have changed") {
					t.Errorf("merging the skipped files: %v", err)
				}
			}
		})
	}
}

func TestReplaceTheWholeProject(t *testing.T) {
	dir, _ := resolve(t.TempDir())
	t.Chdir(dir)
	sh(t, "mkdir p; echo 1 > p/db")
	for _, choice := range []Choice{{}, {Replace: []string{"."}, Time: time.Unix(1, 0)}} {
		_, sources := assigned(t, dir+"/p", "./:/app")
		if _, err := update(t.Context(), Project{Dir: dir + "/p", Choice: &choice, Idle: true}, dir+"/v", sources, false); err != nil {
			t.Fatal(err)
		}
		sh(t, "grep 1 v/db; echo damaged > v/db")
	}
	if text, err := os.ReadFile("v.replaced-19700101-000001/db"); string(text) != "damaged\n" {
		t.Errorf("the earlier copy has %q: %v", text, err)
	}
}
