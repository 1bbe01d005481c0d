package laptop

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	model "github.com/unum-os/unum/internal/fs/offline/offlinetest"
	"github.com/unum-os/unum/test/harness"
)

func anaSees(c *harness.Cluster, node, dir, script, want string) {
	c.T.Helper()
	if got := c.RunAsAna(node, dir, script); got != want {
		c.T.Errorf("%s: %s: %q, want %q", node, script, got, want)
	}
}

func conflicts(c *harness.Cluster, laptop string) (list []model.Conflict) {
	c.T.Helper()
	if err := json.Unmarshal([]byte(c.Must(laptop, "UNUM conflicts --json")), &list); err != nil {
		c.T.Fatal(err)
	}
	return list
}

// TestOffline takes a laptop away while a program writes, works on both sides, cuts its power, and brings it home.
func TestOffline(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Laptop)
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 1)
	c.OfflineVolume("cold", "mkdir d e; echo 1 > d/watched; echo 2 > d/other")
	c.OfflineVolume("work", `seq 9 > notes.txt; sqlite3 db 'pragma journal_mode=wal; create table t(x)'
		git init -q --bare -b main repo.git; git init -q -b main there; git -C there commit -q --allow-empty -m first
		git -C there push -q ../repo.git main; git clone -q --no-hardlinks repo.git here`, laptop)
	c.AwaitOffline(laptop, "cold", "connected")
	c.Prints(laptop, "UNUM keep --watch cat /unum/cold/d/watched 2>/dev/null; UNUM keep /unum/ana 2>&1 | grep -c 'offline yes'", "1\n1")
	stop := keepWriting(c, laptop, "work")

	c.GoOffline(laptop, "work")
	lines := stop()
	c.AwaitOffline(laptop, "cold", "offline")
	anaSees(c, laptop, "cold", "cat d/watched; (cat d/other || ls e) 2>&1 | grep -c 'Network is down'", "1\n2")
	for node, side := range map[string]string{laptop: "here", "n1": "there"} {
		c.RunAsAna(node, "work", fmt.Sprintf(`sqlite3 db "insert into t values('%s')"; cd %[1]s; echo same > same; echo %[1]s > own
			git add .; git commit -q -m %[1]s; git push -q ../repo.git HEAD:refs/heads/%[1]s`, side))
	}
	c.RunAsAna("n1", "work", "sed -i s/9/nine/ notes.txt")
	c.RunAsAna(laptop, "work", "sed -i s/1/one/ notes.txt; sync notes.txt")
	c.Lab("kill", laptop)
	c.Lab("start", laptop)
	if s := c.AwaitOffline(laptop, "work", "offline"); s.Changes == 0 || s.Bytes == 0 {
		t.Errorf("nothing is waiting: %+v", s)
	}
	anaSees(c, laptop, "work", "head -1 notes.txt", "one")

	c.Lab("heal")
	c.AwaitOffline(laptop, "work", "connected")
	anaSees(c, "n1", "work", "git -C repo.git fsck --strict 2>&1; git -C repo.git show here:own there:own", "here\nthere")
	anaSees(c, "n1", "work", "for f in db db.conflict-ana-*[0-9]; do sqlite3 $f 'pragma integrity_check; select * from t'; done", "ok\nthere\nok\nhere")
	c.RunAsAna("n1", "work", "seq "+lines+" | cmp - log")
	if list := conflicts(c, laptop); len(list) != 2 {
		t.Errorf("conflicts: %v", list)
	}
	c.Must(laptop, "cd /unum/work && UNUM conflicts resolve notes.txt --merge && UNUM conflicts resolve db --mine && UNUM offline sync")
	anaSees(c, "n1", "work", "echo $(cat notes.txt) $(sqlite3 db 'select * from t') *conflict*", "one 2 3 4 5 6 7 8 nine here *conflict*")
	c.Prints(laptop, "UNUM lost list --json", "[]")

	// A file that was created offline is coherent like any other.
	c.AwaitOffline(laptop, "work", "connected")
	anaSees(c, laptop, "work", "cat here/own", "here")
	c.RunAsAna("n1", "work", "echo changed > here/own")
	anaSees(c, laptop, "work", "cat here/own", "changed")
}

// keepWriting starts a program that holds a lock, appends numbers to "log" and saves the last one by renaming.
// stop checks the lock, ends the program and returns that number.
func keepWriting(c *harness.Cluster, laptop, volume string) (stop func() string) {
	c.T.Helper()
	done := make(chan string, 1)
	go func() {
		out, _ := c.Sh(laptop, "cd /unum/"+volume+`; set -e; exec 3>> log; flock 3; i=0
			until [ -e stop ]; do i=$((i+1)); echo $i >&3; echo $i > last.$i; mv last.$i last; sleep 0.02; done`)
		done <- out
	}()
	harness.Until(c.T, "the program writes", time.Minute, func() bool { return c.Run(laptop, "test -s /unum/"+volume+"/last").Code == 0 })
	return func() string {
		c.T.Helper()
		anaSees(c, laptop, volume, "flock -n log true || echo locked; touch stop", "locked")
		if out := <-done; out != "" {
			c.T.Fatalf("the program failed: %s", out)
		}
		return c.RunAsAna(laptop, volume, "seq $(cat last) | cmp - log; cat last")
	}
}

// TestOfflineModel checks up to 20 seeds of random work on both sides of a partition.
func TestOfflineModel(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 3)
	c.OfflineVolume("work", "true", laptop)
	first := testenv.Seed(t)
	for round := range testenv.Pick[uint64](1, 1, 4) {
		merges, sources := map[string]*model.Merge{}, map[string]*rand.Rand{}
		for seed := first + 5*round; len(merges) < 5; seed++ {
			dir := fmt.Sprint("work/", seed)
			c.RunAsAna("n1", ".", "mkdir "+dir)
			sources[dir] = rand.New(rand.NewPCG(seed, 0))
			merges[dir] = &model.Merge{Base: randomWork(c, "n1", dir, sources[dir], 16)}
		}
		c.Must(laptop, "UNUM keep status")
		c.GoOffline(laptop, "work")
		for dir, m := range merges {
			m.Laptop, m.Cluster = randomWork(c, laptop, dir, sources[dir], 10), randomWork(c, "n2", dir, sources[dir], 10)
		}
		c.Lab("heal")
		c.AwaitOffline(laptop, "work", "connected")
		for dir, m := range merges {
			for _, conflict := range conflicts(c, laptop) {
				if strings.HasPrefix(conflict.Path, "/unum/"+dir+"/") {
					m.Conflicts = append(m.Conflicts, conflict)
				}
			}
			m.Merged = modelTree(c, "n3", dir, "true")
			for _, err := range []error{m.Check(), model.Equal(m.Merged, modelTree(c, laptop, dir, "true"))} {
				if err != nil {
					t.Errorf("seed %s: %v", path.Base(dir), err)
				}
			}
			t.Logf("seed %s: %d conflicts", path.Base(dir), len(m.Conflicts))
		}
	}
}

func randomWork(c *harness.Cluster, node, dir string, r *rand.Rand, ops int) model.Tree {
	c.T.Helper()
	commands := map[model.Kind]string{
		model.Write: "printf $d > $p", model.Append: "printf $d >> $p", model.Replace: "printf $d > $p.tmp; mv -T $p.tmp $p",
		model.Mkdir: "mkdir $p", model.Symlink: "ln -s $d $p", model.Link: "ln $p $q", model.Rename: "mv -T $p $q",
		model.Remove: "rm -r $p", model.Chmod: "chmod $m $p",
	}
	tree := modelTree(c, node, dir, "true")
	for range ops {
		op := model.Draw(r, tree, model.Names)
		tree = modelTree(c, node, dir, fmt.Sprintf("p=%s q=%s d=%q m=%o; %s", op.Path, op.To, op.Data, op.Mode, commands[op.Kind]))
	}
	return tree
}

// modelTree runs a script in a directory, and reads everything below it.
func modelTree(c *harness.Cluster, node, dir, script string) model.Tree {
	c.T.Helper()
	tree := model.Tree{}
	for line := range strings.Lines(c.RunAsAna(node, dir, script+`; find . -printf '\n%p %i %y %m =%l' -type f -exec cat {} \;`)) {
		var f model.File
		var p, kind string
		if _, err := fmt.Sscanf(line, "%s %d %s %o %s", &p, &f.Ino, &kind, &f.Mode, &f.Data); err != nil {
			c.T.Fatalf("%q: %v", line, err)
		}
		f.Mode, f.Data = f.Mode|map[string]uint32{"f": 0o100000, "d": 0o40000, "l": 0o120000}[kind], f.Data[1:]
		tree[path.Clean(p)] = f
	}
	return tree
}
