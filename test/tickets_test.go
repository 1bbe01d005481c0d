package test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

var ticketImages = []string{"postgres:15", "python:3.11-slim"}

// crowd buys seats through all nodes of a lab.
type crowd struct {
	t     *testing.T
	nodes []labNode
	web   http.Client

	mu        sync.Mutex
	confirmed map[int]string // orders by seat
	latest    time.Time
	longest   time.Duration // between two sales
}

func (cr *crowd) ask(node int, method, path string) (body []byte, ok bool) {
	req, _ := http.NewRequest(method, fmt.Sprintf("http://%s:8080%s", cr.nodes[node%len(cr.nodes)].Addr, path), nil)
	resp, err := cr.web.Do(req)
	if err != nil {
		return nil, false
	}
	defer resp.Body.Close()
	body, err = io.ReadAll(resp.Body)
	return body, err == nil && resp.StatusCode == http.StatusOK
}

// buy places one order after another, and repeats a failed one at the next node.
func (cr *crowd) buy(ctx context.Context, buyer int) {
	for n, node, tick := 0, buyer, time.Tick(time.Second); ctx.Err() == nil; <-tick {
		order, seat := fmt.Sprintf("%d-%d", buyer, n), 0
		body, ok := cr.ask(node, "POST", "/buy/"+order)
		if !ok {
			node++
			continue
		}
		n++
		cr.mu.Lock()
		if _, err := fmt.Sscanf(string(body), "seat %d\n", &seat); err != nil || cr.confirmed[seat] != "" {
			cr.t.Errorf("order %s got %q; that seat was sold to %q", order, body, cr.confirmed[seat])
		}
		cr.confirmed[seat], cr.longest, cr.latest = order, max(cr.longest, time.Since(cr.latest)), time.Now()
		cr.mu.Unlock()
	}
}

func (cr *crowd) sold() int {
	cr.mu.Lock()
	defer cr.mu.Unlock()
	return len(cr.confirmed)
}

// TestTicketShop deploys examples/tickets as its README says. While a crowd buys, the database's node loses power
// once; in the torture tier, every minute for five minutes. It runs alone, because it limits the pause to a minute.
func TestTicketShop(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	reg := buildImages(t, ticketImages...)
	buyers := testenv.Pick(10, 10, 100)
	c := up(t, 3, "--disk-size", "4G")
	c.lab("connect")
	example, _ := filepath.Abs("../examples/tickets")
	c.must("n1", reg.serve(c)+`set -e
		head -c 24 /dev/urandom | base64 | UNUM secret set tickets-password
		UNUM apply `+example+`/compose.yaml`)
	cr := &crowd{t: t, nodes: c.labNodes(), confirmed: map[int]string{}, latest: time.Now(),
		web: http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}}
	ctx, leave := context.WithCancel(t.Context())
	var buying sync.WaitGroup
	defer buying.Wait()
	defer leave()
	for i := range buyers {
		buying.Go(func() { cr.buy(ctx, i) })
	}
	sells := func() {
		before := cr.sold()
		if !holds(time.Minute, func() bool { return cr.sold() > before+3*buyers }) {
			for _, n := range three {
				out, _ := c.sh(n, "UNUM service list tickets-db; UNUM service logs --tail 20 tickets-db 2>&1")
				t.Logf("%s: %s", n, out)
			}
			t.Fatal("the shop did not sell within a minute")
		}
	}
	sells()
	minute := time.Tick(time.Minute)
	for range testenv.Pick(1, 1, 5) {
		victim := c.hostOf("n1", "tickets-db", "")
		c.lab("kill", victim)
		sells()
		c.lab("start", victim)
		if testenv.Runs(testenv.Torture) {
			<-minute
		}
		t.Logf("%s lost power; %d seats are sold", victim, cr.sold())
	}
	leave()
	buying.Wait()
	var stored map[string]int
	until(t, "the shop lists its sales", hangLimit, func() bool {
		body, ok := cr.ask(0, "GET", "/sales")
		return ok && json.Unmarshal(body, &stored) == nil
	})
	for seat, order := range cr.confirmed {
		if stored[order] != seat {
			t.Fatalf("order %s was confirmed with seat %d, and is stored with %d", order, seat, stored[order])
		}
	}
	t.Logf("%d confirmed sales, %d stored; the longest pause took %v", len(cr.confirmed), len(stored), cr.longest.Round(time.Second))
}
