package files

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/test/harness"
)

// tended has the store under the tree at work while all nodes lose their power: files come and go, so that
// blocks are given back and segments cleaned; snapshots are made and deleted; and who went first lacks copies.
type tended struct {
	c    *harness.Cluster
	made []int          // snapshots that there are, by their round
	did  map[string]int // of tendedWork: in how many rounds
}

// tendedWork are the metrics that show that collector, cleaner and repair were at work.
var tendedWork = []string{"unum_block_collected_bytes_total", "unum_segment_moved_bytes_total", "unum_block_repaired_total"}

// note looks what the nodes have done since their start.
func (k *tended) note() {
	var all string
	for _, n := range []string{"n1", "n2", "n3"} {
		all += k.c.Must(n, `bash -c 'exec 3<>/dev/tcp/127.0.0.1/7401; printf "GET /metrics HTTP/1.0\r\n\r\n" >&3; cat <&3'`)
	}
	for _, name := range tendedWork {
		if regexp.MustCompile(`(?m)^` + name + ` [1-9]`).MatchString(all) {
			k.did[name]++
		}
	}
}

// begin makes this round's snapshot, and lets files come and go until the power goes; then the caller calls end.
// In some rounds it takes as long as it takes until blocks are given back.
func (k *tended) begin(t *testing.T, round int, rng *rand.Rand) (end func()) {
	t.Helper()
	k.c.Must("n1", fmt.Sprintf("echo %d > /unum/mark && sync /unum/mark && UNUM volume snapshot root round%d", round, round))
	if k.made = append(k.made, round); len(k.made) > 5 {
		k.c.Must("n2", fmt.Sprintf("UNUM volume snapshot --delete root round%d", k.made[0]))
		k.made = k.made[1:]
	}
	var wg sync.WaitGroup
	stop := make(chan struct{})
	wg.Go(func() {
		for i := 0; ; i++ {
			select {
			case <-stop:
				return
			default: // fails when the power goes
				k.c.Sh("n3", fmt.Sprintf("f=/unum/comes%d; head -c 20M /dev/urandom > $f && sync $f; rm -f /unum/comes%d; sleep 2", i%3, (i+1)%3))
			}
		}
	})
	if round%4 == 3 {
		time.Sleep(time.Duration(25+rng.IntN(40)) * time.Second) // a collection begins after 20 s, and lasts some 30
	}
	k.note()
	return func() { close(stop); wg.Wait() }
}

// check reads what each snapshot has, and now and then has the whole tree checked.
func (k *tended) check(t *testing.T, round int, on string, last bool) {
	t.Helper()
	for _, r := range k.made {
		if got := strings.TrimSpace(k.c.Must(on, fmt.Sprintf("cat /unum/.snapshot/round%d/mark", r))); got != fmt.Sprint(r) {
			t.Errorf("round %d: the snapshot of round %d has %q", round, r, got)
		}
	}
	if round%10 == 9 || last {
		if out, code := k.c.Sh(on, "UNUM fsck"); code != 0 {
			t.Errorf("round %d: unum fsck ends with %d: %s", round, code, out)
		}
	}
	if !last {
		return
	}
	t.Logf("rounds in which the store was at work: %v", k.did)
	for _, name := range tendedWork {
		if k.did[name] == 0 && round >= 30 { // a few rounds may pass without
			t.Errorf("%s was 0 in every round: the power went at no moment that tells anything of that", name)
		}
	}
}
