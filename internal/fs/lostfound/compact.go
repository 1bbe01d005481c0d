package lostfound

import (
	"errors"
	"path/filepath"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// compactPrefix begins the name of a journal's successor until that is complete.
	compactPrefix = "new-"
	// unknownTx and a file name stand for the transaction of a journal whose header is unreadable.
	unknownTx = "?"
	// compactMargin is the space that a journal needs besides that of its successor, in bytes: for the writes until the
	// compaction, and for what both claim ahead.
	compactMargin = 4 * claimStep
	// compactRetry: a failed compaction is repeated when the journal has grown by this part.
	compactRetry = 8
)

// Crowded reports whether the journal has taken half of the space or the records that it can get, and should be compacted.
func (j *Journal) Crowded() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return (j.tight || j.records > maxRecords/2) && j.end >= max(j.compactAt, claimStep) && j.err == nil && j.file != nil && !j.head.Spare
}

// Compact replaces the journal by one without its Write and Stored records. In their place, content adds Stored and Write
// records for all new content that the files have now, and has the cluster keep the blocks for as long as Store.Needs
// the transaction tx. If it fails, the journal continues as it was. The caller excludes Append.
func (j *Journal) Compact(tx string, content func(add func(Record)) error) {
	j.Sync() // content may wait through an outage
	j.syncing.Lock()
	defer j.syncing.Unlock()
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.err != nil || j.file == nil {
		return
	}
	if err := j.compact(tx, content); err != nil {
		j.compactAt = j.end + j.end/compactRetry
		j.store.log.Warn("cannot compact a transaction's journal", "id", tx, "err", err)
	}
}

func (j *Journal) compact(tx string, content func(add func(Record)) error) error {
	s := j.store
	dir, name := filepath.Split(j.path)
	next := &Journal{store: s, path: dir + compactPrefix + name, end: headSize, head: j.head}
	next.head.Tx = tx
	err := j.summarize(func(r Record) { next.append(r) }, content)
	if errs.Has(err, errs.NoSpace) { // the cluster keeps too much; the next attempt may fit
		old := s.selectDiscarded(func(h *journalHead) bool {
			return h.Tx != "" && h.Payer == j.head.Payer && h.expiredAfter(protectedFor)
		})
		err = errors.Join(err, s.evict(old[:min(1, len(old))]))
	}
	if err = errors.Join(err, next.err); err == nil && next.file != nil {
		if err = next.file.Sync(); err == nil {
			err = s.fs.Rename(next.path, j.path)
		}
	}
	if err != nil || next.file == nil {
		next.head.Tx = "" // j may still need the blocks
		next.Drop()
		return err
	}
	s.needed.Store(tx, nil)
	_ = j.file.Close() // it has no name any more
	j.release(j.claimed)
	j.head, j.file, j.end, j.claimed, j.records, j.tight = next.head, next.file, next.end, next.claimed, next.records, next.tight
	j.compactAt = 2 * j.end // bounds the work for each appended byte
	j.fail(s.syncDiscarded())
	return nil
}

// summarize adds the fewest records that lead to the journal's present state.
func (j *Journal) summarize(add func(Record), content func(add func(Record)) error) error {
	t, holes := newTree(false), map[ids.Inode][]Record{}
	end, err := readRecords(j.file, j.end, func(r *Record, data int64) {
		if n := t.nodes[r.Ino]; r.Kind == Punch && n != nil && r.Off < n.Cut { // it hides content of the base
			holes[r.Ino] = append(holes[r.Ino], *r)
		}
		t.apply(r, data)
	})
	if err != nil {
		return err
	} else if end != j.end {
		return damaged("the file is damaged at byte %d", end)
	}
	for b, ino := range t.names {
		add(Record{Kind: Bind, Ino: ino, Dir: b.dir, Name: []byte(b.name)})
	}
	for ino, n := range t.nodes { // also those without a name, which may get one
		if base := n.Attr; n.Content && n.Cut == 0 {
			add(Record{Kind: Create, Ino: ino, Attr: &n.Attr, Value: n.Target})
		} else {
			base.Size = n.Cut
			add(Record{Kind: Base, Ino: ino, Attr: &base})
			add(Record{Kind: SetAttr, Ino: ino, Attr: &n.Attr})
		}
		for _, r := range holes[ino] {
			add(r)
		}
		for name, value := range n.Xattrs {
			add(Record{Kind: SetXattr, Ino: ino, Name: []byte(name), Value: value})
		}
	}
	addContent := func(r Record) { // a Write must leave the file's time, and whether it is closed, as they are
		n := t.nodes[r.Ino]
		if n == nil || r.Kind != Write {
			add(r)
			return
		}
		r.Time = n.Attr.Mtime
		if add(r); !n.Unfinished {
			add(Record{Kind: Close, Ino: r.Ino})
		}
	}
	for ino, n := range t.nodes {
		if n.Unfinished || n.Content && n.Cut > 0 { // only a Write says so
			addContent(Record{Kind: Write, Ino: ino})
		}
	}
	return content(addContent)
}

// Needs reports whether a journal, open or kept, may refer to the blocks of a transaction.
func (s *Store) Needs(tx string) bool {
	for key := range s.needed.Range {
		if key == tx || strings.HasPrefix(key.(string), unknownTx) {
			return true
		}
	}
	return false
}
