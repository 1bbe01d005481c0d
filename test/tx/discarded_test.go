package tx

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// discarding starts the scripts of this test. fill makes a tree, and same compares two. latest restores the newest lost changes.
const discarding = `d=$(mktemp -d /run/d.XXXXXX)
	fill() { mkdir -p $1/sub/empty; seq 300000 >$1/sub/big; echo text >$1/f; ln $1/f $1/sub/hard; ln -s f $1/soft; mkfifo $1/fifo; chmod 750 $1/sub $1/f; }
	pack() { tar c --sort=name --mtime=@0 -C $1 . | cksum; }; same() { test "$(pack $1)" = "$(pack $2)" && echo same; }
	latest() { rm -rf $d/found; UNUM lost restore $(UNUM lost list | awk '$1+0 {n=$1} END {print n}') --to $d/found >/dev/null; }
	fill $d/want
	`

// TestDiscardedData checks that no end of a transaction, and no close in a session volume, destroys the only copy.
func TestDiscardedData(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Tx)
	for _, name := range []string{"rsync", "script", "python3"} {
		testenv.Program(t, name)
	}
	t.Parallel()
	c := harness.Up(t, 2, "--resources", "cpus=1")
	c.Must("n1", `UNUM volume create soft && UNUM volume set soft --semantics session && mkdir -m 777 /unum/work &&
		UNUM volume create small && UNUM volume set small --quota 1MiB && chmod 777 /unum/small && chmod 1777 /run`)
	t.Run("aborts", func(t *testing.T) { discardedByAborts(c.In(t)) })
	t.Run("dry runs", func(t *testing.T) { dryRuns(c.In(t)) })
	t.Run("keys", func(t *testing.T) { txKeys(c.In(t)) })
	t.Run("sessions", func(t *testing.T) { discardedBySessions(c.In(t)) })
	t.Run("power loss", func(t *testing.T) { discardedByPowerLoss(c.In(t)) })
}

// asOwner is txPrints for an unprivileged user on n1.
func asOwner(c *harness.Cluster, script, want string) {
	c.T.Helper()
	txPrints(c, "n1", "cat >$flag.sh <<'END'\n"+inTx+discarding+script+"\nEND\n"+harness.AsUID(1000, "sh /dev/fd/3")+" 3<$flag.sh", want)
}

func discardedByAborts(c *harness.Cluster) {
	const start, check = "fill $d/t; ", "; test ! -e $d/t/f; test ! -e t; latest; same $d/want $d/found/*/t"
	for script, want := range map[string]string{
		`UNUM tx sh -c "mv $d/t .; exit 7" || echo $?`:                                                      "7",
		`UNUM tx mv $d/t ../small || echo $?`:                                                               "quota... 125",
		`UNUM tx sh -c "tar c -C $d --remove-files t | tar xp; $pause; sleep 999" & meanwhile 'kill $!'`:    "143",
		`UNUM tx sh -c "test -e c1; rsync -aH --remove-source-files $d/t .; $pause" & meanwhile 'touch c1'`: "123",
		`UNUM tx --retry 1 sh -c "test -e c2 || mv $d/t .; $pause" & meanwhile 'touch c2'`:                  "0",
	} {
		asOwner(c, start+script+check, "...unum lost restore..."+want+" same")
	}
	asOwner(c, start+`n=$(UNUM lost list | wc -l); UNUM tx sh -c "mv $d/t .; $pause; sleep 999" 2>/dev/null & meanwhile 'kill -9 $!'
		until [ $(UNUM lost list | wc -l) != $n ]; do sleep .02; done`+check, "...137 same")
	asOwner(c, `n=$(UNUM lost list); UNUM tx cp -a $d/want done; UNUM tx rm -r done missing || test "$n" = "$(UNUM lost list)"`, "...exited with code 1")
	txPrints(c, "n1", "echo secret >drop; chmod 622 drop; "+harness.AsUID(1001, "UNUM lost list --json"), "[]")
	asOwner(c, `echo 1 >log; UNUM tx sh -c 'echo 2 | tee -a log >>drop; false' || latest || cat $d/found/work/log $d/found/work/drop.incomplete | tr -d '\0'`, "...are whole 1 2 2")
}

func dryRuns(c *harness.Cluster) {
	asOwner(c, `for place in /tmp /var/tmp /dev/shm /run; do s=$(mktemp -d -p $place); fill $s/t
		for command in "mv $s/t ." "rsync -a --remove-source-files $s/t ." "tar cf t.tar -C $s --remove-files t" "touch t; cd $s; mv t u; echo >u/f; rm -r /..$s"; do
			UNUM tx --dry-run sh -ec "$command" >$d/out; grep -q '^added' $d/out
		done; same $d/want $s/t; rm -r $s; done`, "same same same same")
	asOwner(c, `cd $d; UNUM tx --dry-run sh -ec 'f=$(mktemp); seq 99999 | sort -rnS 64k >$f; head -n1 $f; rm want/f; echo >/dev/null; mkdir /x || :
		python3 -c "import multiprocessing, pty; multiprocessing.Lock(); pty.openpty()"; UNUM status || :'; cat want/f`, "99999 ...denied...cannot be used inside a transaction... text")
	asOwner(c, `UNUM tx --dry-run --write-outside sh -c "echo report >$d/r"; cat $d/r`, "... report")
	txPrints(c, "n1", `echo kept | tee /run/file >/run/bound; mount --bind /run/file /run/bound; UNUM tx --dry-run tee /run/bound /run/file </dev/null || cat /run/file`, "...Read-only... kept")
}

func txKeys(c *harness.Cluster) {
	const terminal = `echo "trap 'exit 0' INT; echo >half; echo \$UNUM_JOB >$flag.job; : >$flag; while :; do sleep .02; done" >$flag.sh
		press() { { eval "$1"; await $flag.end; } | { env --default-signal script -qec "$2" /dev/null >/dev/null && echo 0 || echo $?; : >$flag.end; }; }
		`
	txPrints(c, "n1", terminal+`press 'await $flag; printf "\003y\n"' "UNUM tx sh $flag.sh"; test ! -e half`, "130")
	txPrints(c, "n1", terminal+`UNUM tx sh -c "trap 'exit 0' TERM; . $flag.sh" & meanwhile 'UNUM kill $(cat $flag.job)'; test ! -e half`, "... 143")
	for _, shell := range []string{"sh", "bash --norc"} {
		txPrints(c, "n1", terminal+`press 'echo "sh $flag.sh"; await $flag; printf "\003exit 0\n"' "UNUM tx `+shell+`"; rm half`, "0")
	}
}

func discardedBySessions(c *harness.Cluster) {
	txPrints(c, "n1", `cd ../soft; UNUM submit --wait --array 1-2 --out all sh -c 'echo start; mkdir ../work/at$UNUM_JOB; until [ $(ls -d ../work/at* | wc -l) = 2 ]; do sleep .02; done; hostname' >/dev/null 2>&1
		wc -l <all; sort -u all | wc -l`, "4 3")
	txPrints(c, "n1", discarding+`cd ../soft; echo old >f; exec 3>f; echo last >&3; UNUM run --on n2 sh -c 'echo first >f'; exec 3>&-; latest; cat f $d/found/soft/f
		! UNUM status | grep changes-lost`, "last first")
	for _, node := range []string{"n1", "n2"} {
		txPrints(c, "n1", discarding+`cd ../soft; echo old | tee a b c >log; exec 3>a 4>>log; echo draft >&3; echo line >&4
			UNUM run --on `+node+` UNUM tx sh -c 'echo tx | tee a b c >log'; chmod 600 a; exec 3>&-; exec 4>&-; sync a 2>/dev/null || echo refused
			echo later >c; cat a b c log; latest; cat $d/found/soft/a`, "refused tx tx later tx line draft")
	}
}

func discardedByPowerLoss(c *harness.Cluster) {
	txPrints(c, "n1", discarding+`setsid UNUM tx sh -c "mv $d/want t; sync t; $pause" >/dev/null 2>&1 </dev/null & await $flag`, "")
	c.Lab("kill", "n1")
	c.Lab("start", "n1")
	harness.Until(c.T, "n1 has its files", harness.HangLimit, func() bool { _, code := c.Sh("n1", "test -d /unum/work"); return code == 0 })
	txPrints(c, "n1", discarding+"test ! -e t; latest; same $d/want $d/found/work/t", "same")
}

// TestLargeAbortKeepsItsFiles aborts a transaction that is larger than the node's space for discarded data.
func TestLargeAbortKeepsItsFiles(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Tx)
	t.Parallel()
	c := harness.Up(t, 2, "--disk-size", "600M")
	c.Must("n1", "mkdir /unum/work")
	txPrints(c, "n1", `head -c 150M /dev/urandom >/tmp/only; cksum </tmp/only >sum; sync sum; UNUM tx sh -c 'cp /tmp/only x && rm /tmp/only; exit 7' || echo $?`, "...unum lost drop 1... 7")
	c.Lab("kill", "n1")
	c.Lab("start", "n1")
	harness.Until(t, "n1 has its files", harness.HangLimit, func() bool { _, code := c.Sh("n1", "test -d /unum/work"); return code == 0 })
	collected := func(mib int) {
		for _, node := range []string{"n1", "n2"} {
			harness.Until(t, node+" has collected its garbage", harness.HangLimit, func() bool {
				_, code := c.Sh(node, fmt.Sprint("test $(du -sm /var/lib/unum/blocks | cut -f1) -lt ", mib))
				return code == 0
			})
		}
	}
	txPrints(c, "n1", "head -c 100M /dev/urandom >garbage; sync garbage; rm garbage", "")
	collected(200)
	txPrints(c, "n1", `test ! -e x; UNUM lost show 1; UNUM lost restore 1 --to /tmp/found; cksum </tmp/found/work/x | cmp - sum; rm -r /tmp/found; UNUM lost drop 1`, "...work/x...")
	collected(50)
	c.Must("n2", "UNUM fsck")
}
