package certs

import (
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestOneUserCannotUseUpTheAccount(t *testing.T) {
	q, snap := quota{}, &snapshot{
		hosts:   map[string]*servicestate.Service{"failing": {Owner: 7}, shop: {Owner: 7}, "other": {Owner: 8}, "root": {}},
		records: map[string]*Record{shop: stored(5, shop), "failing": {Order: Order{Attempts: 1}}},
	}
	for i := range maxFirstOrders + 1 {
		if q.take(snap, "failing", today) != (i < maxFirstOrders) || !q.take(snap, "root", today) || !q.take(snap, shop, today) {
			t.Errorf("wrong answer to order %d", i+1)
		}
	}
	if !q.take(snap, "other", today) || !q.take(snap, "failing", today.Add(time.Hour)) {
		t.Error("the limit affects another user or the next hour")
	}
	if got := snap.byUrgency(); !slices.Equal(got, []string{shop, "other", "root", "failing"}) {
		t.Error(got)
	}
}
