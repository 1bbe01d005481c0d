package block

import (
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/metric"
)

// Collectors returns the metrics of all parts.
func (s *Store) Collectors() []prometheus.Collector {
	bad := metric.Counters("unum_block_bad_total", "Copies that did not match their hash, by source: the local store or a peer.", "source", func(yield func(string, float64)) {
		yield("store", float64(s.Ledger.damagedPieces()))
		yield("peer", float64(s.reader.badPeer.Load()))
	})
	return slices.Concat([]prometheus.Collector{bad}, s.reader.metrics(), s.rangeReader.metrics(), s.reader.cache.metrics(), s.writer.metrics(), s.receiver.metrics(), s.Repair.metrics(),
		s.repairer.list.metrics(), s.Collector.metrics(), s.Converter.metrics(), s.Scrubber.metrics())
}

func (rd *reader) metrics() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Counters("unum_block_reads_total", "Blocks read, by source: memory, the local store, a peer or shards.", "source", func(yield func(string, float64)) {
			yield("memory", float64(rd.cacheHits.Load()))
			yield("store", float64(rd.localReads.Load()))
			yield("peer", float64(rd.peerReads.Load()))
			yield("shards", float64(rd.decoded.Load()))
		}),
	}
}

func (rr *rangeReader) metrics() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Counters("unum_block_range_bytes_total", "Bytes read as parts of blocks, by source: the local store or a peer.", "source", func(yield func(string, float64)) {
			yield("store", float64(rr.localRangeBytes.Load()))
			yield("peer", float64(rr.peerRangeBytes.Load()))
		}),
	}
}

func (wr *writer) metrics() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Counter("unum_block_written_total", "Blocks made durable on enough replicas.", &wr.puts),
		metric.Counter("unum_block_written_bytes_total", "Bytes of blocks made durable on enough replicas.", &wr.putBytes),
		metric.Counter("unum_block_degraded_total", "Blocks that reached enough replicas, but not all of them at once.", &wr.degraded),
		metric.Counter("unum_block_resent_bytes_total", "Bytes of copies that this node sent itself because their forwarding failed or stalled.", &wr.chains.resentBytes),
	}
}

func (rc *receiver) metrics() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Counter("unum_block_forwarded_bytes_total", "Bytes of other nodes' blocks that this node forwarded to the next holder.", &rc.forwardedBytes),
	}
}

func (rs *RepairStatus) metrics() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Gauge("unum_block_missing", "Copies known to be missing on this node.", func() float64 { return float64(rs.Missing()) }),
		metric.Gauge("unum_block_restoring_bytes", "Estimated bytes of copies that this node still has to fetch.", func() float64 { return float64(rs.Restoring().Bytes) }),
	}
}

func (r *repairList) metrics() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Counter("unum_block_repaired_total", "Copies fetched to this node because they were missing or bad.", &r.repaired),
		metric.Counter("unum_block_repaired_bytes_total", "Bytes of the copies that unum_block_repaired_total counts.", &r.repairedBytes),
		metric.Counter("unum_block_walks_total", "Times that this node went through all the pieces that it lacks.", &r.walks),
	}
}

func (gc *Collector) metrics() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Counter("unum_block_collected_bytes_total", "Bytes of unreferenced blocks that this node collected.", &gc.collectedBytes),
	}
}

func (cv *Converter) metrics() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Counter("unum_block_converted_bytes_total", "Bytes of shards that this node made to replace copies.", &cv.convertedBytes),
	}
}

func (s *Scrubber) metrics() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Gauge("unum_block_scrub_timestamp_seconds", "Unix time at which the last full scrub of this node finished; 0 if none has.", func() float64 { return float64(s.endedAt.Load()) }),
		metric.Counter("unum_block_scrub_read_bytes_total", "Bytes that the scrub has read.", &s.readBytes),
		metric.Counter("unum_block_scrub_damaged_total", "Damaged locations that the scrub found on this node's disk, including before the daemon started.", &s.damage.found),
		metric.Counter("unum_block_scrub_mended_total", "Damaged locations found by the scrub that were repaired or are no longer needed.", &s.damage.mended),
	}
}

func (c *cache) metrics() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Gauge("unum_block_cache_bytes", "Memory for blocks read.", func() float64 {
			c.mu.Lock()
			defer c.mu.Unlock()
			return float64(c.size)
		}),
	}
}
