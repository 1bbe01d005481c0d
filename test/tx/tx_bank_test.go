package tx

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// Each account file has a line "TRANSFER AMOUNT" for every change, and all amounts add up to zero.
const (
	accountFiles = "/unum/east/0 /unum/east/1 /unum/east/2 /unum/west/0 /unum/west/1 /unum/west/2"
	printTotal   = `awk "{n += \$2} END {print \"total=\" n+0 \".\"}" ` + accountFiles
)

// TestBankTransfers moves money between two volumes under faults, for up to ten minutes or UNUM_BANK_TIME.
func TestBankTransfers(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Tx)
	t.Parallel()
	length, err := time.ParseDuration(cmp.Or(os.Getenv("UNUM_BANK_TIME"), testenv.Pick("30s", "30s", "10m")))
	if err != nil {
		t.Fatal(err)
	}
	c, nodes, files := harness.Up(t, 3), []string{"n1", "n2", "n3"}, strings.Fields(accountFiles)
	c.Must("n1", "UNUM volume create east && UNUM volume create west && UNUM tx touch "+accountFiles)
	type transfer struct {
		code int
		id   string
	}
	var transfers sync.Map
	var commits, totals [3]atomic.Int64
	var wg sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	defer wg.Wait()
	defer stop()
	for i, node := range nodes {
		wg.Go(func() {
			for clock.Sleep(ctx, 50*time.Millisecond) {
				if out, _ := c.Sh(node, "UNUM tx "+printTotal); strings.Contains(out, "total=0.") {
					totals[i].Add(1)
				} else if strings.Contains(out, "total=") {
					t.Errorf("%s reads %s", node, out)
				}
			}
		})
		wg.Go(func() {
			for n, rng := 0, rand.New(rand.NewPCG(uint64(i), 0)); clock.Sleep(ctx, 20*time.Millisecond); n++ {
				name, pair, amount := fmt.Sprint(node, "-", n), rng.Perm(len(files)), 1+rng.IntN(1000)
				script := fmt.Sprintf(`echo $UNUM_TX; echo %s -%d >>%s; cp %s %[4]s.new; echo %[1]s %[2]d >>%[4]s.new; mv %[4]s.new %[4]s`, name, amount, files[pair[0]], files[pair[1]])
				if n%10 == 9 {
					script += "; exit 7"
				}
				out, _ := c.Sh(node, "UNUM tx sh -ec '"+script+"'; echo $?") // a failure of the lab is not an exit code
				x := transfer{code: -1}
				fmt.Sscanf(out, "%s\n%d\n", &x.id, &x.code)
				if transfers.Store(name, x); x.code == 0 {
					commits[i].Add(1)
				}
			}
		})
	}
	progress := func(after string) {
		for i, node := range nodes {
			committed, read := commits[i].Load(), totals[i].Load()
			harness.Until(t, node+" commits and reads after "+after, harness.HangLimit, func() bool { return commits[i].Load() > committed+1 && totals[i].Load() > read })
		}
	}
	progress("the start")
	faults := 0
	for rng, end := rand.New(rand.NewPCG(9, 0)), time.Now().Add(length); time.Now().Before(end) && !t.Failed(); faults++ {
		fault, victims := []string{"kill", "cut", "restart", "kill"}[faults%4], nodes[rng.IntN(3)]
		if faults%4 == 0 {
			victims = strings.Join(nodes, ",")
		}
		c.Lab(fault, victims)
		time.Sleep(time.Duration(rng.IntN(10_000)) * time.Millisecond) // the fault's duration
		switch fault {
		case "kill":
			c.Lab("start", victims)
		case "cut":
			c.Lab("heal")
		}
		progress(fault + " " + victims)
	}
	stop()
	wg.Wait()
	lines, codes := map[string]int{}, map[int]int{}
	for line := range strings.Lines(c.Must("n2", "cat "+accountFiles)) {
		lines[strings.Fields(line)[0]]++
	}
	for name, value := range transfers.Range {
		x, got := value.(transfer), lines[name.(string)]
		if codes[x.code]++; x.code == 122 {
			if _, x.code = c.Sh("n1", "UNUM tx --status "+x.id); x.code != 0 && x.code != 1 {
				t.Errorf("the outcome of %s stays unknown", name)
			}
		}
		if killed := x.code < 0 || x.code > 128; got != 0 && got != 2 || !killed && (got == 2) != (x.code == 0) {
			t.Errorf("transfer %s has exit code %d and %d lines", name, x.code, got)
		}
	}
	if out := c.Must("n3", "UNUM fsck && "+printTotal); !strings.Contains(out, "total=0.") {
		t.Error(out)
	}
	t.Logf("%d faults, %d totals, transfers by exit code: %v", faults, totals[0].Load()+totals[1].Load()+totals[2].Load(), codes)
}
