package criu

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sort"

	core "github.com/checkpoint-restore/go-criu/v8/crit/images/criu-core"
	"golang.org/x/sys/unix"
)

// shadowStackArea is the bit in CRIU's status of a mapping that only the processor may write.
const shadowStackArea = 0x8000

// Omitted returns the memory that a lazy dump has left out, by process.
func (im *Images) Omitted() (map[int][]Run, error) {
	pids, err := im.PIDs()
	omitted := map[int][]Run{}
	for _, pid := range pids {
		runs, err := im.Lazy(pid)
		if err != nil {
			return nil, err
		}
		if len(runs) > 0 {
			omitted[pid] = runs
		}
	}
	return omitted, err
}

// Defer prepares a lazy dump for an ordinary restore, and returns the memory that the caller must write into the
// processes at the stage Restored, by process. It adds the rest of the omitted memory to the images.
func (im *Images) Defer(read Memory) (map[int][]Run, error) {
	_, tree, err := im.tree()
	if err != nil {
		return nil, err
	}
	deferred := map[int][]Run{}
	for _, p := range tree {
		pid := int(p.GetPid())
		later, err := im.deferrable(pid, p.GetThreads())
		if err == nil {
			later, err = im.deferProcess(pid, later, read)
		}
		if err != nil {
			return nil, err
		}
		if len(later) > 0 {
			deferred[pid] = later
		}
	}
	return deferred, nil
}

// deferrable returns, by address, the memory that another process can write and that a restore does not use.
// The kernel stores the processor's number in a thread's rseq area as soon as CRIU registers that.
func (im *Images) deferrable(pid int, threads []uint32) (runs []Run, err error) {
	var rseq []uint64 // pages
	for _, tid := range threads {
		e, _ := im.open(fmt.Sprintf("core-%d.img", tid))
		var thread core.CoreEntry
		if e.next(&thread); e.err != nil {
			return nil, e.err
		}
		if area := thread.GetThreadCore().GetRseqEntry(); area.GetRseqAbiPointer() != 0 {
			first := area.GetRseqAbiPointer()
			rseq = append(rseq, first&^(pageSize-1), (first+uint64(max(area.GetRseqAbiSize(), 1))-1)&^(pageSize-1))
		}
	}
	slices.Sort(rseq)
	m, err := im.mappings(pid)
	for _, v := range m.GetVmas() {
		const readWrite = unix.PROT_READ | unix.PROT_WRITE
		if v.GetProt()&readWrite != readWrite || v.GetStatus()&(privateArea|shadowStackArea) != privateArea {
			continue
		}
		for from := v.GetStart(); from < v.GetEnd(); {
			to := v.GetEnd()
			if i, _ := slices.BinarySearch(rseq, from); i < len(rseq) {
				to = min(to, rseq[i])
			}
			if to > from {
				runs = append(runs, Run{from, to - from})
			}
			from = max(to, from+pageSize)
		}
	}
	slices.SortFunc(runs, func(a, b Run) int { return cmp.Compare(a.Addr, b.Addr) })
	return runs, err
}

// deferProcess replaces the page map and the pages of one process. It returns the omitted memory within deferrable.
func (im *Images) deferProcess(pid int, deferrable []Run, read Memory) (deferred []Run, err error) {
	m, err := im.pageMap(pid)
	if err != nil || m.head == nil {
		return nil, err
	}
	buf := make([]byte, compareSize)
	err = im.rewritePages(pid, m, func(pages io.Writer, omitted Run) error {
		for at, end := omitted.Addr, omitted.Addr+omitted.Size; at < end; {
			next := Run{Addr: end}
			if i := sort.Search(len(deferrable), func(i int) bool { return deferrable[i].Addr+deferrable[i].Size > at }); i < len(deferrable) {
				next = deferrable[i]
			}
			if next.Addr <= at {
				size := min(next.Addr+next.Size, end) - at
				deferred, at = append(deferred, Run{at, size}), at+size
				continue
			}
			size := min(next.Addr-at, end-at, compareSize)
			if err := read(pid, at, buf[:size]); err != nil {
				return err
			}
			if _, err := pages.Write(buf[:size]); err != nil {
				return err
			}
			m.add(at, size, pagePresent)
			at += size
		}
		return nil
	})
	return deferred, err
}

// rewritePages replaces the page map and the pages of a process. It keeps the pages that the images have, and calls
// add for each omitted run, in the order of the addresses.
func (im *Images) rewritePages(pid int, m *pageMap, add func(pages io.Writer, omitted Run) error) error {
	path := im.Path(m.pagesName())
	old, err := os.Open(path)
	if err != nil {
		return err
	}
	defer old.Close()
	if err := os.Remove(path); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	pages, dumped := bufio.NewWriterSize(f, compareSize), m.entries
	m.entries = nil
	for _, e := range dumped {
		if e.flags&pagePresent == 0 {
			err = add(pages, e.Run)
		} else {
			m.add(e.Addr, e.Size, pagePresent)
			_, err = io.CopyN(pages, old, int64(e.Size))
		}
		if err != nil {
			return err
		}
	}
	image, err := m.encode()
	return errors.Join(err, pages.Flush(), os.WriteFile(im.Path(pageMapName(pid)), image, 0o600))
}
