package jobs

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestCommandsOutliveTheDaemon kills the daemon of a node with 63 commands as kill -9
// does, and has the next one started: those that run there, attached from here and
// elsewhere, with a terminal, detached, writing to /unum, and those typed there that run
// elsewhere all go on. All of their input and output arrives, once, and their exit codes
// are their own. The node that made the cluster is first: it leads, and knows the others
// only by a log that it has yet to read.
// On a busy machine the restart outlasts their lease, and they wait for the node.
// The test runs alone, because its commands would starve other clusters.
func TestCommandsOutliveTheDaemon(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	c := harness.Up(t, 3)
	for _, node := range []string{"n1", "n2"} {
		if outlive(c, node); t.Failed() {
			t.Fatalf("after the restart of %s", node)
		}
	}
}

func outlive(c *harness.Cluster, node string) {
	t := c.T
	other := map[string]string{"n1": "n2", "n2": "n1"}[node]
	dir := t.TempDir()
	in := harness.Seq(1, 300_000) // more than fits on the way: the last of it is read after the restart
	if err := os.WriteFile(filepath.Join(dir, "in"), in, 0o644); err != nil {
		t.Fatal(err)
	}
	gate := filepath.Join(dir, "go") // each who waits there reads one byte
	if err := unix.Mkfifo(gate, 0o666); err != nil {
		t.Fatal(err)
	}
	const each = 9
	// What is typed where, after a script that writes, says so, waits, and writes again.
	kinds := []struct{ at, typed, last string }{
		{node, `UNUM run --on NODE sh -c "$S; cat; exit $i" <in`, string(in)},
		{other, `UNUM run --on NODE sh -c "$S; cat; exit $i" <in`, string(in)},
		{node, `UNUM run --on n3 sh -c "$S; cat; exit $i" <in`, string(in)},
		{other, `UNUM run --on NODE --tty sh -c "$S; seq 300000; exit $i" >tty.$i; r=$?; tr -d '\r' <tty.$i; exit $r`, string(in)},
		{other, `id=$(UNUM run --on NODE --detach sh -c "$S; seq 300000; exit $i"); UNUM attach $id`, string(in)},
		{other, `UNUM run --on NODE sh -c "$S; cat >/unum/o$i; cat /unum/o$i; exit $i" <in`, string(in)},
		{node, `echo "$S; seq 300000" | UNUM each --on NODE --retries 0 && exit $i`, string(in)},
	}
	var wg sync.WaitGroup
	for k, kind := range kinds {
		wg.Go(func() {
			c.Must(kind.at, fmt.Sprintf(`cd %s
				for i in $(seq %d %d); do
					S="seq 5000; touch %s/begun.$i; read x <%s/go"
					{ ( %s ) >out.$i 2>err.$i; echo $? >code.$i; } &
				done
				wait`, dir, k*each+1, (k+1)*each, dir, dir, strings.ReplaceAll(kind.typed, "NODE", node)))
		})
	}
	count := func(what string) int {
		fs, _ := filepath.Glob(filepath.Join(dir, what+".*"))
		return len(fs)
	}
	defer func() { // who did not come so far says why
		for i := 1; t.Failed() && i <= each*len(kinds); i++ {
			if _, err := os.Stat(fmt.Sprintf("%s/begun.%d", dir, i)); err != nil {
				said, _ := os.ReadFile(fmt.Sprintf("%s/err.%d", dir, i))
				t.Logf("command %d did not begin: %s", i, said)
			}
		}
	}()
	harness.Until(t, "all commands run", harness.HangLimit, func() bool { return count("begun") == each*len(kinds) })
	exists := func(name string) bool {
		_, err := os.Stat(filepath.Join(dir, name))
		return err == nil
	}
	wg.Go(func() {
		c.Must(node, `exec 3</unum/@/nodes/n1/load 4</unum/@/nodes/n1/fs/etc/passwd
			cd /unum/@/nodes; touch `+dir+`/holds
			until [ -e `+dir+`/back ]; do sleep 0.05; done
			first() { head -c 5 n1/fs/etc/passwd; }
			{ cat <&3; cat <&4; ls; first 2>`+dir+`/late || until first 2>/dev/null; do sleep 0.05; done; } >`+dir+`/held 2>&1`)
	})
	harness.Until(t, "somebody is in /unum/@", harness.HangLimit, func() bool { return exists("holds") })
	c.Lab("restart", node)
	if err := os.WriteFile(filepath.Join(dir, "back"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(gate, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.Write(bytes.Repeat([]byte("\n"), 4000)); err != nil {
		t.Fatal(err)
	}
	wg.Wait()
	// What was open in /unum/@ is stale, and says so; all else there goes on.
	if got, err := os.ReadFile(filepath.Join(dir, "held")); err != nil || string(got) != "cat: -: Stale file handle\ncat: -: Stale file handle\nn1\nn2\nn3\nroot:" {
		t.Errorf("who was in /unum/@ finds %q, %v", got, err)
	}
	// /unum/@ waits only briefly for another node.
	if got, err := os.ReadFile(filepath.Join(dir, "late")); bytes.HasSuffix(got, []byte(": Host is down\n")) {
		harness.TooSlow(t, "the first read of a node's file after the restart: %s", got)
	} else if err != nil || len(got) > 0 {
		t.Errorf("the first read of a node's file after the restart: %q, %v", got, err)
	}
	waiting := regexp.MustCompile(`(?m)^unum: \w+: waiting for .*\n`)
	for k, kind := range kinds {
		want := append(harness.Seq(1, 5000), kind.last...)
		for i := k*each + 1; i <= (k+1)*each; i++ {
			read := func(what string) []byte {
				b, err := os.ReadFile(filepath.Join(dir, fmt.Sprintf("%s.%d", what, i)))
				if err != nil {
					t.Error(err)
				}
				return b
			}
			out, said, code := read("out"), read("err"), strings.TrimSpace(string(read("code")))
			if !bytes.Equal(out, want) || len(waiting.ReplaceAll(said, nil)) > 0 || code != fmt.Sprint(i) {
				t.Errorf("%s, typed on %s: %d bytes of %d, the same: %v; code %s of %d; %s", kind.typed, kind.at, len(out), len(want), bytes.Equal(out, want), code, i, said)
			}
		}
	}
}
