package lostfound

import (
	"cmp"
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

const (
	discardedDir = "discarded"
	openPrefix   = "open-"

	// discardedFor is how long discarded data is kept, if it expires.
	discardedFor = 7 * 24 * time.Hour
	// protectedFor is how long it stays even if its owner's later data needs the space.
	protectedFor = 24 * time.Hour
	// maxDiscarded bounds the sets of discarded data, whose list is one answer, and maxDiscardedByUser those of one user.
	maxDiscarded       = 20_000
	maxDiscardedByUser = 10_000
	// Discarded data takes at most 1/diskPart of the disk, and one user's at most 1/userDiskPart.
	diskPart     = 4
	userDiskPart = 5
)

// usage measures discarded data, including open journals.
type usage struct{ sets, bytes int64 }

func (u usage) plus(v usage, sign int64) usage {
	return usage{u.sets + sign*v.sets, u.bytes + sign*v.bytes}
}

// account is charged for discarded data. Other users can cause replaced versions of a user's files, so those have
// their own account, with half the limits.
type account struct {
	UID      uint32 `cbor:"1,keyasint"`
	Versions bool   `cbor:"2,keyasint,omitempty"`
}

var errFull = errs.E(errs.NoSpace, "", "", "this node has no more space for discarded data").WithRemedy("unum lost list, unum lost drop")

// charge changes an account's usage. The caller holds s.mu.
func (s *Store) charge(a account, u usage, sign int64) {
	s.used, s.usedBy[a] = s.used.plus(u, sign), s.usedBy[a].plus(u, sign)
}

// reserve charges a journal's account for more space, and returns the sets that must go for it.
func (s *Store) reserve(by *journalHead, more usage) (victims []*journalHead, _ error) {
	total, free := int64(diskPart*maxBytes), int64(diskPart*maxBytes) // if the file system does not tell
	if u, err := s.fs.GetDiskUsage(filepath.Dir(s.dir)); err == nil {
		total, free = int64(u.TotalBytes), int64(u.AvailBytes)-keepFree
	}
	var freed usage
	take := func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		growth := more.plus(freed, -1)
		all, own := s.used.plus(growth, 1), s.usedBy[by.Payer].plus(growth, 1)
		if by.Payer.Versions {
			own = own.plus(own, 1)
		}
		fits := all.sets <= maxDiscarded && own.sets <= maxDiscardedByUser &&
			all.bytes <= total/diskPart && own.bytes <= min(total/userDiskPart, (free+freed.bytes)/2) // the rest is for data that is wanted
		if fits {
			s.charge(by.Payer, more, 1)
		}
		return fits
	}
	if take() {
		return nil, nil
	}
	spare := func(h *journalHead) bool { return h.Payer == by.Payer && h.Spare }
	old := func(h *journalHead) bool {
		return h.Payer == by.Payer && !h.Spare && !by.Spare && h.expiredAfter(protectedFor)
	}
	for _, h := range slices.Concat(s.selectDiscarded(spare), s.selectDiscarded(old)) {
		if victims, freed = append(victims, h), freed.plus(usage{1, h.Length}, 1); take() {
			return victims, nil
		}
	}
	return nil, errFull
}

func (s *Store) evict(victims []*journalHead) error {
	for _, h := range victims {
		s.log.Info("removing discarded data early to free space", "lost", h.Rest.ID, "uid", h.Rest.Owner, "bytes", h.Length)
		if err := s.Drop(h.Rest.ID); err != nil && !errs.Has(err, errs.NotFound) {
			return err
		}
	}
	return nil
}

// expires reports whether the store may remove the set by itself.
func (h *journalHead) expires() bool { return h.Spare || h.Expendable || h.Payer.Versions }

// expiredAfter reports whether the set expires, and has that age.
func (h *journalHead) expiredAfter(age time.Duration) bool {
	return h.expires() && time.Since(time.Unix(0, h.Rest.Time)) >= age
}

// selectDiscarded returns the matching sets, the oldest first.
func (s *Store) selectDiscarded(match func(*journalHead) bool) (list []*journalHead) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range s.discarded {
		if match(h) {
			list = append(list, h)
		}
	}
	slices.SortFunc(list, func(a, b *journalHead) int { return cmp.Compare(a.Rest.ID, b.Rest.ID) })
	return list
}

func (s *Store) expire() {
	for _, h := range s.selectDiscarded(func(h *journalHead) bool { return h.expiredAfter(discardedFor) }) {
		if err := s.Drop(h.Rest.ID); err != nil && !errs.Has(err, errs.NotFound) {
			s.log.Warn("cannot remove expired data", "lost", h.Rest.ID, "err", err)
			return
		}
	}
}

func (s *Store) discardedFile(id uint64) string {
	return filepath.Join(s.dir, discardedDir, strconv.FormatUint(id, 10))
}

func (s *Store) syncDiscarded() error {
	return errors.Join(disk.SyncDir(s.fs, filepath.Join(s.dir, discardedDir)), disk.SyncDir(s.fs, s.dir), disk.SyncDir(s.fs, filepath.Dir(s.dir)))
}

func (s *Store) addDiscarded(id uint64, h journalHead) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if h.Rest.ID, h.Rest.Part, h.Rest.Expires = id, h.Part, Never; h.expires() {
		h.Rest.Expires = h.Rest.Time + int64(discardedFor)
	}
	s.discarded[id] = &h
	s.charge(h.Payer, usage{1, h.Length}, 1)
}

// keepJournal gives an open journal a number, or removes it if it leaves no file.
func (s *Store) keepJournal(path string, f disk.File, h journalHead) (uint64, error) {
	size, err := disk.Size(f)
	if err != nil {
		return 0, err
	}
	t, end, err := replay(f, size, false)
	if err != nil {
		return 0, err
	}
	h.Length, h.Rest.Time = end, time.Now().UnixNano()
	if h.Rest.Files, h.Rest.Bytes = t.count(); h.Rest.Files == 0 {
		s.needed.Delete(h.Tx)
		return 0, s.fs.Remove(path)
	}
	s.mu.Lock()
	id := s.next
	s.next++
	s.mu.Unlock()
	if err := errors.Join(h.write(f), f.Sync()); err != nil {
		return 0, err
	}
	if err := s.fs.Rename(path, s.discardedFile(id)); err != nil {
		return 0, err
	}
	s.addDiscarded(id, h)
	return id, s.syncDiscarded()
}

// openDiscarded finds the discarded data, and keeps the journals that the previous daemon left open.
func (s *Store) openDiscarded() error {
	dir := filepath.Join(s.dir, discardedDir)
	names, err := s.fs.List(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return errs.Wrap(err, "look for discarded data", dir)
	}
	slices.Sort(names) // numbers come first, so that none is used twice
	for _, name := range names {
		if strings.HasPrefix(name, compactPrefix) {
			_ = s.fs.Remove(filepath.Join(dir, name)) // the next start tries again
		}
		id, err := strconv.ParseUint(name, 10, 64)
		if err != nil && !strings.HasPrefix(name, openPrefix) {
			continue
		}
		s.next = max(s.next, id+1)
		if err := s.openJournal(filepath.Join(dir, name), id); err != nil {
			s.log.Error("discarded data cannot be read", "file", filepath.Join(dir, name), "err", err)
		}
	}
	return nil
}

// openJournal takes the number 0 for an open journal.
func (s *Store) openJournal(path string, id uint64) error {
	var h journalHead
	f, err := disk.OpenReadWrite(s.fs, path)
	if err == nil {
		defer f.Close()
		h, err = readHead(f)
	}
	if err != nil {
		h.Tx = unknownTx + filepath.Base(path)
	}
	if h.Tx != "" {
		s.needed.Store(h.Tx, nil)
	}
	if errs.Has(err, errs.Corrupt) { // the records may be intact; only root gets them
		h.Rest.Why, h.Rest.Time = "damaged: "+err.Error(), time.Now().UnixNano()
		h.Length, err = disk.Size(f)
	}
	if err == nil && id == 0 {
		_, err = s.keepJournal(path, f, h)
	} else if err == nil {
		s.addDiscarded(id, h)
	}
	return err
}

func (s *Store) readDiscarded(h *journalHead, v Visitor) error {
	f, err := s.fs.Open(s.discardedFile(h.Rest.ID))
	if err != nil {
		return err
	}
	defer f.Close()
	t, end, err := replay(f, h.Length, true)
	if err == nil {
		err = t.visit(f, v)
	}
	if err == nil && end != h.Length {
		return damaged("the file is truncated or damaged at byte %d", end)
	}
	return err
}
