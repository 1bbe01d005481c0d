package meta

import (
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
)

// maxCachedRecords bounds a RecordCache, to about 5 MB. That many blocks hold 6 GiB of small writes, or 48 GiB of large ones.
const maxCachedRecords = 48 << 10

// RecordCache keeps the index's records of recently changed blocks with several references, for all Machines of a
// node. Each random overwrite changes such a record, whose lookup would read several levels of the database. The zero
// value is ready for use.
type RecordCache struct {
	mu      sync.Mutex // a leaf
	runs    uint64     // how many have begun
	records map[recordKey]blockRecord
}

type recordKey struct {
	run  uint64
	name ids.BlockName
}

// recordRun is a Machine's part of a RecordCache during a run of consecutive log entries. Nothing else changes the
// state between two of those, so the records equal the stored ones. Those of past runs wait for their eviction.
type recordRun struct {
	cache *RecordCache // nil: nothing is cached
	run   uint64       // 0: it begins with the next record
	next  uint64       // the index of the entry that continues it
}

// advance ends the run unless the entry at index continues it.
func (r *recordRun) advance(cache *RecordCache, index uint64) {
	if index != r.next {
		r.end()
	}
	r.cache, r.next = cache, index+1
}

// end forgets all records.
func (r *recordRun) end() { r.run = 0 }

func (r *recordRun) get(name *ids.BlockName) (record blockRecord, ok bool) {
	if r.run == 0 {
		return record, false
	}
	r.cache.mu.Lock()
	defer r.cache.mu.Unlock()
	record, ok = r.cache.records[recordKey{r.run, *name}]
	return record, ok
}

// put caches a record that has been written. It evicts a random one if there is no room.
func (r *recordRun) put(name *ids.BlockName, record blockRecord) {
	c := r.cache
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.records == nil {
		c.records = map[recordKey]blockRecord{}
	}
	if r.run == 0 {
		c.runs++
		r.run = c.runs
	}
	if c.records[recordKey{r.run, *name}] = record; len(c.records) > maxCachedRecords {
		for k := range c.records {
			delete(c.records, k)
			break
		}
	}
}

func (r *recordRun) forget(name *ids.BlockName) {
	if r.run == 0 {
		return
	}
	r.cache.mu.Lock()
	defer r.cache.mu.Unlock()
	delete(r.cache.records, recordKey{r.run, *name})
}
