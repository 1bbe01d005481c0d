package lostfound

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// maxRests is from how many rests on Put refuses more. Keep cannot refuse, and only the disk limits it.
	maxRests = 1000
	// maxBytes is the same for their content.
	maxBytes = 1 << 30
	// maxOwnerRests and maxOwnerBytes are the same for one owner and Rest.Refused, or those would evade the quotas.
	maxOwnerRests, maxOwnerBytes = maxRests / 10, maxBytes / 4
	// maxHeld is how much content may stay in memory while the disk refuses it.
	maxHeld = 256 << 20
	// keepFree is what a rest leaves free on the disk, for the groups' logs.
	keepFree = 64 << 20
	// tryAgain is the pause before a held rest is written again.
	tryAgain = 5 * time.Second
)

// Store keeps the rests of a node.
type Store struct {
	fs  disk.FS
	dir string
	log *slog.Logger

	// Announce, if it is set before the first Keep, is told of each rest that Keep has added, and with ID 0 of
	// each that it has had no room for. It must not block.
	Announce func(Rest)

	writing sync.Mutex // one writes or removes at a time
	needed  sync.Map   // its keys are the journalHead.Tx of all journals

	mu      sync.Mutex // guards what follows
	rests   map[uint64]*kept
	next    uint64
	dropped int64    // bytes of content for which there was no room, since the start
	plain   []string // see PlainFiles

	discarded map[uint64]*journalHead // they share only the numbers with rests
	used      usage
	usedBy    map[account]usage
}

// kept is a rest with its files while it is held.
type kept struct {
	Rest
	files []File

	blocks []ids.BlockName // that its files name; nil: nobody has asked yet
}

const suffixPart = ".part"

// Open returns the store in dir, which it makes when there is something to keep.
func Open(fs disk.FS, dir string, log *slog.Logger) (*Store, error) {
	s := &Store{fs: fs, dir: dir, log: log, rests: map[uint64]*kept{}, next: 1, discarded: map[uint64]*journalHead{}, usedBy: map[account]usage{}}
	is, err := disk.Exists(fs, dir)
	if err != nil || !is {
		return s, errs.Wrap(err, "look for lost changes", dir)
	}
	names, err := fs.List(dir)
	if err != nil {
		return nil, errs.Wrap(err, "look for lost changes", dir)
	}
	for _, name := range names {
		num, part := strings.CutSuffix(name, suffixPart)
		id, err := strconv.ParseUint(num, 10, 64)
		if err != nil {
			continue // not ours
		}
		s.next = max(s.next, id+1)
		r, err := s.head(name)
		if err != nil && part {
			log.Warn("removing a barely started file of lost changes", "file", name, "err", err)
			if err := fs.Remove(filepath.Join(dir, name)); err != nil {
				return nil, errs.Wrap(err, "remove", name)
			}
			continue
		}
		if err != nil {
			log.Error("lost changes cannot be read", "file", filepath.Join(dir, name), "err", err)
			r.Why = "damaged: " + err.Error()
		}
		r.ID, r.Part = id, part
		s.rests[id] = &kept{Rest: r}
	}
	_, err = s.PlainFiles()
	return s, errors.Join(err, s.openDiscarded())
}

func (s *Store) head(name string) (r Rest, err error) {
	f, err := s.fs.Open(filepath.Join(s.dir, name))
	if err != nil {
		return r, err
	}
	defer f.Close()
	return newDecoder(f).head()
}

// Keep takes the files that a loss left, which belong to the store from now on,
// and returns when they are on disk, if that has room. r says what is common to
// all; there is a rest for each owner.
func (s *Store) Keep(r Rest, files []File) {
	owners := map[uint32][]File{}
	for _, f := range files {
		owners[f.Attr.Uid] = append(owners[f.Attr.Uid], f)
	}
	var added []*kept
	s.mu.Lock()
	for owner, fs := range owners {
		k := &kept{Rest: r, files: fs}
		k.ID, k.Owner, k.Files, k.Bytes, k.Held = s.next, owner, len(fs), size(fs), true
		s.next++
		if added = append(added, k); r.Refused && s.hasEnough(owner) {
			s.discard(k)
		} else {
			s.rests[k.ID] = k
		}
	}
	s.mu.Unlock()
	s.write()
	if s.shedHeld(added) {
		s.write()
	}
	for _, k := range added {
		r, err := s.Get(k.ID)
		if err == nil {
			s.log.Error("unflushed changes set aside", "lost", r.ID, "uid", r.Owner, "files", r.Files, "bytes", r.Bytes)
		} else {
			r = Rest{Owner: k.Owner, Files: k.Files, Why: k.Why, Redone: k.Redone}
		}
		if s.Announce != nil {
			s.Announce(r)
		}
	}
}

// hasEnough reports whether an owner has reached the limits for Rest.Refused. The caller holds s.mu, as for discard.
func (s *Store) hasEnough(owner uint32) bool {
	var rests, bytes int64
	for _, k := range s.rests {
		if k.Owner == owner && !k.Redone {
			rests, bytes = rests+1, bytes+k.Bytes
		}
	}
	return rests >= maxOwnerRests || bytes >= maxOwnerBytes
}

// discard gives up a rest for which there is no room.
func (s *Store) discard(k *kept) {
	s.dropped += k.Bytes
	k.Held = false
	delete(s.rests, k.ID)
	for i := range k.files {
		f := &k.files[i]
		s.log.Error("lost changes dropped: the disk has no room for them", "path", f.Path, "inode", uint64(f.Attr.Ino), "bytes", f.bytes())
	}
}

// shedHeld keeps the held rests within maxHeld at the cost of the added ones, and reports whether any has shrunk. Their committed
// content goes first, because the volume has it as long as nobody changes it.
func (s *Store) shedHeld(added []*kept) (shrunk bool) {
	s.writing.Lock()
	defer s.writing.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	var held int64
	for _, k := range s.rests {
		if k.Held && !slices.Contains(added, k) {
			held += k.Bytes
		}
	}
	for _, k := range added {
		if !k.Held {
			continue
		}
		if held+k.Bytes > maxHeld {
			k.files = slices.Clone(k.files) // a reader may be visiting them
			for i := range k.files {
				k.files[i].Known, k.files[i].Committed = false, nil
			}
			k.Bytes, k.blocks, shrunk = size(k.files), nil, true
		}
		if held+k.Bytes <= maxHeld {
			held += k.Bytes
			continue
		}
		s.discard(k)
	}
	return shrunk
}

// Put is Keep for files that are still there: it keeps all of them on disk, or none. It returns the rests' numbers.
func (s *Store) Put(r Rest, files []File) (numbers []uint64, err error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	owners := map[uint32][]File{}
	for _, f := range files {
		owners[f.Attr.Uid] = append(owners[f.Attr.Uid], f)
	}
	if has := s.Summary(); has.Rests+len(owners) > maxRests || has.Bytes+size(files) > maxBytes {
		return nil, errs.E(errs.NoSpace, "set aside", s.dir, "too many lost changes are already stored").WithRemedy("unum lost list, unum lost drop")
	}
	var saved []*kept
	for _, owner := range slices.Sorted(maps.Keys(owners)) {
		k := &kept{Rest: r, files: owners[owner]}
		k.Owner, k.Files, k.Bytes = owner, len(k.files), size(k.files)
		s.mu.Lock()
		k.ID = s.next
		s.next++
		s.mu.Unlock()
		if err := s.save(k); err != nil {
			for _, k := range saved {
				err = errors.Join(err, s.fs.Remove(s.file(k.Rest)))
			}
			return nil, errs.Wrap(err, "set aside", s.dir)
		}
		k.files, saved = nil, append(saved, k)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range saved {
		s.rests[k.ID], numbers = k, append(numbers, k.ID)
	}
	return numbers, nil
}

// write writes what is held. What cannot be written stays held.
func (s *Store) write() {
	s.writing.Lock()
	defer s.writing.Unlock()
	s.mu.Lock()
	var todo []*kept
	for _, k := range s.rests {
		if k.Held {
			todo = append(todo, k)
		}
	}
	s.mu.Unlock()
	slices.SortFunc(todo, func(a, b *kept) int { return int(a.ID) - int(b.ID) })
	for _, k := range todo {
		if err := s.save(k); err != nil {
			s.log.Warn("lost changes are in memory only", "lost", k.ID, "bytes", k.Bytes, "err", err)
			continue
		}
		s.mu.Lock()
		k.Held, k.files = false, nil
		s.mu.Unlock()
	}
}

// file returns where a rest is that is on disk.
func (s *Store) file(r Rest) string {
	if r.Discarded() {
		return s.discardedFile(r.ID)
	}
	name := filepath.Join(s.dir, strconv.FormatUint(r.ID, 10))
	if r.Part {
		name += suffixPart
	}
	return name
}

// save writes a held rest, whose files nobody changes.
func (s *Store) save(k *kept) (err error) {
	if err := s.fs.MkdirAll(s.dir, 0o700); err != nil {
		return err
	}
	if u, err := s.fs.GetDiskUsage(s.dir); err == nil && u.AvailBytes < keepFree+uint64(k.Bytes) {
		return errs.E(errs.NoSpace, "write", s.dir, "%d MiB are free, and %d MiB are reserved for the Raft logs", u.AvailBytes>>20, keepFree>>20)
	}
	whole := s.file(Rest{ID: k.ID})
	part := whole + suffixPart
	f, err := disk.Create(s.fs, part)
	if err != nil {
		return err
	}
	err = errors.Join(disk.SyncDir(s.fs, s.dir), disk.SyncDir(s.fs, filepath.Dir(s.dir))) // so that a part is found
	if err == nil {
		err = encode(f, k.Rest, k.files)
	}
	if err == nil {
		err = f.Sync()
	}
	err = errors.Join(err, f.Close())
	if err == nil {
		err = s.fs.Rename(part, whole)
	}
	if err != nil {
		return errors.Join(err, s.fs.Remove(part))
	}
	return disk.SyncDir(s.fs, s.dir)
}

// Run writes what is held when the disk takes it, and removes expired data, until ctx ends.
func (s *Store) Run(ctx context.Context) error {
	t := time.NewTicker(tryAgain)
	defer t.Stop()
	for {
		select {
		case <-t.C:
		case <-ctx.Done():
			if n := s.Summary(); n.Held > 0 {
				s.log.Error("lost changes held only in memory were discarded", "rests", n.Held)
			}
			return nil
		}
		s.expire()
		if s.Summary().Held > 0 {
			s.write()
		}
		if s.Summary().Plain > 0 {
			_, _ = s.PlainFiles() // after a failure the earlier list stays
		}
	}
}

// Summary is what health says of the rests.
type Summary struct {
	Rests, Held int
	// Alarming counts the rests that somebody has to look at: those that are not Redone, or all once half of the room is used.
	Alarming int
	Bytes    int64
	Dropped  int64 // for which there was no room, since the daemon's start

	Plain      int    // see Link
	FirstPlain string // its path
}

// Summary counts the rests, apart from discarded data.
func (s *Store) Summary() (n Summary) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n.Dropped = s.dropped
	if n.Plain = len(s.plain); n.Plain > 0 {
		n.FirstPlain = s.plain[0]
	}
	for _, k := range s.rests {
		n.Rests++
		n.Bytes += k.Bytes
		if k.Held {
			n.Held++
		}
		if !k.Redone {
			n.Alarming++
		}
	}
	if n.Rests > maxRests/2 || n.Bytes > maxBytes/2 {
		n.Alarming = n.Rests
	}
	return n
}

// List returns all rests, the oldest first.
func (s *Store) List() []Rest {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make([]Rest, 0, len(s.rests))
	for _, k := range s.rests {
		out = append(out, k.Rest)
	}
	for _, h := range s.discarded {
		out = append(out, h.Rest)
	}
	slices.SortFunc(out, func(a, b Rest) int { return int(a.ID) - int(b.ID) })
	return out
}

// Get returns one rest; class NotFound.
func (s *Store) Get(id uint64) (Rest, error) {
	r, _, err := s.get(id)
	return r, err
}

func (s *Store) get(id uint64) (Rest, []File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if h := s.discarded[id]; h != nil {
		return h.Rest, nil, nil
	}
	k := s.rests[id]
	if k == nil {
		return Rest{}, nil, errs.E(errs.NotFound, "find lost changes", fmt.Sprint(id), "no such ID on this node").WithRemedy("unum lost list")
	}
	return k.Rest, k.files, nil
}

// Read has v visit the files of a rest. Damage is an error after all that is
// whole before it; the early end of one that was cut off is none.
func (s *Store) Read(id uint64, v Visitor) error {
	s.mu.Lock()
	h := s.discarded[id]
	s.mu.Unlock()
	if h != nil {
		return errs.Wrap(s.readDiscarded(h, v), "read lost changes", s.discardedFile(id))
	}
	r, files, err := s.get(id)
	if err != nil {
		return err
	}
	if r.Held {
		return visit(files, v)
	}
	name := s.file(r)
	f, err := s.fs.Open(name)
	if err != nil {
		return errs.Wrap(err, "read lost changes", name)
	}
	defer f.Close()
	d := newDecoder(f)
	if _, err = d.head(); err == nil {
		err = d.files(v)
	}
	if r.Part && d.torn {
		return nil
	}
	return errs.Wrap(err, "read lost changes", name)
}

// Drop removes a rest for good.
func (s *Store) Drop(id uint64) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	r, err := s.Get(id)
	if err != nil {
		return err
	}
	if !r.Held {
		name := s.file(r)
		if err := cmp.Or(s.fs.Remove(name), disk.SyncDir(s.fs, filepath.Dir(name))); err != nil && !errors.Is(err, os.ErrNotExist) {
			return errs.Wrap(err, "drop lost changes", name)
		}
	}
	s.mu.Lock()
	if h := s.discarded[id]; h != nil {
		s.charge(h.Payer, usage{1, h.Length}, -1)
		s.needed.Delete(h.Tx)
	}
	delete(s.discarded, id)
	delete(s.rests, id)
	s.mu.Unlock()
	return nil
}

// Blocks returns the blocks with committed content that the rests name: they are needed for as
// long as these are here. Of damaged rests it returns what can be read.
func (s *Store) Blocks() ([]ids.BlockName, error) {
	var out []ids.BlockName
	for _, r := range s.List() {
		if r.Discarded() { // the cluster keeps its blocks
			continue
		}
		s.mu.Lock()
		k := s.rests[r.ID]
		var known []ids.BlockName
		if k != nil {
			known = k.blocks
		}
		s.mu.Unlock()
		if known == nil {
			known = []ids.BlockName{}
			err := s.Read(r.ID, Visitor{File: func(File) error { return nil }, Piece: func(e meta.Extent, _ bool) error {
				if e.Block != nil {
					known = append(known, *e.Block)
				}
				return nil
			}})
			if err != nil && !errs.Has(err, errs.Corrupt) && !errs.Has(err, errs.NotFound) {
				return nil, err
			}
			s.mu.Lock()
			if k := s.rests[r.ID]; k != nil {
				k.blocks = known
			}
			s.mu.Unlock()
		}
		out = append(out, known...)
	}
	return out, nil
}
