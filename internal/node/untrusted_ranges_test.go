package node

import (
	"bytes"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
)

// A client's random reads take only their own bytes from the leader's store, and fill no cache.
func TestClientReadsByRange(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	r := newTrustRig(t, 1)
	n, big := r.stores[0], randomBytes(1, 48*ids.MaxBlock) // more than the leader keeps in memory
	ino := r.file(r.home, "image", 0o644, big)
	r.ok(n.flush(r.ctx))
	c := r.newClient()
	_, files := c.mount()
	got, reads := make([]byte, 4096), 0
	for off := ids.MaxBlock - 1000; off < len(big)-len(got); off += ids.MaxBlock / 2 { // every other one spans two blocks
		_, err := files.ReadAt(r.ctx, ino, got, int64(off))
		if r.ok(err); !bytes.Equal(got, big[off:off+len(got)]) {
			t.Fatalf("wrong bytes at %d", off)
		}
		reads++
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(n.store.blocks.Collectors()...)
	families, err := registry.Gather()
	r.ok(err)
	fromStore := map[string]int{}
	for _, f := range families {
		for _, m := range f.Metric {
			if len(m.Label) == 1 && m.Label[0].GetValue() == "store" {
				fromStore[f.GetName()] = int(m.Counter.GetValue())
			}
		}
	}
	if ranged, whole := fromStore["unum_block_range_bytes_total"], fromStore["unum_block_reads_total"]; ranged == 0 || ranged > reads*len(got) || whole > 0 || c.node.cache.Size() > 0 {
		t.Errorf("%d reads took %d bytes and %d whole blocks from the store, and cached %d bytes", reads, ranged, whole, c.node.cache.Size())
	}
}
