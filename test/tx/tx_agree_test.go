package tx

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestTxAgree makes a node compute wrongly through the file /run/answer, which each node has for itself.
func TestTxAgree(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Tx)
	t.Parallel()
	c := harness.Up(t, 3)
	c.Must("n1", "mkdir -m 777 /unum/work")
	answers := func(values ...string) {
		for i, node := range []string{"n1", "n2", "n3"} {
			c.Must(node, "echo "+values[i]+" >/run/answer")
		}
	}
	const all, changedNothing = "UNUM tx --agree 3 --on n1,n2,n3 ", "unum: tx: nothing in /unum was changed: "
	harness.Until(t, "all nodes take commands", harness.HangLimit, func() bool { _, code := c.Sh("n1", inTx+"UNUM tx --agree 3 true"); return code == 0 })

	t.Run("same results", func(t *testing.T) {
		c := c.In(t)
		txPrints(c, "n1", `seq 500000 | `+harness.AsUID(1000, `UNUM tx --agree 3 sh -c 't=$(mktemp -p .); cat >$t; mv $t copy; wc -l <copy; echo note >&2; touch /tmp/outside'`)+`
			seq 500000 | cmp - copy; stat -c %u copy; test ! -e /tmp/outside`, "500000 note 1000")
		txPrints(c, "n2", `UNUM tx --agree 3 cat <copy | cmp - copy; yes | UNUM tx --agree 2 head -1`, "y")
		txPrints(c, "n2", `UNUM tx --agree 3 --dry-run rm copy; test -e copy`, "deleted /unum/work/copy")
		txPrints(c, "n2", `UNUM tx --agree 3 sh -c 'mktemp -p . >/dev/null; echo bad; exit 7' || echo $?; ls`, "bad ..."+changedNothing+"the command exited with code 7 7 copy")
		txPrints(c, "n2", `UNUM tx --agree 3 mkae || echo $?`, "unum: mkae: command not found... 127")
		txPrints(c, "n2", `UNUM tx --agree 2 sh -c 'touch full; echo text' >/dev/full || echo $?; rm full`, "...has committed, but its output is incomplete... 122")
	})
	t.Run("refusals", func(t *testing.T) {
		c := c.In(t)
		txPrints(c, "n1", `UNUM tx --agree 4 --write-outside touch /run/ran || echo $?; test ! -e /run/ran`, changedNothing+"--agree 4 needs 4 nodes, but only ... can run the command: no other node is available ... 125")
		txPrints(c, "n1", `UNUM tx --agree 2 --on n2,n2 true || echo $?; UNUM tx --agree 1 true || echo refused`, "...n2 is named twice 125 ...from 2 to 15... refused")
		txPrints(c, "n1", `UNUM tx --agree 2 sh -c 'cat >never' </ || echo $?; test ! -e never`, "..."+changedNothing+"...standard input... 125")
	})
	t.Run("a wrong node", func(t *testing.T) {
		c := c.In(t)
		answers("41", "42", "42") // the caller's own
		txPrints(c, "n1", all+`sh -c 'tee result </run/answer; echo >same'; cat result`,
			"42 unum: tx: n1 differs from n2, n3 in: unum: tx: standard output unum: tx: /unum/work/result 42")
		txPrints(c, "n1", all+`--json sh -c 'grep -q 42 /run/answer || kill -SEGV $$'`, `{ ..."outcome": "committed"..."node": "n1", "result": "differed"..."exit code (139, not 0)"...`)
	})
	t.Run("no majority", func(t *testing.T) {
		c := c.In(t)
		answers("1", "2", "3")
		txPrints(c, "n1", all+`sh -c 'cat /run/answer >result; rm same; echo unseen' || echo $?; cat result same`,
			"unum: tx: n1 keeps the files ... DIR unum: tx: n2 differs from n1 in: unum: tx: /unum/work/result unum: tx: n2 keeps ... n3 differs from n1 in: unum: tx: /unum/work/result ..."+
				changedNothing+"no 2 of the 3 nodes have the same result 121 42")
	})
	// The commands of these tests report through /run of their nodes that they run, and wait there.
	const waits = `touch /run/waiting; until [ -e /run/go ]; do sleep .02; done`
	const meet = `each() { for n in n1 n2 n3; do UNUM run --on $n --root here sh -c "$1" </dev/null; done; }
		each 'rm -f /run/waiting /run/go'; waiting() { each 'until [ -e /run/waiting ]; do sleep .02; done'; }; `
	t.Run("only unlike results are kept", func(t *testing.T) {
		c := c.In(t)
		answers("42", "42", "41")
		const more = `count() { for n in n1 n2 n3; do UNUM run --on $n UNUM lost list 2>&1 | grep -c transaction || :; done; }
			more() { set -- $(count) "$1"; eval "$4" >/dev/null 2>&1 || :; set -- $1 $2 $3 $(count); echo $(($4 - $1)) $(($5 - $2)) $(($6 - $3)); }; more `
		txPrints(c, "n1", more+`'`+all+`cp /run/answer kept'`, "0 0 0")
		txPrints(c, "n1", more+`'`+all+`--write-outside cp /run/answer kept'`, "0 0 1")
		txPrints(c, "n1", more+`'`+all+`sh -c "echo >kept; false"'`, "1 0 0")
	})
	t.Run("a conflict is retried", func(t *testing.T) {
		txPrints(c.In(t), "n1", meet+`echo 1 >count; echo 5 | `+all+`--write-outside --retry 2 sh -c 'read by; n=$(cat count); `+waits+`; echo $((n + by)) | tee count' 2>/run/said &
			waiting; echo 10 >count; each 'touch /run/go'; wait $!; cat count; grep -c 'retry 1 of 2' /run/said`, "15 15 1")
	})
	t.Run("changed input blames no node", func(t *testing.T) {
		txPrints(c.In(t), "n1", meet+all+`--write-outside sh -c 'cat count /run/answer; `+waits+`' 2>/run/said &
			waiting; echo 20 >count; each 'touch /run/go'; wait $! || echo $?; grep -c differs /run/said || grep -c 'changed: conflict on /unum/work/count' /run/said`, "123 0 1")
	})
	t.Run("a signal", func(t *testing.T) {
		txPrints(c.In(t), "n1", meet+all+`--write-outside sh -c 'trap "exit 0" TERM; rm count; `+waits+`' &
			waiting; kill $!; wait $! || echo $?; cat count; while UNUM ps | grep -q 'rm count'; do sleep .05; done`, "..."+changedNothing+"signal: terminated 143 20")
	})
	t.Run("a slow node", func(t *testing.T) {
		txPrints(c.In(t), "n1", all+`sh -c 'grep -q 42 /run/answer || sleep 1000; echo >fast'; ls fast`, "unum: tx: n3 has no result: it was still running ... fast")
	})
	t.Run("a lost node", func(t *testing.T) {
		c := c.In(t)
		var wg sync.WaitGroup
		var said [2]string
		run := func(flags, flag string) string {
			out, code := c.Sh("n1", inTx+flags+`--write-outside sh -c 'grep -q 42 /run/answer || { touch `+flag+`; sleep 1000; }; touch ./$(basename `+flag+`)' 2>&1`)
			return fmt.Sprintln(code, out)
		}
		wg.Go(func() { said[0] = run(all, "/run/three") })
		wg.Go(func() { said[1] = run("UNUM tx --agree 2 --on n2,n3 ", "/run/two") })
		c.Must("n3", harness.UntilThere("/run/three")+"; "+harness.UntilThere("/run/two"))
		c.Lab("kill", "n3")
		wg.Wait()
		for i, want := range []string{"0 ", "125 "} {
			if !strings.HasPrefix(said[i], want) || !strings.Contains(said[i], "n3 has no result") {
				t.Errorf("got %s\nwant %s", said[i], want)
			}
		}
		txPrints(c, "n2", "ls three; test ! -e two", "three")
	})
}
