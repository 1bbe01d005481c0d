package services

import (
	"context"
	"encoding/json"
	"net/http"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestTicketShop deploys examples/tickets as its README says. While a crowd buys, the database's node loses power
// once; in the torture tier, every minute for five minutes.
func TestTicketShop(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	reg := harness.BuildImages(t, harness.TicketImages...)
	testenv.ParallelAfterSetup(t)
	buyers := testenv.Pick(10, 10, 100)
	c := harness.Up(t, 3, "--disk-size", "4G")
	c.Lab("connect")
	example, _ := filepath.Abs("../../examples/tickets")
	c.Must("n1", reg.Serve(c)+`set -e
		head -c 24 /dev/urandom | base64 | UNUM secret set tickets-password
		UNUM apply `+example+`/compose.yaml`)
	cr := &harness.Crowd{T: t, Nodes: c.LabNodes(), Confirmed: map[int]string{}, Latest: time.Now(),
		Web: http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}}
	ctx, leave := context.WithCancel(t.Context())
	var buying sync.WaitGroup
	defer buying.Wait()
	defer leave()
	for i := range buyers {
		buying.Go(func() { cr.Buy(ctx, i) })
	}
	sells := func() {
		before, began := cr.Sold(), time.Now()
		if !harness.Holds(harness.HangLimit, func() bool { return cr.Sold() > before+3*buyers }) {
			for _, n := range harness.ThreeNodes {
				out, _ := c.Sh(n, "UNUM service list tickets-db; UNUM service logs --tail 20 tickets-db 2>&1")
				t.Logf("%s: %s", n, out)
			}
			t.Fatal("the shop does not sell")
		}
		if took := time.Since(began); took > time.Minute {
			harness.TooSlow(t, "the shop sold only after %v", took)
		}
	}
	sells()
	minute := time.Tick(time.Minute)
	for range testenv.Pick(1, 1, 5) {
		victim := c.HostOf("n1", "tickets-db", "")
		c.Lab("kill", victim)
		sells()
		c.Lab("start", victim)
		if testenv.Runs(testenv.Torture) {
			<-minute
		}
		t.Logf("%s lost power; %d seats are sold", victim, cr.Sold())
	}
	leave()
	buying.Wait()
	var stored map[string]int
	harness.Until(t, "the shop lists its sales", harness.HangLimit, func() bool {
		body, ok := cr.Ask(0, "GET", "/sales")
		return ok && json.Unmarshal(body, &stored) == nil
	})
	for seat, order := range cr.Confirmed {
		if stored[order] != seat {
			t.Fatalf("order %s was confirmed with seat %d, and is stored with %d", order, seat, stored[order])
		}
	}
	t.Logf("%d confirmed sales, %d stored; the longest pause took %v", len(cr.Confirmed), len(stored), cr.Longest.Round(time.Second))
}
