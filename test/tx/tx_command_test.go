package tx

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
	"github.com/unum-os/unum/test/harness/behave"
)

// inTx starts the scripts of these tests. pause and meanwhile meet through a file outside /unum.
const inTx = `set -e; cd /unum/work; await() { until [ -e $1 ]; do sleep .02; done; }
	flag=$(mktemp -u /run/flag.XXXXXX); pause="touch $flag; until [ -e $flag.go ]; do sleep .02; done"
	meanwhile() { await $flag; eval "$1"; touch $flag.go; wait $! && echo 0 || echo $?; rm $flag $flag.go; }
	`

// txPrints checks a script's output, including stderr, against words with "..." for any text.
func txPrints(c *harness.Cluster, node, script, want string) {
	c.T.Helper()
	got := strings.Join(strings.Fields(c.Must(node, "exec 2>&1; "+inTx+script)), " ")
	if !regexp.MustCompile("^" + strings.ReplaceAll(regexp.QuoteMeta(want), `\.\.\.`, ".*") + "$").MatchString(got) {
		c.T.Errorf("%s: %s\nprints %s\nwant   %s", node, script, got, want)
	}
}

// TestTxCommand adds a client, large programs and a power loss in the torture tier.
func TestTxCommand(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Tx)
	t.Parallel()
	var c *harness.Cluster
	long, faults := testenv.Runs(testenv.Torture), []string{"restart"}
	if long {
		var laptop string
		c, laptop = harness.UpWithClient(t, 3)
		if out, code := c.Sh(laptop, "UNUM tx true"); code != 125 || !strings.Contains(out, "on a server node") {
			t.Errorf("on a client: exit code %d: %s", code, out)
		}
		faults = append(faults, "kill")
	} else {
		c = harness.Up(t, 3)
	}
	c.Must("n1", "UNUM volume create soft && UNUM volume set soft --semantics session && mkdir -m 777 /unum/work /unum/behave")
	straggler := make(chan string, 1) // it takes seconds, so it runs beside the others
	go func() {
		out, _ := c.Sh("n2", "cd /unum/work; UNUM tx sh -c 'echo >half; sleep 1000 &'")
		straggler <- out
	}()
	var wg sync.WaitGroup
	for name, test := range map[string]func(*harness.Cluster){ // each has its own files
		"outcomes": txOutcomes, "conflicts": txConflicts, "volumes": txVolumes, "behaviours": txBehaviours,
	} {
		wg.Go(func() { t.Run(name, func(t *testing.T) { test(c.In(t)) }) })
	}
	wg.Wait()
	t.Run("escapes", func(t *testing.T) { txEscapes(c.In(t)) })
	if long {
		t.Run("programs", func(t *testing.T) { txPrograms(c.In(t)) })
	}
	if out := <-straggler; !strings.Contains(out, "left background processes running") {
		t.Errorf("a command that leaves a process: %s", out)
	}
	for _, fault := range faults {
		ended := make(chan int, 1)
		go func() {
			_, code := c.Sh("n3", inTx+`UNUM tx sh -c 'seq 400000 >half; echo lost >a; sync half a; touch /run/`+fault+`; sleep 1000'`)
			ended <- code
		}()
		var unconfirmed func()
		if fault == "restart" {
			unconfirmed = txBeforeCommit(c, "n3")
		}
		c.Must("n3", harness.UntilThere("/run/"+fault))
		c.Lab(fault, "n3")
		if code := <-ended; code == 0 || fault == "restart" && code != 125 {
			t.Errorf("%s: exit code %d", fault, code)
		}
		txPrints(c, "n1", "cat a; test ! -e half", "new")
		if fault == "restart" {
			harness.Until(t, "n3 commits again", harness.HangLimit, func() bool { _, code := c.Sh("n3", inTx+"UNUM tx touch again"); return code == 0 })
			unconfirmed()
		}
	}
}

// txBeforeCommit stops a unum tx whose command has succeeded. After a restart of the daemon, resume lets it ask for the commit.
func txBeforeCommit(c *harness.Cluster, node string) (resume func()) {
	ended := make(chan string, 1)
	go func() {
		out, _ := c.Sh(node, inTx+`UNUM tx sh -c "echo lost >a; $pause" 2>&1 & await $flag; kill -STOP $!
			until grep -q ') T ' /proc/$!/stat; do sleep .02; done; touch $flag.go
			until grep -qs ") Z $! " /proc/[0-9]*/stat; do sleep .02; done
			touch /run/stopped; await /run/resume; kill -CONT $!; wait $! || echo $?`)
		ended <- out
	}()
	c.Must(node, harness.UntilThere("/run/stopped"))
	return func() {
		c.Must(node, "touch /run/resume")
		out := <-ended
		hint := regexp.MustCompile(`(?s)it is unknown whether .*\ntry: unum (tx --status \S+)\n122\n$`).FindStringSubmatch(out)
		if hint == nil {
			c.T.Fatalf("a commit without an answer: %s", out)
		}
		txPrints(c, "n1", "UNUM "+hint[1]+" || echo $?; cat a", "aborted 1 new")
	}
}

// txVolumes has a transaction over two volumes meet a snapshot, a quota and a removed directory.
func txVolumes(c *harness.Cluster) {
	txPrints(c, "n1", `echo 1 | tee v >../soft/v; UNUM tx sh -c "echo 2 | tee v >../soft/v; $pause" & meanwhile 'UNUM volume snapshot soft s'
		cat ../soft/.snapshot/s/v ../soft/v v`, "...0 1 2 2")
	txPrints(c, "n1", `UNUM tx sh -c "echo 3 >v; seq 300000 >../soft/v; $pause" & meanwhile 'UNUM volume set soft --quota 1MiB'; cat ../soft/v v`,
		"...nothing in /unum was changed...quota... 125 2 2")
	txPrints(c, "n1", `mkdir d; UNUM tx sh -c "echo 4 | tee d/f >../soft/v; $pause" & meanwhile 'rmdir d'; cat ../soft/v`,
		"...conflict on /unum/work/d: it was removed meanwhile try: unum tx --retry 5 -- COMMAND 123 2")
}

func txOutcomes(c *harness.Cluster) {
	txPrints(c, "n1", `echo old | tee a ../soft/b >gone; UNUM tx sh -c 'echo new >a; rm gone; exit 7' || echo $?; cat a gone`, "...nothing in /unum was changed... 7 old old")
	txPrints(c, "n1", `UNUM tx --dry-run sh -c 'echo new | tee a >../soft/c; rm gone'; cat a gone`, "deleted /unum/work/gone modified /unum/work/a added /unum/soft/c old old")
	txPrints(c, "n1", `UNUM tx --dry-run true`, "...changes nothing in /unum...")
	txPrints(c, "n2", "cat a ../soft/b", "old old")
	txPrints(c, "n1", `UNUM tx sh -c "echo new | tee a >../soft/b; rm gone; $pause" & meanwhile 'cat a ../soft/b gone'; cat a`, "old old old 0 new")
	txPrints(c, "n2", "cat a ../soft/b; test ! -e gone", "new new")
	txPrints(c, "n1", `export id=$(`+harness.AsUID(1000, `UNUM tx sh -c 'touch made; echo $UNUM_TX'`)+`); UNUM tx --status $id; UNUM tx --status ${id%?} || echo $?; `+
		harness.AsUID(1000, "UNUM tx --status $id")+"; "+harness.AsUID(1001, "UNUM tx --status $id || echo $?"), "committed ...mistyped... unknown 122 committed ...another user... 125")
	txPrints(c, "n1", `UNUM tx sh -c "trap 'exit 0' TERM; echo >a; touch $flag; while :; do sleep .02; done" & meanwhile 'kill $!'; cat a`, "... 143 new")
	txPrints(c, "n1", `UNUM tx sh -c 'echo >a; echo | dd of=far bs=1 seek=1P conv=notrunc; true' || echo $?; cat a`, "...nothing in /unum was changed: write... 125 new")
	txPrints(c, "n1", `UNUM tx sh -c 'echo >a; cat <&0' </ || echo $?; cat a`, "...nothing in /unum was changed... new")
	txPrints(c, "n1", `id=$(UNUM tx sh -c 'echo $UNUM_TX; false') || UNUM tx --status $id || echo $?; UNUM tx --status nonsense || echo $?`, "... aborted 1 ...not a transaction ID 125")
	txPrints(c, "n1", `(umask 77; echo >secret); `+harness.AsUID(1000, `UNUM tx sh -c 'cat secret; echo >>a; umask 27; echo >mine'`)+`; stat -c '%u %a' mine`, "...denied...denied 1000 640")
}

func txConflicts(c *harness.Cluster) {
	const add = `sh -c "read by; n=\$(cat count); $pause; echo \$((n + by)) >count"`
	txPrints(c, "n1", `echo 1 | tee count >/run/one; UNUM tx `+add+` </run/one & meanwhile 'echo >beside'; cat count`, "0 2")
	txPrints(c, "n1", `UNUM tx --json `+add+` </run/one & meanwhile 'UNUM run --on n2 sh -c "echo 10 >count"'; cat count`,
		`{ ... "outcome": "conflict", "exit_code": 123, "attempts": 1, "path": "/unum/work/count", ... } 123 10`)
	txPrints(c, "n1", `UNUM tx --retry 3 `+add+` </run/one & meanwhile 'echo 20 >count'; cat count`, "...conflict on /unum/work/count... 0 21")
	txPrints(c, "n1", `echo 1 | UNUM tx --retry 3 `+add+` & meanwhile 'echo 30 >count'; cat count`, "...consumed its standard input... 123 30")
	txPrints(c, "n1", `echo unread | UNUM tx --retry 3 sh -c "$pause; cat count" & meanwhile 'echo 40 >count'`, "30 ...retry 1 of 3 40 0")
	txPrints(c, "n1", `UNUM tx sh -c 'echo text; test -e out' >out || echo $?`, "...conflict on /unum/work/out...redirection is outside the transaction 123")
	txPrints(c, "n1", `flock lock UNUM run --on n2 UNUM tx flock lock rm count || echo $?; cat count`, "...conflict on /unum/work/lock... 123 40")
}

func txEscapes(c *harness.Cluster) {
	for _, inner := range []string{"run touch a", "submit touch a", "tx touch a"} {
		txPrints(c, "n1", "UNUM tx UNUM "+inner+" || echo $?", "...cannot be used inside a transaction... 125")
	}
	txPrints(c, "n1", "UNUM tx ls ../@ ../soft/.snapshot || true", "...not supported...not supported.../unum/soft/.snapshot is not available...")
	txPrints(c, "n1", `mkdir /run/bound over; mount --bind . /run/bound; mount -t tmpfs none over; echo other >over/f
		UNUM tx --dry-run sh -c 'echo bound >/run/bound/a; cat a over/f'; cat a; umount over /run/bound`, "bound other modified /unum/work/a new")
	txPrints(c, "n1", `UNUM tx sh -c '(while kill -0 $$ 2>&-; do :; done; echo late >late) &'; cat late`, "late")
	txPrints(c, "n1", `UNUM tx sh -c "echo \$UNUM_JOB \$UNUM_TX >/run/ids; $pause" &
		meanwhile 'read job id </run/ids; UNUM migrate $job n2 || UNUM checkpoint $job /unum/saved || UNUM run --transaction $id true || true'`,
		"...runs in a transaction...runs in a transaction...no such transaction... 0")
}

func txPrograms(c *harness.Cluster) {
	for _, name := range []string{"git", "rsync", "sqlite3", "make"} {
		testenv.Program(c.T, name)
	}
	const archive = "tar c --sort=name --mtime=@0 --xattrs --acls --pax-option=delete=atime,delete=ctime,exthdr.name=h p | cksum"
	inside := c.Must("n1", inTx+`UNUM tx sh -e <<'END'
		mkdir -p p/src; cd p/src; seq 500000 >f; sed -i s/1/one/ f; ln f hard; ln -s f soft; truncate -s 3M sparse; echo end >>sparse
		setfacl -m u:1000:r f; setfacl -d -m u:1000:rw .
		printf 'out: f\n\tcp f out\n' >Makefile; make -s
		git init -q; git add Makefile; git -c user.name=t -c user.email=t@example.org commit -qm first; git gc -q
		cd ..; cp -a src copy; rsync -aHAXS src/ synced; mkdir t; tar cS src | tar x -C t; mv t/src untarred
		sqlite3 db 'create table t(n); insert into t values(1); pragma journal_mode=wal; insert into t values(2)' >/dev/null
		python3 -c 'import mmap, os
fd = os.open(".", os.O_TMPFILE | os.O_RDWR, 0o644); os.ftruncate(fd, 6); os.setxattr(fd, "user.k", b"v")
os.link(str(fd), "src/mapped", src_dir_fd=os.open("/proc/self/fd", 0)); m = mmap.mmap(fd, 6); os.closerange(3, 99); m[:] = b"mapped"; os._exit(0)'
		cd ..; `+archive+"\nEND")
	txPrints(c, "n2", archive+`; cd p; for d in copy synced untarred; do diff -r -x mapped src $d; done; make -sqC src; git -C src fsck --no-progress
		sqlite3 db 'pragma integrity_check; select sum(n) from t'; stat -c %b src/sparse; cat src/mapped`, strings.TrimSpace(inside)+" ok 3 1 mapped")
}

// txBehaviours tries the behaviours in a transaction, and looks at the result from another node.
func txBehaviours(c *harness.Cluster) { behave.Check(c, behave.TxView(c, "/unum/behave"), "n2") }

// TestLargeTransaction commits 150,000 files and 11 GiB, or UNUM_TX_PERCENT of that (1 in the full tier).
// No two blocks are equal, so it needs that much disk space twice.
func TestLargeTransaction(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Tx)
	t.Parallel()
	percent, err := strconv.Atoi(cmp.Or(os.Getenv("UNUM_TX_PERCENT"), testenv.Pick("1", "1", "100")))
	if err != nil || percent < 1 {
		t.Fatal("UNUM_TX_PERCENT must be a positive integer")
	}
	files, mib := 1500*percent, 11<<10*percent/100
	c := harness.Up(t, 3, "--disk-size", fmt.Sprint(mib*5/4+2048, "M"))
	c.Must("n1", "UNUM volume create work && UNUM volume set work --copies 2")
	program := fmt.Sprintf(`import os, random, sys, time
write, r, began = sys.argv[1] == "write", random.Random(1), time.time()
def file(path, sizes):
    with open(path, "wb" if write else "rb") as f:
        for n in sizes:
            data = r.randbytes(n)
            assert f.write(data) if write else f.read(n) == data, path
        assert write or not f.read(1), path
os.chdir("/unum/work")
for i in range(%d):
    if write and i %% 1000 == 0:
        os.mkdir(str(i // 1000))
    file(f"{i // 1000}/{i}", [1 + i %% 2000])
small = time.time()
file("large", [1 << 20] * %d)
print(f"small files {small - began:.1f} s, large file {time.time() - small:.1f} s")`, files, mib)
	for _, step := range [][]string{{"n1", "--", c.Bin, "tx", "python3", "-c", program, "write"}, {"n2", "--", "python3", "-c", program, "check"}} {
		began := time.Now()
		out, errOut, code := c.Unum(time.Hour, append([]string{"lab", "exec", "--name", c.Name}, step...)...)
		if code != 0 {
			t.Fatalf("%s: exit code %d: %s%s", step[0], code, out, errOut)
		}
		t.Logf("%s: %v in all; %s", step[len(step)-1], time.Since(began), out)
	}
	c.Must("n3", "UNUM fsck")
	for _, node := range []string{"n1", "n2", "n3"} {
		t.Log(node, strings.Fields(c.Must(node, `grep -sh VmHWM /proc/[0-9]*/status | sort -nk2 | tail -n1; du -sh /var/lib/unum
			cat /proc/[0-9]*/stat | awk '{u += $14; s += $15} END {print "CPU: user", u / 100, "s, system", s / 100, "s"}'`)))
	}
}
