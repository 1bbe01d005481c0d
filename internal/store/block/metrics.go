package block

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/metric"
)

// MissingFor returns how many blocks are known to be missing here, as Missing,
// and for how long there have been any.
func (c *Client) MissingFor() (n int, since time.Duration) {
	r := &c.repair
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.missing == 0 {
		return 0, 0
	}
	return r.missing, clock.Now().Sub(r.since)
}

// LostFor returns how many blocks this node is to keep of which no node has a good copy, and for
// how long there have been any. For a while these may be some that no file has any more.
func (c *Client) LostFor() (n int, since time.Duration) {
	r := &c.repair
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.lost == 0 {
		return 0, 0
	}
	return r.lost, clock.Now().Sub(r.lostAt)
}

// Collectors returns what the client counts.
func (c *Client) Collectors() []prometheus.Collector {
	n := &c.count
	return []prometheus.Collector{
		metric.Gauge("unum_block_missing", "Copies known to be missing on this node.", func() float64 { return float64(c.Missing()) }),
		metric.Counters("unum_block_reads_total", "Blocks read, by source: memory, the local store, a peer or shards.", "source", func(yield func(string, float64)) {
			yield("memory", float64(n.cacheHits.Load()))
			yield("store", float64(n.localReads.Load()))
			yield("peer", float64(n.peerReads.Load()))
			yield("shards", float64(n.decoded.Load()))
		}),
		metric.Counter("unum_block_converted_bytes_total", "Bytes of shards that this node made to replace copies.", &n.converted),
		metric.Counter("unum_block_written_total", "Blocks made durable on enough replicas.", &n.puts),
		metric.Counter("unum_block_written_bytes_total", "Bytes of blocks made durable on enough replicas.", &n.putBytes),
		metric.Counter("unum_block_degraded_total", "Blocks that reached enough replicas, but not all of them at once.", &n.degraded),
		metric.Counter("unum_block_repaired_total", "Copies fetched to this node because they were missing or bad.", &n.repaired),
		metric.Counter("unum_block_repaired_bytes_total", "Bytes of the copies that unum_block_repaired_total counts.", &n.repairedBytes),
		metric.Gauge("unum_block_restoring_bytes", "Estimated bytes of copies that this node still has to fetch.", func() float64 { return float64(c.Restoring().Bytes) }),
		metric.Counter("unum_block_collected_bytes_total", "Bytes of unreferenced blocks that this node collected.", &n.collected),
		metric.Counters("unum_block_bad_total", "Copies that did not match their hash, by source: the local store or a peer.", "source", func(yield func(string, float64)) {
			yield("store", float64(n.badLocal.Load()))
			yield("peer", float64(n.badPeer.Load()))
		}),
		metric.Counter("unum_block_walks_total", "Times that this node went through all the pieces that it lacks.", &n.walks),
		metric.Gauge("unum_block_scrub_timestamp_seconds", "Unix time at which the last full scrub of this node finished; 0 if none has.", func() float64 { return float64(n.scrubbed.Load()) }),
		metric.Counter("unum_block_scrub_read_bytes_total", "Bytes that the scrub has read.", &n.read),
		metric.Counter("unum_block_scrub_damaged_total", "Damaged locations that the scrub found on this node's disk, including before the daemon started.", &n.damaged),
		metric.Counter("unum_block_scrub_mended_total", "Damaged locations found by the scrub that were repaired or are no longer needed.", &c.repair.mended),
		metric.Gauge("unum_block_cache_bytes", "Memory for blocks read.", func() float64 {
			c.cache.mu.Lock()
			defer c.cache.mu.Unlock()
			return float64(c.cache.size)
		}),
	}
}
