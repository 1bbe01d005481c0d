package client

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// flushWithin is how long a flush should take. Writers flush when the backlog exceeds what the last flush
	// would have stored in that time, because a recall waits for it and for a flush in progress.
	flushWithin = 1500 * time.Millisecond
	// minDirty and maxDirty bound that limit, in bytes.
	minDirty = 1 << 20
	maxDirty = 64 << 20
	// maxNodeDirty bounds the backlogs of all volumes together. Above it, each may have minDirty.
	maxNodeDirty = 4 * maxDirty
	// maxRecord is the cost at which writers flush: about a thousand small files. Inline content, a fold and the
	// requests in progress still fit into the log entry (meta.MaxBatch).
	maxRecord = 448 << 10
	// maxLog is the size of the journal's entries at which writers flush. It exceeds maxDirty because
	// overwritten data stays in the entries.
	maxLog = 2 * maxDirty
	// flushNamesAfter bounds the age of pending name changes, which shortens recalls and what a crash loses.
	flushNamesAfter = 200 * time.Millisecond
)

// backlog holds a volume's pending changes. It adds locking, size limits and the copy that outlives the
// process to package journal.
type backlog struct {
	cfg    *Config
	sess   *session.Session
	inodes *inodeTable

	turn   chan struct{} // a semaphore that the one running flush holds
	urgent chan struct{} // asks for a flush
	cut    sync.RWMutex  // held shared for each change, and exclusively to take or return a batch
	log    *fusefs.Log   // the journal's entries, for the next process
	ledger *authors.Ledger
	events *recorder

	bytes share        // of uncommitted content
	limit atomic.Int64 // of bytes, above which writers flush
	cost  atomic.Int64 // the size of the pending changes in a log entry, without content

	uncut    atomic.Int64     // by how much bytes has grown since the last cut
	reserved atomic.Int64     // what the writes in progress may add to that; see fileWriter.paced
	stored   atomic.Int64     // bytes of blocks, ever
	room     notify.Broadcast // wakes the writers that are held back

	// namesDue asks for the flush of the oldest pending name change. With a timer for each batch, those of flushed
	// batches would cut the later ones ever smaller.
	namesDue *time.Timer

	reserving atomic.Bool   // more inode numbers are being reserved in the background
	numbering chan struct{} // a semaphore of one, held while numbers are reserved

	mu      sync.Mutex
	journal journal.Journal
	numbers []numberRun                // reserved for new inodes
	harmed  map[*authors.Author]uint64 // session.State.Losses after the last refusal that harmed each
}

func newBacklog(cfg *Config, sess *session.Session, inodes *inodeTable) *backlog {
	bl := &backlog{cfg: cfg, sess: sess, inodes: inodes, turn: make(chan struct{}, 1), urgent: make(chan struct{}, 1),
		numbering: make(chan struct{}, 1), log: cfg.Memory.Log(uint64(cfg.Group))}
	bl.bytes.total = &cfg.totals.dirty
	volume, _ := cfg.Group.Volume()
	bl.ledger = cfg.authors.NewLedger(volume)
	bl.namesDue = time.AfterFunc(math.MaxInt64, bl.hurry)
	bl.namesDue.Stop()
	bl.events = newRecorder(bl.hurry)
	bl.limit.Store(cfg.minBacklog())
	return bl
}

// batch is a journal.Batch with the inodes that it affects.
type batch struct {
	journal.Batch
	inodes map[ids.Inode]*inode

	awaited bool         // by a program's sync
	began   progressMark // when the storing of its content did
}

// eachNamed calls f under the inode's lock, once for each of the name changes that affect it.
func (b *batch) eachNamed(f func(*meta.Op, *inode)) {
	for i := range b.Names {
		for ino := range journal.Inodes(&b.Names[i]) {
			in := b.inodes[ino]
			in.mu.Lock()
			f(&b.Names[i], in)
			in.mu.Unlock()
		}
	}
}

// logEntry is a file change that is being written to the log.
type logEntry struct {
	journal.Change
	buf  []byte // the entry; nil if none is allocated
	at   uint64 // its position
	mark func() // makes it valid

	partial bool // more changes of the same request follow, so the next process must repeat the request
}

// clean reports whether nothing is pending and no flush is running.
func (bl *backlog) clean() bool {
	bl.mu.Lock() // keeps a flush from taking or returning a batch between the two checks
	defer bl.mu.Unlock()
	return bl.journal.Empty() && len(bl.turn) == 0
}

// progressMark is an instant, and backlog.stored at that instant.
type progressMark struct {
	at     time.Time
	stored int64
}

func (bl *backlog) mark() progressMark { return progressMark{time.Now(), bl.stored.Load()} }

// paceAfter is pace for a committed batch. It counts the blocks of its neighbours, which have shared the link with it,
// except one that may have been nearly stored when it began.
func (bl *backlog) paceAfter(b *batch) {
	now := bl.mark()
	bl.pace(max(b.Bytes(), int(now.stored-b.began.stored)-ids.MaxBlock), now.at.Sub(b.began.at))
}

// pace adjusts the limit to the speed of a flush, unless that was too small to tell.
func (bl *backlog) pace(bytes int, took time.Duration) {
	if 2*int64(bytes) >= bl.limit.Load() {
		bl.limit.Store(int64(min(max(float64(bytes)*flushWithin.Seconds()/took.Seconds(), float64(bl.cfg.minBacklog())), maxDirty)))
	}
}

// addName appends a name change that affects ins and creates child, if that is not nil. It returns false if
// the backlog has filled up meanwhile or no inode number is left. The caller holds bl.cut shared, and the
// inodes' locks.
func (bl *backlog) addName(req vfs.Request, author *authors.Author, op *meta.Op, ins []*inode, child *inode) bool {
	var b []byte
	if bl.cfg.Memory != nil {
		b = wire.MustMarshal(op)
	}
	bl.mu.Lock()
	defer bl.mu.Unlock()
	if bl.cost.Load() > maxRecord {
		return false
	}
	if child != nil {
		if len(bl.numbers) == 0 {
			return false
		}
		r := &bl.numbers[0]
		op.Ino = r.next
		if r.next++; r.next == r.end {
			bl.numbers = bl.numbers[1:]
		}
		child.ino = op.Ino
		bl.inodes.add(child)
	}
	bl.attributeName(author, op)
	if b != nil {
		if e, at, mark := bl.log.Add(journal.NameHead + len(b)); e != nil {
			journal.EncodeName(e, op.Ino, b)
			req.Record(vfs.Progress{Step: session.StepLocal, Detail: at, Inode: op.Ino})
			mark()
		}
	}
	first := bl.journal.AddName(op)
	if op.Kind == meta.OpRename && slices.ContainsFunc(ins, func(in *inode) bool { return in.ino == op.Ino && in.isDir() }) {
		bl.journal.NoteDirectoryRename()
	}
	bl.cost.Add(int64(journal.Cost(op)))
	for _, in := range ins {
		in.changes.AddName(op)
	}
	switch {
	case bl.cost.Load() > maxRecord/2:
		bl.hurry()
	case first:
		bl.namesDue.Reset(flushNamesAfter)
	}
	return true
}

// movesDirectory reports whether the renaming of a directory may be uncommitted.
func (bl *backlog) movesDirectory() bool {
	bl.mu.Lock()
	defer bl.mu.Unlock()
	return bl.journal.RenamesDirectory() || bl.sess.Replaying()
}

// hurry asks for a flush soon.
func (bl *backlog) hurry() {
	select {
	case bl.urgent <- struct{}{}:
	default:
	}
}

// tooLarge reports whether the pending content exceeds the volume's or the node's limit.
func (bl *backlog) tooLarge() bool {
	own := bl.bytes.Load()
	return own > bl.limit.Load() || own > minDirty && bl.bytes.total.Load() > maxNodeDirty
}

// full reports whether writers must wait for a flush.
func (bl *backlog) full() bool {
	return bl.tooLarge() || bl.cost.Load() > maxRecord || bl.log.Size() > maxLog
}

// changeFile calls f to change a file's pending changes, and logs what it did. The caller holds bl.cut
// shared, and in.mu.
func (bl *backlog) changeFile(req vfs.Request, author *authors.Author, in *inode, f func(*journal.Pending, *logEntry) error) error {
	p := in.changes.Pending
	if p == nil {
		p = journal.NewPending()
	}
	bytes, cost := p.Bytes(), p.Cost()
	e := logEntry{Change: journal.Change{Cut: journal.Uncut}}
	err := f(p, &e)
	bl.attributeChange(author, in.ino, e.Cut != journal.Uncut)
	if err == nil && !p.Empty() && !in.changedBefore(req) {
		bl.logChange(req, in, p, &e)
	}
	bl.bytes.Add(int64(p.Bytes() - bytes))
	bl.uncut.Add(int64(p.Bytes() - bytes))
	bl.cost.Add(int64(p.Cost() - cost))
	if !p.Empty() && in.changes.Pending == nil {
		in.changes.Pending = p
		bl.addFile(in.ino)
	}
	return err
}

func (bl *backlog) addFile(ino ids.Inode) {
	bl.mu.Lock()
	defer bl.mu.Unlock()
	bl.journal.AddFile(ino)
}

// reserveEntry allocates e in the log and copies data into it. It returns the copy, which stays valid until the
// change is committed, or data and false if the log is full.
func (bl *backlog) reserveEntry(e *logEntry, off uint64, data []byte) (_ []byte, stays bool) {
	e.Off, e.Data = off, data
	if e.buf, e.at, e.mark = bl.log.Add(journal.ChangeHead + len(data)); e.buf != nil {
		e.Data = e.buf[journal.ChangeHead:][:len(data)]
		copy(e.Data, data)
	}
	return e.Data, e.buf != nil
}

// logChange completes e, so that the change outlives the process.
func (bl *backlog) logChange(req vfs.Request, in *inode, p *journal.Pending, e *logEntry) {
	if e.buf == nil && len(e.Data) == 0 {
		e.buf, e.at, e.mark = bl.log.Add(journal.ChangeHead)
	}
	if e.buf == nil { // the log is full
		return
	}
	e.Ino, e.Grown, e.Set, e.Attr = in.ino, p.Grown, p.Set, in.attr
	e.Encode(e.buf)
	if !e.partial {
		req.Record(vfs.Progress{Step: session.StepLocal, Detail: e.at})
	}
	e.mark()
}

// takeBatch moves all pending changes into a batch, at one instant.
func (bl *backlog) takeBatch() (b batch) {
	bl.cut.Lock()
	defer bl.cut.Unlock()
	b.End, b.began = bl.log.Cut(), bl.mark()
	bl.uncut.Store(0)
	bl.room.Notify()
	bl.ledger.Cut()
	bl.mu.Lock()
	names, files := bl.journal.Cut()
	if len(names) > 0 {
		select {
		case <-bl.urgent: // this flush serves the request
		default:
		}
	}
	bl.cost.Add(-int64(journal.TotalCost(names)))
	bl.mu.Unlock()
	b.Names, b.inodes = names, bl.inodes.resolve(names, files)
	for _, ino := range files {
		in := b.inodes[ino]
		in.mu.Lock()
		if f := in.changes.Cut(ino, &in.attr); f != nil {
			bl.cost.Add(-int64(f.Cost()))
			b.Files = append(b.Files, f)
		}
		in.mu.Unlock()
	}
	b.eachNamed(func(_ *meta.Op, in *inode) { in.changes.CutName() })
	return b
}

// commit records that a batch is committed in session s, and applies its files to the cached extents. after
// holds the resulting attributes. commitNames follows if the batch has name changes.
func (bl *backlog) commit(s session.State, b *batch, after map[ids.Inode]*meta.Attr) {
	bl.cut.RLock()
	defer bl.cut.RUnlock()
	free := func() {}
	if bl.sess.Epoch() == s.Epoch { // otherwise the recovery may be reading the entries
		// This comes before any lease can be released, after which the entries must not be redone.
		free = bl.log.Drop(b.End)
		bl.ledger.Commit()
	}
	for _, f := range b.Files {
		in := b.inodes[f.Ino]
		in.mu.Lock()
		if in.changes.Commit(f) {
			if a := after[in.ino]; a != nil {
				in.attr.Alloc, in.attr.Version = a.Alloc, a.Version+in.changes.Since()
			}
			bl.bytes.Add(-int64(f.Bytes()))
			in.content.apply(f.Ops)
			in.changed()
		}
		in.mu.Unlock()
	}
	free()
}

// commitNames forgets the name changes of the committed batch. The caller holds bl.cut shared.
func (bl *backlog) commitNames() {
	bl.mu.Lock()
	defer bl.mu.Unlock()
	bl.journal.Commit()
}

// requeue puts a batch that could not be committed back before the later changes.
func (bl *backlog) requeue(b *batch) {
	bl.cut.Lock()
	defer bl.cut.Unlock()
	bl.mu.Lock()
	bl.cost.Add(int64(bl.journal.Requeue()))
	bl.mu.Unlock()
	for _, f := range b.Files {
		in := b.inodes[f.Ino]
		in.mu.Lock()
		if bytes, cost, ok := in.changes.Requeue(f); ok {
			bl.bytes.Add(int64(bytes))
			bl.cost.Add(int64(cost))
			bl.addFile(in.ino)
			in.changed()
		}
		in.mu.Unlock()
	}
}

// withdrawNames empties the journal of a lost session and returns its name changes. If any change may be
// lost, it marks losses before clean can return true. The caller holds bl.cut, and withdraws each file next.
func (bl *backlog) withdrawNames(losses *lossTime) batch {
	bl.mu.Lock()
	names, cost, files := bl.journal.Withdraw()
	bl.cost.Add(-int64(cost))
	bl.numbers = nil
	if files || len(bl.turn) > 0 || len(names) > 0 {
		losses.mark()
	}
	bl.mu.Unlock()
	return batch{Batch: journal.Batch{Names: names}, inodes: bl.inodes.resolve(names, nil)}
}

// withdrawFile removes and returns an inode's changes. The caller holds bl.cut and in.mu.
func (bl *backlog) withdrawFile(in *inode) (flushing, pending *journal.Pending) {
	flushing, pending = in.changes.Withdraw()
	for _, p := range []*journal.Pending{flushing, pending} {
		if !p.Empty() {
			bl.bytes.Add(-int64(p.Bytes()))
		}
	}
	bl.cost.Add(-int64(pending.Cost()))
	return flushing, pending
}
