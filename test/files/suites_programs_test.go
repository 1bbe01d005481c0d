package files

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// labNodes are the nodes of a lab of three.
var labNodes = []string{"n1", "n2", "n3"}

// together runs a shell command in all nodes at once, with the node's name for
// NODE, and returns what they print. All must succeed.
func together(c *harness.Cluster, limit time.Duration, script string) []string {
	c.T.Helper()
	out := make([]string, len(labNodes))
	var wg sync.WaitGroup
	for i, n := range labNodes {
		wg.Go(func() {
			o, e, code := c.Unum(limit, "lab", "exec", "--name", c.Name, n, "--", "sh", "-c", strings.ReplaceAll(script, "NODE", n))
			if out[i] = o; code != 0 {
				c.T.Errorf("%s: %s: exit code %d: %s%s", n, script, code, o, e)
			}
		})
	}
	wg.Wait()
	if c.T.Failed() {
		c.T.FailNow()
	}
	return out
}

// suitePingPong: ctdb's ping_pong takes locks of N+1 bytes in turn, in N processes
// at once, and counts in the file what the others do: each sees the changes of all
// if locks and contents hold across nodes.
func suitePingPong(t *testing.T, c *harness.Cluster) {
	testenv.Program(t, "ping_pong")
	seconds, ways := 4, []string{"-rw", "-rwm"}
	if testenv.Runs(testenv.Torture) {
		seconds, ways = 30, append(ways, "-c")
	}
	for _, how := range ways {
		file := "/unum/ping_pong" + how
		c.Must("n1", "head -c 100 /dev/zero >"+file)
		// Each node goes on until all have seen the full increment, however slow the machine is.
		awaited := fmt.Sprintf("data increment = %d", len(labNodes))
		if how == "-c" {
			awaited = "locks/sec"
		}
		outs := together(c, harness.HangLimit, fmt.Sprintf(`out=$(mktemp); timeout 120 stdbuf -o0 ping_pong %s %s %d >$out & p=$!
			sleep %d
			while kill -0 $p && ! { grep -q locks/sec $out && grep -q '%s' $out; }; do sleep 0.2; done
			touch %[2]s.NODE
			while kill -0 $p && [ $(ls %[2]s.* | wc -l) != %[6]d ]; do sleep 0.2; done
			cat $out; rm $out; kill $p; wait $p; [ $? = 143 ]`, how, file, len(labNodes)+1, seconds, awaited, len(labNodes)))
		for i, out := range outs {
			rates := regexp.MustCompile(`(\d+) locks/sec`).FindAllStringSubmatch(out, -1)
			if len(rates) == 0 {
				t.Errorf("ping_pong %s on %s: no lock was had: %q", how, labNodes[i], out)
				continue
			}
			t.Logf("ping_pong %s on %s: %s locks/s", how, labNodes[i], rates[len(rates)-1][1])
			if strings.Contains(strings.ToLower(out), "deadlock") { // there is always a lock that nobody has
				t.Errorf("ping_pong %s on %s was told of a deadlock", how, labNodes[i])
			}
			if how == "-c" {
				if strings.Contains(strings.ToLower(out), "fail") {
					t.Errorf("ping_pong %s on %s: %q", how, labNodes[i], out)
				}
				continue
			}
			incs := regexp.MustCompile(`data increment = (\d+)`).FindAllStringSubmatch(out, -1)
			seen := false
			for _, m := range incs {
				n, _ := strconv.Atoi(m[1])
				seen = seen || n == len(labNodes)
				if n > len(labNodes) {
					t.Errorf("ping_pong %s on %s: the data grew by %d", how, labNodes[i], n)
				}
			}
			if !seen {
				t.Errorf("ping_pong %s on %s: the data never grew by %d: %q", how, labNodes[i], len(labNodes), out)
			}
		}
	}
}

// suiteSqlite: writers on three nodes at once. What was acknowledged is in the
// database, and the database is whole.
func suiteSqlite(t *testing.T, c *harness.Cluster) {
	testenv.Program(t, "sqlite3")
	rows := 12
	if testenv.Runs(testenv.Torture) {
		rows = 300
	}
	const db = "/unum/sqlite/db"
	c.Must("n1", `mkdir /unum/sqlite && sqlite3 `+db+` 'CREATE TABLE account (id INTEGER PRIMARY KEY, has INTEGER); INSERT INTO account VALUES (1, 0), (2, 0), (3, 0);
		CREATE TABLE entry (node TEXT, n INTEGER, filler BLOB, PRIMARY KEY (node, n))'`)
	began := time.Now()
	outs := together(c, time.Duration(rows)*2*time.Second+time.Minute, fmt.Sprintf(`i=0; while [ $i -lt %d ]; do i=$((i+1))
		sqlite3 -bail -cmd '.timeout 60000' %s "BEGIN IMMEDIATE; UPDATE account SET has = has - $i WHERE id = 1; INSERT INTO entry VALUES ('NODE', $i, randomblob(3000));
			UPDATE account SET has = has + $i WHERE id = $((i%%2+2)); COMMIT" && echo NODE $i; done`, rows, db))
	took := time.Since(began)
	all := slices.Sorted(strings.Lines(strings.Join(outs, "")))
	for _, n := range labNodes {
		if got := c.Must(n, "sqlite3 "+db+" 'PRAGMA integrity_check'"); got != "ok\n" {
			t.Errorf("%s: integrity_check: %s", n, got)
		}
		if got := c.Must(n, "sqlite3 "+db+" 'SELECT sum(has) FROM account'"); got != "0\n" {
			t.Errorf("%s: the accounts have %s, not 0", n, got)
		}
		got := slices.Sorted(strings.Lines(c.Must(n, "sqlite3 -separator ' ' "+db+" 'SELECT node, n FROM entry'")))
		if !slices.Equal(got, all) {
			t.Errorf("%s: %d rows are there, %d were acknowledged", n, len(got), len(all))
		}
	}
	if len(all) != rows*len(labNodes) {
		t.Errorf("%d of %d transactions succeeded", len(all), rows*len(labNodes))
	}
	t.Logf("%d transactions in %v", len(all), took.Round(time.Millisecond))
}

// suiteGit: commits from each node in turn in one work tree, in the long run also
// clones that push, then gc: the history is whole, and no node finds a change that
// is none.
func suiteGit(t *testing.T, c *harness.Cluster) {
	testenv.Program(t, "git")
	commits := 3
	if testenv.Runs(testenv.Torture) {
		commits = 90
	}
	const git = "HOME=/nonexistent git -c user.name=NODE -c user.email=NODE -c safe.directory=* -c gc.auto=0 "
	do := func(node, script string) string {
		t.Helper()
		return c.Must(node, strings.ReplaceAll(strings.ReplaceAll(script, "GIT", git), "NODE", node))
	}
	do("n1", "GIT init -q --template= -b main /unum/git/tree")
	for i := range commits {
		do(labNodes[i%3], fmt.Sprintf(`cd /unum/git/tree && mkdir -p d%d && echo %d >>all && seq %d >d%[1]d/f%[2]d && GIT add . && GIT commit -qm %[2]d && [ -z "$(GIT status --porcelain)" ]`,
			i%5, i, i*100))
	}
	if testenv.Runs(testenv.Torture) {
		do("n2", "cd /unum/git && GIT clone -q --bare tree bare && cd tree && GIT remote add origin ../bare")
		for _, n := range labNodes { // each in a clone of its own
			do(n, "cd /unum/git && GIT clone -q bare NODE && cd NODE && echo NODE >NODE && GIT add . && GIT commit -qm NODE && GIT push -q")
			commits++
		}
		do("n3", "cd /unum/git/tree && GIT pull -q --ff-only origin main")
	}
	do("n3", "cd /unum/git/tree && GIT gc -q --prune=now")
	for _, n := range labNodes {
		if got := do(n, "cd /unum/git/tree && GIT fsck --strict --no-progress 2>&1 && GIT rev-list --count main && GIT status --porcelain"); got != fmt.Sprintln(commits) {
			t.Errorf("%s: %d commits were made, nothing has changed since; fsck, count and status say: %s", n, commits, got)
		}
	}
}

// stressors are stress-ng's of the class "filesystem", and some more that use files.
// Left out are bind-mount, binderfs, ioprio, procfs, eventfd and dup, which use no file
// of the tree, and fiemap and verity, which FUSE does not have.
const stressors = `access chattr chmod chown copy-file dirmany dnotify fallocate fanotify fcntl file-ioctl flock fpunch fsize fstat getdent
	handle hdd inode-flags inotify io iomix lease locka lockf lockofd mknod open rename sync-file touch utime xattr aio aiol msync readahead
	revio seek sendfile`

// longStressors make thousands of names and remove them, for which they take more
// time than they are given.
const longStressors = ` chdir dentry dir dirdeep filename link symlink`

// suiteStress: stress-ng's stressors check what they do. Each node has a third of
// them, all at once; in the long run all, one after the other, four of each.
func suiteStress(t *testing.T, c *harness.Cluster) {
	testenv.Program(t, "stress-ng")
	seed := fmt.Sprint(testenv.Seed(t))
	all := strings.Fields(stressors)
	if testenv.Runs(testenv.Torture) {
		all = strings.Fields(stressors + longStressors)
	}
	var wg sync.WaitGroup
	for i, n := range labNodes {
		var runs []string
		if testenv.Runs(testenv.Torture) {
			for j := range all {
				runs = append(runs, fmt.Sprintf("--%s 4 -t 4s", all[(j+i*len(all)/3)%len(all)]))
			}
		} else {
			run := "-t 3s"
			for j := i; j < len(all); j += 3 {
				run += " --" + all[j] + " 1"
			}
			runs = append(runs, run)
		}
		wg.Go(func() {
			dir := "/unum/stress/" + n
			for _, run := range runs {
				o, e, code := c.Unum(2*time.Minute, "lab", "exec", "--name", c.Name, n, "--",
					"sh", "-c", "mkdir -p "+dir+" && cd "+dir+" && stress-ng --verify --seed "+seed+" --temp-path "+dir+" "+run)
				if code != 0 {
					t.Errorf("%s: stress-ng %s: exit code %d: %s%s", n, run, code, o, e)
				}
			}
		})
	}
	wg.Wait()
}

// suiteFio: fio writes at random, with a sum in each piece, by three ways into the
// kernel, through its pages and past them, and finds all again, also on the other nodes.
func suiteFio(t *testing.T, c *harness.Cluster) {
	testenv.Program(t, "fio")
	size := "4m"
	if testenv.Runs(testenv.Torture) {
		size = "64m"
	}
	script := "mkdir -p /unum/fio/WHOSE && fio --directory=/unum/fio/WHOSE --bsrange=512-64k --size=" + size +
		" --iodepth=8 --verify=crc32c --verify_fatal=1 --end_fsync=1 --verify_state_save=0 --minimal"
	var jobs string
	for _, engine := range []string{"psync", "libaio", "io_uring"} {
		for _, rw := range []string{"randwrite", "randrw"} {
			for _, direct := range []int{0, 1} {
				jobs += fmt.Sprintf(" --name=%s-%s-%d --ioengine=%[1]s --rw=%[2]s --direct=%[3]d", engine, rw, direct)
			}
		}
	}
	together(c, 5*time.Minute, strings.ReplaceAll(script, "WHOSE", "NODE")+jobs)
	for i, n := range labNodes { // what the next node wrote
		o, e, code := c.Unum(5*time.Minute, "lab", "exec", "--name", c.Name, n, "--", "sh", "-c",
			strings.ReplaceAll(script, "WHOSE", labNodes[(i+1)%3])+" --verify_only"+jobs)
		if code != 0 {
			t.Errorf("%s does not find what %s wrote: exit code %d: %s%s", n, labNodes[(i+1)%3], code, o, e)
		}
	}
}
