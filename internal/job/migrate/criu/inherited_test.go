package criu

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/pstree"

	"github.com/unum-os/unum/internal/base/errs"
)

// model has the first byte of each page of each process, which fills that page; 0: there is no page.
type model map[int][]byte

func (m model) read(pid int, addr uint64, b []byte) error {
	for i := range uint64(len(b)) / pageSize {
		copy(b[i*pageSize:], bytes.Repeat([]byte{m[pid][addr/pageSize+i]}, int(pageSize)))
	}
	return nil
}

// lazyDump makes a random tree of processes, and its images. It returns how many pages differ from their parents'.
func lazyDump(t *testing.T, r *rand.Rand, im *Images, chain bool) (m model, own int64) {
	m = model{0: make([]byte, 300)}
	var tree []any
	for pid := 1; pid <= maxGenerations+4; pid++ {
		parent := pid - 1
		if !chain && pid > 1 {
			parent = 1 + r.IntN(pid-1)
		}
		m[pid] = bytes.Clone(m[parent])
		index, pages := &pageMap{head: image(), id: uint32(100 + pid)}, []byte{}
		for i := range m[pid] {
			if pid == 1 || r.IntN(20) == 0 {
				m[pid][i] = byte(r.IntN(8))
			}
			switch b := m[pid][i]; {
			case b == 0:
			case i%50 == 0: // as of a stack
				index.add(uint64(i)*pageSize, pageSize, pagePresent)
				pages = append(pages, bytes.Repeat([]byte{b}, int(pageSize))...)
			default:
				index.add(uint64(i)*pageSize, pageSize, pageLazy)
				if b != m[parent][i] {
					own++
				}
			}
		}
		b, _ := index.encode()
		im.put(t, pageMapName(pid), b)
		im.put(t, index.pagesName(), pages)
		tree = append(tree, &pstree.PstreeEntry{Pid: new(uint32(pid)), Ppid: new(uint32(parent)), Pgid: new(uint32(1)), Sid: new(uint32(1))})
	}
	im.put(t, "pstree.img", image(tree...))
	return m, own
}

// restored finds the pages of a process as CRIU does.
func restored(t *testing.T, path string, pid int) []byte {
	dir, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	im := &Images{dir}
	index, err := im.pageMap(pid)
	if err != nil {
		t.Fatal(err)
	}
	pages, _ := os.ReadFile(im.Path(index.pagesName()))
	var inherited []byte
	if index.inherits() {
		inherited = restored(t, path+"/parent", pid)
	}
	got := make([]byte, 300)
	for _, e := range index.entries {
		for i := e.Addr / pageSize; i < (e.Addr+e.Size)/pageSize; i++ {
			if e.flags == pageInherited {
				got[i] = inherited[i]
			} else {
				got[i], pages = pages[0], pages[pageSize:]
			}
		}
	}
	return got
}

func TestInheritedPagesAreStoredOnce(t *testing.T) {
	for seed := range uint64(4) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			im, chain := someImages(t), seed == 0
			m, own := lazyDump(t, rand.New(rand.NewPCG(seed, 0)), im, chain)
			room := own * int64(pageSize)
			if chain { // one generation begins again
				room += 300 * int64(pageSize)
			}
			if err := im.Complete(t.Context(), m.read, room); err != nil {
				t.Fatal(err)
			}
			if err := im.linkAncestors(); err != nil {
				t.Fatal(err)
			}
			for pid := 1; pid < len(m); pid++ {
				if got := restored(t, im.Path(""), pid); !bytes.Equal(got, m[pid]) {
					t.Errorf("process %d has\n%v, want\n%v", pid, got, m[pid])
				}
			}
		})
	}
}

func TestImagesStayWithinTheirRoom(t *testing.T) {
	im := someImages(t)
	m, own := lazyDump(t, rand.New(rand.NewPCG(1, 0)), im, false)
	if err := im.Complete(t.Context(), m.read, own*int64(pageSize)-1); !errs.Has(err, errs.NoSpace) {
		t.Error(err)
	}
}
