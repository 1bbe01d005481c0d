package test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"path"
	"strings"
	"testing"
	"time"

	model "github.com/unum-os/unum/internal/fs/offline/offlinetest"

	"github.com/unum-os/unum/internal/base/testenv"
)

// offlineVolume creates a volume for ana that allows offline work, and has the laptops keep it.
func (c *cluster) offlineVolume(name, fill string, laptops ...string) {
	c.t.Helper()
	c.must("n1", fmt.Sprintf("UNUM volume create %s && UNUM volume set %[1]s --offline yes && chown 1000:1000 /unum/%[1]s", name))
	c.ana("n1", name, fill)
	for _, l := range laptops {
		c.awaitOffline(l, name, "connected")
		c.must(l, "UNUM keep /unum/"+name)
	}
}

// ana runs a script as ana in a directory of /unum, and returns its output.
func (c *cluster) ana(node, dir, script string) string {
	c.t.Helper()
	const env = "export HOME=/nonexistent GIT_AUTHOR_NAME=ana GIT_COMMITTER_NAME=ana EMAIL=ana@example.org"
	return strings.TrimSpace(c.must(node, asUID(1000, fmt.Sprintf("set -e; %s; cd /unum/%s; %s", env, dir, script))))
}

func (c *cluster) anaSees(node, dir, script, want string) {
	c.t.Helper()
	if got := c.ana(node, dir, script); got != want {
		c.t.Errorf("%s: %s: %q, want %q", node, script, got, want)
	}
}

type offlineState struct {
	Name, State, Problem string
	Changes, Conflicts   int
	Bytes                int64
}

func (c *cluster) offlineState(laptop, volume string) (s offlineState) {
	var list struct{ Volumes []offlineState }
	if out, code := c.sh(laptop, "UNUM offline --json"); code != 0 || json.Unmarshal([]byte(out), &list) != nil {
		s.Problem = out
	}
	for _, v := range list.Volumes {
		if v.Name == volume {
			s = v
		}
	}
	return s
}

func (c *cluster) awaitOffline(laptop, volume, state string) (s offlineState) {
	c.t.Helper()
	if !holds(90*time.Second, func() bool { s = c.offlineState(laptop, volume); return s.State == state }) {
		c.t.Fatalf("volume %s is not %s on %s: %+v", volume, state, laptop, s)
	}
	return s
}

func (c *cluster) leaveWith(laptop, volume string) {
	c.t.Helper()
	c.lab("cut", laptop)
	c.awaitOffline(laptop, volume, "offline")
}

func (c *cluster) conflicts(laptop string) (list []model.Conflict) {
	c.t.Helper()
	if err := json.Unmarshal([]byte(c.must(laptop, "UNUM conflicts --json")), &list); err != nil {
		c.t.Fatal(err)
	}
	return list
}

// TestOffline takes a laptop away while a program writes, works on both sides, cuts its power, and brings it home.
func TestOffline(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Laptop)
	t.Parallel()
	c, laptop := upWithClient(t, 1)
	c.offlineVolume("cold", "mkdir d e; echo 1 > d/watched; echo 2 > d/other")
	c.offlineVolume("work", `seq 9 > notes.txt; sqlite3 db 'pragma journal_mode=wal; create table t(x)'
		git init -q --bare -b main repo.git; git init -q -b main there; git -C there commit -q --allow-empty -m first
		git -C there push -q ../repo.git main; git clone -q --no-hardlinks repo.git here`, laptop)
	c.awaitOffline(laptop, "cold", "connected")
	c.prints(laptop, "UNUM keep --watch cat /unum/cold/d/watched 2>/dev/null; UNUM keep /unum/ana 2>&1 | grep -c 'offline yes'", "1\n1")
	stop := c.keepWriting(laptop, "work")

	c.leaveWith(laptop, "work")
	lines := stop()
	c.awaitOffline(laptop, "cold", "offline")
	c.anaSees(laptop, "cold", "cat d/watched; (cat d/other || ls e) 2>&1 | grep -c 'Network is down'", "1\n2")
	for node, side := range map[string]string{laptop: "here", "n1": "there"} {
		c.ana(node, "work", fmt.Sprintf(`sqlite3 db "insert into t values('%s')"; cd %[1]s; echo same > same; echo %[1]s > own
			git add .; git commit -q -m %[1]s; git push -q ../repo.git HEAD:refs/heads/%[1]s`, side))
	}
	c.ana("n1", "work", "sed -i s/9/nine/ notes.txt")
	c.ana(laptop, "work", "sed -i s/1/one/ notes.txt; sync notes.txt")
	c.lab("kill", laptop)
	c.lab("start", laptop)
	if s := c.awaitOffline(laptop, "work", "offline"); s.Changes == 0 || s.Bytes == 0 {
		t.Errorf("nothing is waiting: %+v", s)
	}
	c.anaSees(laptop, "work", "head -1 notes.txt", "one")

	c.lab("heal")
	c.awaitOffline(laptop, "work", "connected")
	c.anaSees("n1", "work", "git -C repo.git fsck --strict 2>&1; git -C repo.git show here:own there:own", "here\nthere")
	c.anaSees("n1", "work", "for f in db db.conflict-ana-*[0-9]; do sqlite3 $f 'pragma integrity_check; select * from t'; done", "ok\nthere\nok\nhere")
	c.ana("n1", "work", "seq "+lines+" | cmp - log")
	if list := c.conflicts(laptop); len(list) != 2 {
		t.Errorf("conflicts: %v", list)
	}
	c.must(laptop, "cd /unum/work && UNUM conflicts resolve notes.txt --merge && UNUM conflicts resolve db --mine && UNUM offline sync")
	c.anaSees("n1", "work", "echo $(cat notes.txt) $(sqlite3 db 'select * from t') *conflict*", "one 2 3 4 5 6 7 8 nine here *conflict*")
	c.prints(laptop, "UNUM lost list --json", "[]")

	// A file that was created offline is coherent like any other.
	c.awaitOffline(laptop, "work", "connected")
	c.anaSees(laptop, "work", "cat here/own", "here")
	c.ana("n1", "work", "echo changed > here/own")
	c.anaSees(laptop, "work", "cat here/own", "changed")
}

// keepWriting starts a program that holds a lock, appends numbers to "log" and saves the last one by renaming.
// stop checks the lock, ends the program and returns that number.
func (c *cluster) keepWriting(laptop, volume string) (stop func() string) {
	c.t.Helper()
	done := make(chan string, 1)
	go func() {
		out, _ := c.sh(laptop, "cd /unum/"+volume+`; set -e; exec 3>> log; flock 3; i=0
			until [ -e stop ]; do i=$((i+1)); echo $i >&3; echo $i > last.$i; mv last.$i last; sleep 0.02; done`)
		done <- out
	}()
	until(c.t, "the program writes", time.Minute, func() bool { return c.run(laptop, "test -s /unum/"+volume+"/last").code == 0 })
	return func() string {
		c.t.Helper()
		c.anaSees(laptop, volume, "flock -n log true || echo locked; touch stop", "locked")
		if out := <-done; out != "" {
			c.t.Fatalf("the program failed: %s", out)
		}
		return c.ana(laptop, volume, "seq $(cat last) | cmp - log; cat last")
	}
}

// TestOfflineModel checks up to 20 seeds of random work on both sides of a partition.
func TestOfflineModel(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := upWithClient(t, 3)
	c.offlineVolume("work", "true", laptop)
	first := testenv.Seed(t)
	for round := range testenv.Pick[uint64](1, 1, 4) {
		merges, sources := map[string]*model.Merge{}, map[string]*rand.Rand{}
		for seed := first + 5*round; len(merges) < 5; seed++ {
			dir := fmt.Sprint("work/", seed)
			c.ana("n1", ".", "mkdir "+dir)
			sources[dir] = rand.New(rand.NewPCG(seed, 0))
			merges[dir] = &model.Merge{Base: c.randomWork("n1", dir, sources[dir], 16)}
		}
		c.must(laptop, "UNUM keep status")
		c.leaveWith(laptop, "work")
		for dir, m := range merges {
			m.Laptop, m.Cluster = c.randomWork(laptop, dir, sources[dir], 10), c.randomWork("n2", dir, sources[dir], 10)
		}
		c.lab("heal")
		c.awaitOffline(laptop, "work", "connected")
		for dir, m := range merges {
			for _, conflict := range c.conflicts(laptop) {
				if strings.HasPrefix(conflict.Path, "/unum/"+dir+"/") {
					m.Conflicts = append(m.Conflicts, conflict)
				}
			}
			m.Merged = c.modelTree("n3", dir, "true")
			for _, err := range []error{m.Check(), model.Equal(m.Merged, c.modelTree(laptop, dir, "true"))} {
				if err != nil {
					t.Errorf("seed %s: %v", path.Base(dir), err)
				}
			}
			t.Logf("seed %s: %d conflicts", path.Base(dir), len(m.Conflicts))
		}
	}
}

func (c *cluster) randomWork(node, dir string, r *rand.Rand, ops int) model.Tree {
	c.t.Helper()
	commands := map[model.Kind]string{
		model.Write: "printf $d > $p", model.Append: "printf $d >> $p", model.Replace: "printf $d > $p.tmp; mv -T $p.tmp $p",
		model.Mkdir: "mkdir $p", model.Symlink: "ln -s $d $p", model.Link: "ln $p $q", model.Rename: "mv -T $p $q",
		model.Remove: "rm -r $p", model.Chmod: "chmod $m $p",
	}
	tree := c.modelTree(node, dir, "true")
	for range ops {
		op := model.Draw(r, tree, model.Names)
		tree = c.modelTree(node, dir, fmt.Sprintf("p=%s q=%s d=%q m=%o; %s", op.Path, op.To, op.Data, op.Mode, commands[op.Kind]))
	}
	return tree
}

// modelTree runs a script in a directory, and reads everything below it.
func (c *cluster) modelTree(node, dir, script string) model.Tree {
	c.t.Helper()
	tree := model.Tree{}
	for line := range strings.Lines(c.ana(node, dir, script+`; find . -printf '\n%p %i %y %m =%l' -type f -exec cat {} \;`)) {
		var f model.File
		var p, kind string
		if _, err := fmt.Sscanf(line, "%s %d %s %o %s", &p, &f.Ino, &kind, &f.Mode, &f.Data); err != nil {
			c.t.Fatalf("%q: %v", line, err)
		}
		f.Mode, f.Data = f.Mode|map[string]uint32{"f": 0o100000, "d": 0o40000, "l": 0o120000}[kind], f.Data[1:]
		tree[path.Clean(p)] = f
	}
	return tree
}
