package lostfound

import (
	"cmp"
	"crypto/rand"
	"errors"
	"hash/crc32"
	"path/filepath"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// syncAfter is how long a record may wait for its sync.
	syncAfter = time.Second
	// maxRecords bounds a journal's records, and so the memory of a replay.
	maxRecords = 1 << 23
	// claimStep is how many bytes a journal claims ahead, at most.
	claimStep = 1 << 20
)

// Journal records files that may be discarded. It is safe for concurrent use. Keep or Drop ends it; if the daemon
// ends first, the next one keeps it. After a failure it ignores further records, and Keep reports that.
type Journal struct {
	store *Store
	path  string

	syncing sync.Mutex // taken before mu
	linked  bool       // its name is durable

	mu      sync.Mutex
	head    journalHead
	file    disk.File // nil before the first record and after the end
	end     int64
	claimed usage
	records int
	buf     []byte
	timer   *time.Timer // set while records wait for a sync
	err     error
	ended   bool

	tight     bool  // the last claim left no space for as much again
	compactAt int64 // the least end for the next compaction
}

// Begin returns an empty journal, which costs nothing before its first record. why is its reason after a crash.
// A spare journal is probably not needed, so it gives way to its owner's later ones, and displaces only spare ones.
func (s *Store) Begin(owner uint32, why string, spare bool) *Journal {
	return &Journal{store: s, path: filepath.Join(s.dir, discardedDir, openPrefix+rand.Text()), end: headSize,
		head: journalHead{Rest: Rest{Owner: owner, Why: why}, Spare: spare, Payer: account{UID: owner}}}
}

// BeginVersion is Begin for a version of a file that another writer displaces.
func (s *Store) BeginVersion(owner uint32, why string) *Journal {
	j := s.Begin(owner, why, false)
	j.head.Payer.Versions = true
	return j
}

// AcceptLoss lets the files expire, and give way to their owner's later ones. Those of a transaction otherwise stay
// until they are dropped, because its command may have deleted their sources. It precedes the first record.
func (j *Journal) AcceptLoss() { j.head.Expendable = true }

// Err returns why records are missing from a journal that is not spare, or nil.
func (j *Journal) Err() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.head.Spare {
		return nil
	}
	return j.err
}

// Check fails if the journal would have space for almost nothing.
func (j *Journal) Check() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.fits(usage{1, 2 * claimStep})
}

func (j *Journal) fits(least usage) error {
	if _, err := j.store.reserve(&j.head, least); err != nil {
		return err
	}
	j.release(least)
	return nil
}

func (j *Journal) release(u usage) {
	j.store.mu.Lock()
	defer j.store.mu.Unlock()
	j.store.charge(j.head.Payer, u, -1)
}

// Append returns when the records would survive the daemon.
func (j *Journal) Append(records ...Record) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.err != nil || j.ended || len(records) == 0 {
		return
	}
	if j.append(records...); j.timer == nil {
		j.timer = time.AfterFunc(syncAfter, j.Sync)
	}
}

func (j *Journal) append(records ...Record) {
	if j.err != nil {
		return
	}
	j.buf = j.buf[:0]
	for _, r := range records {
		if r.Kind == Write {
			r.Len, r.Sum = uint64(len(r.Data)), crc32.Checksum(r.Data, castagnoli)
		}
		j.buf = append(appendItem(j.buf, &r), r.Data...)
	}
	j.records += len(records)
	j.fail(j.write(j.buf))
}

func (j *Journal) write(b []byte) error {
	if j.records > maxRecords {
		return errs.E(errs.TooLarge, "", "", "more than %d changes were made", maxRecords)
	}
	if lacks := j.end + int64(len(b)) - j.claimed.bytes; lacks > 0 {
		more := usage{sets: 1 - j.claimed.sets, bytes: lacks + min(j.end, claimStep)}
		victims, err := j.store.reserve(&j.head, more)
		if err != nil {
			return err
		}
		j.claimed = j.claimed.plus(more, 1)
		if err := j.store.evict(victims); err != nil {
			return err
		}
		j.tight = j.claimed.bytes >= claimStep && j.fits(usage{bytes: j.claimed.bytes + compactMargin}) != nil
	}
	if j.file == nil {
		if err := j.store.fs.MkdirAll(filepath.Dir(j.path), 0o700); err != nil {
			return err
		}
		f, err := disk.Create(j.store.fs, j.path)
		if err != nil {
			return err
		}
		j.file = f
		if err := j.head.write(f); err != nil {
			return err
		}
	}
	n, err := j.file.WriteAt(b, j.end)
	j.end += int64(n)
	return err
}

// fail stops the journal unless err is nil. The caller holds j.mu.
func (j *Journal) fail(err error) {
	if err == nil || j.err != nil {
		return
	}
	if j.err, j.head.Part = err, true; j.file != nil {
		j.err = errors.Join(err, j.head.write(j.file))
	}
}

// Restrict gives the journal to root, before it gets data that its owner may not be allowed to read.
func (j *Journal) Restrict() {
	j.mu.Lock()
	defer j.mu.Unlock()
	was := j.head.Rest.Owner
	if j.head.Rest.Owner = 0; was != 0 && j.file != nil {
		j.fail(errors.Join(j.head.write(j.file), j.file.Sync()))
	}
}

// Sync returns when the records would survive a power loss.
func (j *Journal) Sync() {
	j.syncing.Lock()
	defer j.syncing.Unlock()
	j.mu.Lock()
	f, due := j.file, j.stopTimer()
	j.mu.Unlock()
	if f == nil || !due {
		return
	}
	err := f.Sync()
	if !j.linked {
		j.linked, err = true, errors.Join(err, j.store.syncDiscarded())
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.fail(err)
}

func (j *Journal) stopTimer() (wasSet bool) {
	if wasSet = j.timer != nil; wasSet {
		j.timer.Stop()
	}
	j.timer = nil
	return wasSet
}

// finish calls f with the file, if there is one, and then releases everything.
func (j *Journal) finish(f func(disk.File) error) (err error) {
	j.syncing.Lock()
	defer j.syncing.Unlock()
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.stopTimer(); j.file != nil {
		err = errors.Join(f(j.file), j.file.Close())
	}
	j.release(j.claimed)
	j.file, j.claimed, j.ended = nil, usage{}, true
	return err
}

// Keep lists the journal's files as lost changes, and returns their number, or 0 if there are none. An error
// means that some or all of the files are missing.
func (j *Journal) Keep(why string) (id uint64, err error) {
	err = j.finish(func(f disk.File) (err error) {
		j.head.Rest.Why = why
		id, err = j.store.keepJournal(j.path, f, j.head)
		return err
	})
	return id, cmp.Or(j.err, err)
}

// Drop deletes a journal that Keep has not ended.
func (j *Journal) Drop() {
	if err := j.finish(func(disk.File) error { j.store.needed.Delete(j.head.Tx); return j.store.fs.Remove(j.path) }); err != nil {
		j.store.log.Warn("cannot remove a journal that is no longer needed", "file", j.path, "err", err)
	}
}
