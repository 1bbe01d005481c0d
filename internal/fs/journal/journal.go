package journal

import (
	"iter"
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Journal lists one node's uncommitted changes to a volume: the name changes in order, and the files whose
// Inode has pending changes. The zero value is empty.
type Journal struct {
	names    []meta.Op // since the last cut
	flushing []meta.Op // in the batch that is being committed
	files    map[ids.Inode]struct{}
	refused  map[ids.Inode]bool // since the last cut

	movesDir, flushingDir bool // names or flushing may rename a directory
}

// Batch is the changes between two cuts, which are committed together.
type Batch struct {
	End   uint64 // the position of the cut among the journal's entries
	Names []meta.Op
	Files []*File
}

// AddName appends a name change, and reports whether it is the first since the last cut.
func (j *Journal) AddName(op *meta.Op) (first bool) {
	if len(j.names) == cap(j.names) { // append grows by only a quarter, and operations are large
		j.names = slices.Grow(j.names, len(j.names)+1)
	}
	j.names = append(j.names, *op)
	return len(j.names) == 1
}

// NoteDirectoryRename records that the last name change renames a directory.
func (j *Journal) NoteDirectoryRename() { j.movesDir = true }

// RenamesDirectory reports whether an uncommitted name change may rename a directory.
func (j *Journal) RenamesDirectory() bool { return j.movesDir || j.flushingDir }

// AddFile records that a file has pending changes.
func (j *Journal) AddFile(ino ids.Inode) {
	if j.files == nil {
		j.files = map[ids.Inode]struct{}{}
	}
	j.files[ino] = struct{}{}
}

// Files returns the files that have changed since the last cut.
func (j *Journal) Files() []ids.Inode {
	return slices.AppendSeq(make([]ids.Inode, 0, len(j.files)), maps.Keys(j.files))
}

// Flushing returns the name changes of the batch that is being committed.
func (j *Journal) Flushing() []meta.Op { return j.flushing }

// Empty reports whether no name change is uncommitted and no file has changed since the last cut.
func (j *Journal) Empty() bool { return len(j.files)+len(j.names)+len(j.flushing) == 0 }

// Cut starts a batch. It returns the name changes, which the caller must not modify, and the files whose
// Inode.Cut completes the batch. The previous batch must have been committed or requeued.
func (j *Journal) Cut() (names []meta.Op, files []ids.Inode) {
	files = j.Files()
	clear(j.files)
	j.refused = nil
	j.flushing, j.names = j.names, nil
	j.flushingDir, j.movesDir = j.movesDir, false
	return j.flushing, files
}

// Commit forgets the name changes of the batch.
func (j *Journal) Commit() { j.flushing, j.flushingDir = nil, false }

// Requeue puts the name changes of a failed batch back before the later ones, and returns their cost.
func (j *Journal) Requeue() (cost int) {
	cost = TotalCost(j.flushing)
	j.flushingDir, j.movesDir = false, j.RenamesDirectory()
	j.flushing, j.names = nil, append(j.flushing, j.names...)
	return cost
}

// Withdraw empties the journal. It returns the uncommitted name changes other than locks, the cost of those
// since the last cut, and whether any file has changed since then.
func (j *Journal) Withdraw() (names []meta.Op, cost int, files bool) {
	names = slices.DeleteFunc(slices.Concat(j.flushing, j.names), func(op meta.Op) bool { return op.Kind == meta.OpSetLock })
	cost, files = TotalCost(j.names), len(j.files) > 0
	*j = Journal{}
	return names, cost, files
}

// Refuse is Withdraw for the name changes of some inodes. Each change must affect only such inodes, or none of them.
func (j *Journal) Refuse(inos map[ids.Inode]bool) (names []meta.Op, cost int) {
	refused := func(op meta.Op) bool { return inos[op.Ino] }
	names = slices.DeleteFunc(slices.Concat(j.flushing, j.names), func(op meta.Op) bool { return !refused(op) || op.Kind == meta.OpSetLock })
	cost = TotalCost(j.names)
	j.flushing, j.names = slices.DeleteFunc(slices.Clone(j.flushing), refused), slices.DeleteFunc(j.names, refused)
	if j.refused == nil {
		j.refused = map[ids.Inode]bool{}
	}
	maps.Copy(j.refused, inos)
	return names, cost - TotalCost(j.names)
}

// Refused reports whether the last batch must be committed without its changes to an inode.
func (j *Journal) Refused(ino ids.Inode) bool { return j.refused[ino] }

// TotalCost is the sum of the operations' Cost.
func TotalCost(ops []meta.Op) (n int) {
	for i := range ops {
		n += Cost(&ops[i])
	}
	return n
}

// Inodes yields the inodes that a name change affects, each once.
func Inodes(op *meta.Op) iter.Seq[ids.Inode] {
	return func(yield func(ids.Inode) bool) {
		all := [...]ids.Inode{op.Parent, op.ToParent, op.Ino, op.ToIno}
		for i, ino := range all {
			if ino != 0 && !slices.Contains(all[:i], ino) && !yield(ino) {
				return
			}
		}
	}
}

// Bytes returns the size of the batch's content.
func (b *Batch) Bytes() (n int) {
	for _, f := range b.Files {
		n += f.Bytes()
	}
	return n
}

// FitsInline reports whether all content of the batch may travel in its log record.
func (b *Batch) FitsInline() bool {
	cost := TotalCost(b.Names)
	for _, f := range b.Files {
		cost += f.Cost()
	}
	return b.Bytes() <= MaxSynced && cost <= maxSyncedCost
}

// Lasting returns the files of the batch that outlast it; see Transient.
func (b *Batch) Lasting() []*File {
	transient := Transient(b.Names)
	return slices.DeleteFunc(slices.Clone(b.Files), func(f *File) bool { return transient[f.Ino] })
}

// Inode is one inode's part of the journal. The zero value has no changes.
type Inode struct {
	Pending  *Pending // since the last cut; nil if there are none
	Flushing *Pending // in the batch that is being committed
	Late     *Pending // mapped pages that the kernel wrote back after the session was lost

	names int    // uncommitted name changes that affect the inode
	since uint64 // those since the last cut that advance its version
	named int64  // the time of the latest

	synced  bool   // a program has synced the file
	written uint64 // bytes since it last did
}

// Bytes returns the size of the uncommitted content.
func (n *Inode) Bytes() (bytes int) {
	for _, p := range [...]*Pending{n.Pending, n.Flushing} {
		if p != nil {
			bytes += p.Bytes()
		}
	}
	return bytes
}

// NoteWrite counts written bytes.
func (n *Inode) NoteWrite(bytes int) { n.written += uint64(bytes) }

// NoteSync records that a program syncs the file, and returns the bytes written since one last did.
func (n *Inode) NoteSync() (written uint64) {
	written, n.written, n.synced = n.written, 0, true
	return written
}

// SyncsWithin reports whether the file was synced within the last limit bytes, counting more that are about to be written.
func (n *Inode) SyncsWithin(limit uint64, more int) bool {
	return n.synced && n.written+uint64(more) <= limit
}

// Dirty reports whether changes to content or attributes are uncommitted.
func (n *Inode) Dirty() bool { return !n.Pending.Empty() || n.Flushing != nil }

// Uncommitted reports whether any change to the inode is uncommitted.
func (n *Inode) Uncommitted() bool { return n.Dirty() || n.names > 0 }

// Names returns the number of uncommitted name changes that affect the inode.
func (n *Inode) Names() int { return n.names }

// Named returns the time of the latest local name change that affected the inode.
func (n *Inode) Named() int64 { return n.named }

// Since returns by how much name changes after the last cut have advanced the inode's version.
func (n *Inode) Since() uint64 { return n.since }

// AddName counts a name change that affects the inode.
func (n *Inode) AddName(op *meta.Op) {
	n.names++
	if op.Kind != meta.OpSetLock {
		n.since++
		n.named = op.Time
	}
}

// CutName records that the inode's name changes so far are in a batch.
func (n *Inode) CutName() { n.since = 0 }

// CommitName records that one of the inode's name changes is committed.
func (n *Inode) CommitName() { n.names-- }

// Cut moves the pending changes into a batch and returns the file's share of it, or nil if there are none.
func (n *Inode) Cut(ino ids.Inode, attr *meta.Attr) *File {
	if n.Pending.Empty() {
		return nil
	}
	n.Flushing, n.Pending = n.Pending, nil
	n.Flushing.Mtime = attr.Mtime
	return &File{Ino: ino, Pending: n.Flushing, Attr: *attr, Named: n.named}
}

// Commit forgets a committed share. It returns false if the share has been withdrawn.
func (n *Inode) Commit(f *File) bool {
	if n.Flushing != f.Pending {
		return false
	}
	n.Flushing = nil
	return true
}

// Requeue merges the share of a failed batch with the later changes. It returns the growth of the uncommitted
// bytes and of the pending cost, or false if the share has been withdrawn.
func (n *Inode) Requeue(f *File) (bytes, cost int, ok bool) {
	if n.Flushing != f.Pending {
		return 0, 0, false
	}
	bytes, cost = f.Bytes(), n.Pending.Cost()
	if n.Pending != nil {
		bytes += n.Pending.Bytes()
		f.Merge(n.Pending)
	}
	n.Flushing, n.Pending = nil, f.Pending
	return f.Bytes() - bytes, f.Cost() - cost, true
}

// Withdraw removes and returns the inode's changes, except for Late.
func (n *Inode) Withdraw() (flushing, pending *Pending) {
	flushing, pending = n.Flushing, n.Pending
	*n = Inode{Late: n.Late}
	return flushing, pending
}

// Flatten combines successive changes to a file. It returns the size below which committed content remains,
// whether content or size changed, and the new content, in which later extents override earlier ones.
func Flatten(parts []*Pending) (cut uint64, changed bool, content []meta.Extent) {
	cut = Uncut
	for i, p := range parts {
		cut = min(cut, p.Cut)
		changed = changed || p.Grown || p.Cut != Uncut
		end := Uncut
		for _, later := range parts[i+1:] {
			end = min(end, later.Cut)
		}
		content = append(content, p.Content(end)...)
	}
	return cut, changed, content
}
