package criu

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sort"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/mm"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/pagemap"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/pstree"

	"github.com/unum-os/unum/internal/base/errs"
)

// CRIU writes the pages that fork has left shared once for each process. Here a child's page map instead marks a page
// as inherited if its parent has the same bytes at that address. To CRIU that mark means "look in the previous dump",
// so a restore gets the parent process's page map in that place. It then shares equal pages again by itself.

const (
	// maxGenerations is through how many ancestors a page may be inherited. A restore opens two files for each.
	maxGenerations = 16
	// compareSize is how many bytes of two processes are compared at a time.
	compareSize = 1 << 20
)

var pageSize = uint64(os.Getpagesize())

// pageMap is the index of the memory of one process.
type pageMap struct {
	head    []byte // of its image
	id      uint32 // of the image with its pages
	entries []mapEntry
}

type mapEntry struct {
	Run
	flags uint32
}

func pageMapName(pid int) string     { return fmt.Sprintf("pagemap-%d.img", pid) }
func (m *pageMap) pagesName() string { return fmt.Sprintf("pages-%d.img", m.id) }

// pageMap returns an empty one for a zombie.
func (im *Images) pageMap(pid int) (*pageMap, error) {
	e, head := im.open(pageMapName(pid))
	var h pagemap.PagemapHead
	e.next(&h)
	m := &pageMap{head: head, id: h.GetPagesId()}
	for p := new(pagemap.PagemapEntry); e.next(p); {
		pages := max(p.GetNrPages(), uint64(p.GetCompatNrPages()))
		if pages > ^p.GetVaddr()/pageSize {
			return nil, errs.E(errs.Corrupt, "read image", e.name, "%d pages at %#x", pages, p.GetVaddr())
		}
		m.entries = append(m.entries, mapEntry{Run{p.GetVaddr(), pages * pageSize}, p.GetFlags()})
	}
	return m, e.err
}

// add appends memory behind the last entry.
func (m *pageMap) add(addr, size uint64, flags uint32) {
	if i := len(m.entries) - 1; i >= 0 && m.entries[i].flags == flags && m.entries[i].Addr+m.entries[i].Size == addr {
		m.entries[i].Size += size
	} else {
		m.entries = append(m.entries, mapEntry{Run{addr, size}, flags})
	}
}

// from returns the entries that end after an address.
func (m *pageMap) from(addr uint64) []mapEntry {
	return m.entries[sort.Search(len(m.entries), func(i int) bool { return m.entries[i].Addr+m.entries[i].Size > addr }):]
}

func (m *pageMap) inherits() bool {
	return slices.ContainsFunc(m.entries, func(e mapEntry) bool { return e.flags&pageInherited != 0 })
}

func (m *pageMap) encode() ([]byte, error) {
	image, err := appendEntry(m.head, &pagemap.PagemapHead{PagesId: &m.id})
	for _, e := range m.entries {
		if err == nil {
			image, err = appendEntry(image, &pagemap.PagemapEntry{Vaddr: &e.Addr, CompatNrPages: new(uint32(0)), NrPages: new(e.Size / pageSize), Flags: &e.flags})
		}
	}
	return image, err
}

// member is a dumped process.
type member struct {
	pid    int
	parent *member // nil for the root
	*pageMap
	generations int // through which it may inherit
}

// family returns the dumped processes, parents first.
func (im *Images) family() (all []*member, err error) {
	e, _ := im.open("pstree.img")
	byPID := map[uint32]*member{}
	for p := new(pstree.PstreeEntry); e.next(p); {
		m := &member{pid: int(p.GetPid()), parent: byPID[p.GetPpid()]}
		if m.pageMap, err = im.pageMap(m.pid); err != nil {
			return nil, err
		}
		all, byPID[p.GetPid()] = append(all, m), m
	}
	return all, e.err
}

// Memory reads that of a stopped process, by its number in the images.
type Memory func(pid int, addr uint64, b []byte) error

// Complete adds the memory that a lazy dump has left out, with the pages that a child has in common with its parent
// only once. It fails with class NoSpace rather than add more than room bytes.
func (im *Images) Complete(ctx context.Context, read Memory, room int64) error {
	all, err := im.family()
	c := &completion{Images: im, read: read, room: room, own: make([]byte, compareSize), theirs: make([]byte, compareSize)}
	for _, m := range all {
		if err == nil && m.head != nil {
			err = c.complete(ctx, m)
		}
	}
	return err
}

type completion struct {
	*Images
	read        Memory
	room        int64
	own, theirs []byte
}

// complete replaces the page map and the pages of one process. Its parent's are complete.
func (c *completion) complete(ctx context.Context, m *member) error {
	err := c.rewritePages(m.pid, m.pageMap, func(pages io.Writer, omitted Run) error {
		for at := uint64(0); at < omitted.Size; at += compareSize {
			if err := errors.Join(context.Cause(ctx), c.add(m, pages, Run{omitted.Addr + at, min(compareSize, omitted.Size-at)})); err != nil {
				return err
			}
		}
		return nil
	})
	if m.inherits() {
		m.generations = m.parent.generations + 1
	}
	return err
}

// add adds up to compareSize bytes of a process.
func (c *completion) add(m *member, pages io.Writer, r Run) error {
	own := c.own[:r.Size]
	if err := c.read(m.pid, r.Addr, own); err != nil {
		return errs.Wrap(err, "read the memory of", fmt.Sprint("process ", m.pid))
	}
	inherited := make([]bool, r.Size/pageSize)
	if p := m.parent; p != nil && p.generations < maxGenerations {
		for _, e := range p.from(r.Addr) {
			if e.Addr >= r.Addr+r.Size {
				break
			}
			from, to := max(e.Addr, r.Addr)-r.Addr, min(e.Addr+e.Size, r.Addr+r.Size)-r.Addr
			if c.read(p.pid, r.Addr+from, c.theirs[from:to]) != nil {
				continue
			}
			for at := from; at < to; at += pageSize {
				inherited[at/pageSize] = bytes.Equal(own[at:][:pageSize], c.theirs[at:][:pageSize])
			}
		}
	}
	for i, is := range inherited {
		at := uint64(i) * pageSize
		if is {
			m.add(r.Addr+at, pageSize, pageInherited)
			continue
		}
		if c.room -= int64(pageSize); c.room < 0 {
			return errs.E(errs.NoSpace, "", "", "the node has too little free memory for a copy of the job's memory")
		}
		m.add(r.Addr+at, pageSize, pagePresent)
		if _, err := pages.Write(own[at:][:pageSize]); err != nil {
			return err
		}
	}
	return nil
}

// linkAncestors lets a restore find inherited pages. Below each level of "parent" it finds those of one more generation.
func (im *Images) linkAncestors() error {
	all, err := im.family()
	for _, m := range all {
		dir := ""
		for a, n := m, 0; err == nil && a.inherits(); a, n = a.parent, n+1 {
			if a.parent == nil || n == maxGenerations {
				return errs.E(errs.Corrupt, "read image", pageMapName(m.pid), "the process inherits pages that no ancestor has")
			}
			dir += "parent/"
			link := func(from, to string) error {
				if err := os.Link(im.Path(from), im.Path(dir+to)); !errors.Is(err, os.ErrExist) {
					return err
				}
				return nil
			}
			err = errors.Join(os.MkdirAll(im.Path(dir), 0o700), link(pageMapName(a.parent.pid), pageMapName(m.pid)), link(a.parent.pagesName(), a.parent.pagesName()))
		}
	}
	return err
}

// Footprint returns how many bytes of memory the processes take once they are restored from complete images. CRIU shares
// an inherited page only if parent and child run the same program and map it with the same bounds.
func (im *Images) Footprint() (size int64, err error) {
	files, _ := filepath.Glob(im.Path("pages-*.img"))
	for _, path := range files {
		st, err := os.Stat(path)
		if err != nil {
			return 0, err
		}
		size += st.Size()
	}
	all, err := im.family()
	for _, m := range all {
		if m.parent == nil || !m.inherits() {
			continue
		}
		own, err1 := im.mappings(m.pid)
		theirs, err2 := im.mappings(m.parent.pid)
		if err := errors.Join(err1, err2); err != nil {
			return 0, err
		}
		ends := map[uint64]uint64{}
		for _, v := range theirs.GetVmas() {
			ends[v.GetStart()] = v.GetEnd()
		}
		for _, v := range own.GetVmas() {
			if ends[v.GetStart()] == v.GetEnd() && own.GetExeFileId() == theirs.GetExeFileId() {
				continue
			}
			for _, e := range m.from(v.GetStart()) {
				if e.Addr >= v.GetEnd() {
					break
				}
				if e.flags&pageInherited != 0 {
					size += int64(min(e.Addr+e.Size, v.GetEnd()) - max(e.Addr, v.GetStart()))
				}
			}
		}
	}
	return size, err
}

func (im *Images) mappings(pid int) (*mm.MmEntry, error) {
	e, _ := im.open(fmt.Sprintf("mm-%d.img", pid))
	m := new(mm.MmEntry)
	e.next(m)
	return m, e.err
}
