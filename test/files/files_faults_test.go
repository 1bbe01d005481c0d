package files

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// patient bounds what the promised five seconds of a silent holder become on a
// busy machine. An operation that waits longer than 12 s for a lease has failed.
const patient = 12 * time.Second

// Programs that use files while their node is cut off, its daemon stands still,
// clocks are hours apart, a disk is full, or descriptors are
// few: what they are told is true, and the others go on.
func TestFilesUnderFaults(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c := harness.Up(t, 3)
	nodes := []string{"n1", "n2", "n3"}
	t.Run("cut off with changes", func(t *testing.T) { cutOff(c.In(t), t, nodes) })
	t.Run("daemon stands still", func(t *testing.T) { standStill(c.In(t), t, nodes) })
	t.Run("answer lost", func(t *testing.T) { answerLost(c.In(t), t, nodes) })
	t.Run("daemon killed among creates", func(t *testing.T) { killedAmongCreates(c.In(t), t, nodes) })
	t.Run("clocks apart", func(t *testing.T) { clocksApart(c.In(t), t) })
	t.Run("two disks full", func(t *testing.T) { twoDisksFull(c.In(t), t) })
	t.Run("few descriptors", func(t *testing.T) { startWithFew(c.In(t), t) })
}

// lostRest and lostFile are what unum lost prints as JSON.
type lostRest struct {
	ID    int  `json:"id"`
	Owner int  `json:"owner_uid"`
	Files int  `json:"files"`
	Held  bool `json:"in_memory_only"`
}

type lostFile struct{ Path, Tree string }

func ask[T any](c *harness.Cluster, node, script string) (out T) {
	c.T.Helper()
	s := c.Must(node, script)
	if err := json.Unmarshal([]byte(s), &out); err != nil {
		c.T.Fatalf("%s: %v: %s", script, err, s)
	}
	return out
}

// cutOff: a node that has written and not synced loses the leader, and others are given
// what it has changed. Its programs get EIO, the others go on, a guest is killed and its caller
// told why, and what was written is kept, also by a full disk, shown and restored.
func cutOff(c *harness.Cluster, t *testing.T, nodes []string) {
	lead := c.RootLeader("n1")
	rest := others(nodes, lead)
	holder, third := rest[0], rest[1]
	old := strings.Repeat("0123456789", 30000)
	c.Must(third, "mkdir -p /unum/cut && cd /unum/cut && yes 0123456789 | tr -d '\\n' | head -c 300000 > old && chown 1000 old && cp old page && sync old page")
	h := startHand(c, t, holder)
	const dir = "/unum/cut/"
	for _, f := range []string{"old", "new", "page"} {
		h.do(handCall{Verb: "open", Name: dir + f})
		h.do(handCall{Verb: "write", Name: dir + f, Data: []byte("0")}) // the first write has the kernel ask for more than the last
		h.do(handCall{Verb: "sync", Name: dir + f})
	}
	h.do(handCall{Verb: "map", Name: dir + "page", Len: 8192})
	h.do(handCall{Verb: "store", Name: dir + "page", Data: []byte("a")})
	h.do(handCall{Verb: "sync", Name: dir + "page"})
	guest := c.Worker(third, "none")                                                                                                                     // for its lab exec: what runs is unum
	guest.Args = append(guest.Args[:slices.Index(guest.Args, "--")+1], c.Bin, "run", "--on", holder, "sh", "-c", "exec <"+dir+"old; echo up; sleep 600") // one without open files would be spared
	var said bytes.Buffer
	guest.Stderr = &said
	out, err := guest.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := guest.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(out, make([]byte, 3)); err != nil {
		t.Fatalf("no guest: %v %s", err, said.String())
	}

	c.Lab("cut", holder, lead)
	defer c.Heal(holder)
	began := time.Now()
	h.do(handCall{Verb: "write", Name: dir + "old", Off: 100_000, Data: []byte("changed")})
	h.do(handCall{Verb: "write", Name: dir + "new", Data: []byte("all new")})
	h.do(handCall{Verb: "store", Name: dir + "page", Off: 5000, Data: []byte("stored")})
	c.Must(holder, `a=$(df --output=avail -B1M /var/lib/unum | tail -1); fallocate -l $((a-40))M /var/lib/unum/filler`)
	full := time.Since(began) < 3*time.Second // before the session can be over there
	if got := c.Must(third, "tail -c +100001 "+dir+"old | head -c 7; cat "+dir+"new"); got != "01234560" {
		t.Errorf("%s reads %q, which was never committed", third, got)
	}
	if d := time.Since(began); d > patient {
		t.Errorf("%s waited %v for what %s held", third, d, holder)
	} else {
		t.Logf("%s went on after %v", third, d)
	}
	// Until it is back it does not know that others were given what it has changed.
	c.Lab("heal")
	guest.Wait()
	if code := guest.ProcessState.ExitCode(); code != 125 || !strings.Contains(said.String(), "another node took a file") {
		t.Errorf("the guest's caller is told %d, %s", code, said.String())
	}
	failed := func(verb string, files ...string) {
		t.Helper()
		for _, f := range files {
			if a := h.end(h.begin(handCall{Verb: verb, Name: dir + f, Data: []byte("x")})); a.Err != "EIO" {
				t.Errorf("%s of %s after the session was lost: %q", verb, f, a.Err)
			}
		}
	}
	failed("sync", "old", "new", "page")
	var list []lostRest
	harness.Until(t, "what was lost is listed", 30*time.Second, func() bool {
		list = ask[[]lostRest](c, holder, "UNUM lost list --json")
		return len(list) == 2
	})
	if full && !(list[0].Held && list[1].Held) {
		t.Errorf("with a full disk: %+v", list)
	}
	c.Must(holder, "rm /var/lib/unum/filler")
	harness.Until(t, "what was lost is on disk", 30*time.Second, func() bool {
		list = ask[[]lostRest](c, holder, "UNUM lost list --json")
		return !list[0].Held && !list[1].Held
	})
	c.AwaitHealthy(t, "after the cut", nodes...)
	failed("write", "old", "new", "page") // before, it would wait for a session
	if out := c.Must(holder, "UNUM status"); !strings.Contains(out, "changes-lost") || !strings.Contains(out, "unum lost list") {
		t.Errorf("status says nothing of it: %s", out)
	}
	if out := c.Must(holder, "setpriv --reuid 1000 --clear-groups UNUM lost list --json"); strings.Count(out, `"id"`) != 1 || !strings.Contains(out, `"owner_uid": 1000`) {
		t.Errorf("user 1000 sees %s", out)
	}
	for _, r := range list {
		for _, f := range ask[[]lostFile](c, holder, fmt.Sprintf("UNUM lost show --json %d", r.ID)) {
			if !strings.HasPrefix(f.Path, "cut/") || f.Tree != "unchanged" {
				t.Errorf("%+v", f)
			}
		}
		c.Must(holder, fmt.Sprintf("UNUM lost restore %d --to /unum/found-%d", r.ID, r.Owner))
		if out, code := c.Sh(holder, fmt.Sprintf("UNUM lost restore %d --to /unum/found-%d", r.ID, r.Owner)); code != 125 || !strings.Contains(out, "--to DIR") {
			t.Errorf("restored over what was there: %d %s", code, out)
		}
		c.Must(holder, fmt.Sprintf("UNUM lost drop %d", r.ID))
	}
	want := map[string]string{
		"/unum/found-1000/cut/old": old[:100_000] + "changed" + old[100_007:],
		"/unum/found-0/cut/new":    "all new",
		"/unum/found-0/cut/page":   "a" + old[1:5000] + "stored" + old[5006:],
		dir + "old":                old, // never applied
	}
	for f, w := range want {
		if got := c.Must(third, "cat "+f); got != w {
			t.Errorf("%s: %d bytes, not those that were written (%d)", f, len(got), len(w))
		}
	}
	if out := c.Must(holder, "UNUM status; UNUM lost list --json"); strings.Contains(out, "changes-lost") || !strings.Contains(out, "[]") {
		t.Errorf("dropped, and still there: %s", out)
	}
}

// answerLost: the leader swaps two names, its answer does not arrive, and it loses its
// power. The next leader, asked again, does not do it twice.
func answerLost(c *harness.Cluster, t *testing.T, nodes []string) {
	lead := c.RootLeader("n1")
	rest := others(nodes, lead)
	caller, third := rest[0], rest[1]
	c.Must(caller, "mkdir /unum/answer && cd /unum/answer && echo 1 > a && echo 2 > b && sync .")
	c.Must(third, "ls -l /unum/answer") // nobody has a directory on the way for itself
	h := startHand(c, t, caller)
	h.do(handCall{Verb: "chdir", Name: "/unum/answer"}) // others may just have changed what is above it
	for _, f := range []string{"a", "b"} {
		h.do(handCall{Verb: "open", Name: f})
		h.do(handCall{Verb: "close", Name: f})
	}
	c.Lab("cut", "--one-way", lead, caller)
	defer c.Heal()
	answer := h.begin(handCall{Verb: "exchange", Name: "a", To: "b"}) // which the leader does for all
	harness.Until(t, "the change is committed", patient, func() bool {
		return c.Run(third, "grep -q 2 /unum/answer/a").Code == 0
	})
	select {
	case a := <-answer:
		t.Fatalf("it was answered: %v", a)
	default:
	}
	c.Lab("kill", lead)
	c.Lab("heal")
	if a := h.end(answer); a.Err != "" {
		t.Errorf("the change was made, and its caller is told %v", a.Err)
	}
	if got := c.Must(third, "cat /unum/answer/a /unum/answer/b"); got != "2\n1\n" {
		t.Errorf("there is %q", got)
	}
	c.Lab("start", lead)
	c.AwaitHealthy(t, "after the answer was lost", nodes...)
}

// standStill: the daemon of a node that holds leases is stopped, and goes on when
// an hour has passed for it. Its programs never read what is no longer true.
func standStill(c *harness.Cluster, t *testing.T, nodes []string) {
	holder := others(nodes, c.RootLeader("n1"))[0]
	other := others(nodes, holder)[0]
	const f = "/unum/still"
	h := startHand(c, t, holder)
	h.do(handCall{Verb: "open", Name: f})
	h.do(handCall{Verb: "write", Name: f, Data: []byte("one")})
	h.do(handCall{Verb: "sync", Name: f})
	if a := h.do(handCall{Verb: "read", Name: f, Len: 9}); string(a.Data) != "one" { // the kernel has the page now
		t.Fatalf("%q", a.Data)
	}
	c.Lab("pause", "--daemon", holder)
	defer c.Unum(time.Minute, "lab", "resume", "--name", c.Name, holder) // also when this fails
	c.Lab("clock", "--boot", holder, "+1h")
	began := time.Now()
	c.Must(other, "echo -n two > "+f+" && sync "+f)
	if d := time.Since(began); d > patient {
		t.Errorf("%s waited %v for what %s held", other, d, holder)
	}
	read := h.begin(handCall{Verb: "read", Name: f, Len: 9})
	c.Lab("resume", holder)
	if a := h.end(read); a.Err != "EIO" && string(a.Data) != "two" || a.Err == "" && len(a.Data) != 3 {
		t.Errorf("after the pause it reads %q %s", a.Data, a.Err)
	}
	c.AwaitHealthy(t, "after the pause", holder)
	if got := c.Must(holder, "cat "+f+"; echo -n three > "+f); got != "two" {
		t.Errorf("%s reads %q", holder, got)
	}
	if got := c.Must(other, "cat "+f); got != "three" {
		t.Errorf("%s reads %q", other, got)
	}
}

// killedAmongCreates: the daemon of a node is killed while a program makes one file after the other there.
// The program notices nothing, and each file is there, with its content.
func killedAmongCreates(c *harness.Cluster, t *testing.T, nodes []string) {
	node := others(nodes, c.RootLeader("n1"))[0]
	c.Must(node, "mkdir /unum/created")
	made := make(chan harness.Result, 1)
	go func() {
		made <- c.Run(node, "cd /unum/created && i=0; until [ -e /run/enough ]; do echo $i > $i || exit 1; i=$((i+1)); done; echo $i")
	}()
	last := ""
	more := func() bool {
		now := c.Must(node, "ls /unum/created | wc -l")
		last, now = now, last
		return now != "" && now != last
	}
	harness.Until(t, "files are made", patient, more)
	c.Lab("restart", node)
	harness.Until(t, "more files are made", patient, more)
	c.Must(node, "touch /run/enough")
	r := <-made
	n, _ := strconv.Atoi(strings.TrimSpace(r.Out))
	if r.Code != 0 || n == 0 {
		t.Fatalf("the program that makes them: %v", r)
	}
	got := c.Must(others(nodes, node)[0], fmt.Sprintf("cd /unum/created && ls | wc -l && seq 0 %d | xargs cat | cksum && seq 0 %d | cksum", n-1, n-1))
	if f := strings.Fields(got); len(f) != 5 || f[0] != fmt.Sprint(n) || f[1] != f[3] {
		t.Errorf("%d files were made, and there is %s", n, got)
	}
}

// clocksApart has two writers whose clocks are two hours apart. Whatever is written later gets the later time.
func clocksApart(c *harness.Cluster, t *testing.T) {
	c.Lab("clock", "n1", "+1h")
	c.Lab("clock", "n2", "-1h")
	defer c.Lab("clock", "n1,n2", "0")
	last := ""
	for i := range 5 {
		c.Must([]string{"n1", "n2"}[i%2], fmt.Sprintf("echo %d > /unum/clock", i))
		got := strings.Fields(c.Must("n3", "cat /unum/clock; stat -c '%.9Y' /unum/clock"))
		if len(got) != 2 || got[0] != fmt.Sprint(i) || got[1] <= last {
			t.Errorf("write %d: %v, the time before was %s", i, got, last)
		}
		last = got[1]
	}
	c.Must("n1", "mkdir /unum/clocks && echo 1 > /unum/clocks/ahead")
	made := strings.Fields(c.Must("n2", "cd /unum/clocks && for i in c a b; do echo $i > $i; done; mv a d; echo more >> c; ls -tr; stat -c %Y ahead b"))
	if want := []string{"ahead", "d", "b", "c"}; len(made) != 6 || !slices.Equal(made[:4], want) {
		t.Errorf("from the oldest on: %v, want %v", made, want)
	} else if ahead, err := strconv.Atoi(made[4]); err != nil {
		t.Error(err)
	} else if behind, err := strconv.Atoi(made[5]); err != nil || behind-ahead > 600 {
		t.Errorf("files that were made one after the other are %d s apart: %v", behind-ahead, err)
	}
}

// twoDisksFull: ENOSPC comes at the write, on every node, before a storing node's
// disk is at its end; what was acknowledged stays.
func twoDisksFull(c *harness.Cluster, t *testing.T) {
	sum := c.Must("n1", "head -c 3000000 /dev/urandom > /unum/kept && sync /unum/kept && sha256sum < /unum/kept")
	for _, n := range []string{"n2", "n3"} {
		c.Must(n, `a=$(df --output=avail -B1M /var/lib/unum | tail -1); fallocate -l $((a-60))M /var/lib/unum/filler`)
	}
	defer c.Heal("n2", "n3")
	for _, n := range []string{"n1", "n2", "n3"} {
		harness.Until(t, n+" is told at the write", 30*time.Second, func() bool {
			r := c.Run(n, "head -c 1000 /dev/zero | dd of=/unum/more conv=notrunc status=none")
			return r.Code != 0 && strings.Contains(r.Err, "No space left")
		})
		if got := c.Must(n, "sha256sum < /unum/kept"); got != sum {
			t.Errorf("%s: %s, was %s", n, got, sum)
		}
	}
	c.Must("n2", "rm /var/lib/unum/filler")
	harness.Until(t, "there is space again", 30*time.Second, func() bool { return c.Run("n1", "echo more > /unum/more && sync /unum/more").Code == 0 })
}

// startWithFew: a daemon that may have 256 descriptors serves more open files
// than that, and refuses commands that it cannot start with a sentence.
func startWithFew(c *harness.Cluster, t *testing.T) {
	c.Must("n3", "UNUM down; ulimit -n 256; UNUM up --detach --config '' --wait 50s --log-file /var/lib/unum/log")
	if got := strings.TrimSpace(c.Must("n3", `for p in /proc/[0-9]*; do case "$(tr '\0' ' ' < $p/cmdline 2>/dev/null)" in "unum up "*) awk '/Max open files/ {print $5}' $p/limits;; esac; done`)); got != "256" {
		t.Fatalf("the daemon may have %q descriptors", got)
	}
	c.Must("n3", "mkdir /unum/many")
	h := startHand(c, t, "n3")
	const many = 300
	var ends []<-chan handCall
	for i := range many {
		ends = append(ends, h.begin(handCall{Verb: "open", Name: fmt.Sprintf("/unum/many/%d", i)}))
	}
	for i, ch := range ends {
		if a := h.end(ch); a.Err != "" {
			t.Fatalf("file %d: %s", i, a.Err)
		}
		ends[i] = h.begin(handCall{Verb: "write", Name: fmt.Sprintf("/unum/many/%d", i), Data: []byte("x")})
	}
	for i, ch := range ends { // all are open still
		if a := h.end(ch); a.Err != "" {
			t.Fatalf("write to file %d: %s", i, a.Err)
		}
	}
	if got := strings.TrimSpace(c.Must("n1", "cat /unum/many/* | wc -c")); got != fmt.Sprint(many) {
		t.Errorf("%s of %d files are as written", got, many)
	}
	const commands = 40 // each takes the daemon some ten
	out := c.Must("n1", fmt.Sprintf(`for i in $(seq %d); do (m=$(UNUM run --on n3 sleep 1 2>&1); echo "code $? $m") & done; wait`, commands))
	done, refused := strings.Count(out, "code 0 \n"), strings.Count(out, "code 125 unum: ")
	if done+refused != commands || done == 0 {
		t.Errorf("%d done, %d refused: %s", done, refused, out)
	}
	t.Logf("of %d commands at once %d were done, %d refused", commands, done, refused)
	if got := c.Must("n1", "UNUM run --on n3 echo after"); got != "after\n" {
		t.Errorf("%q", got)
	}
}
