package block

import (
	"bytes"
	"context"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/blockrange"
	"github.com/unum-os/unum/internal/store/diskcache"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

const page = blockrange.PageSize

// metered is a cluster of three storage nodes that counts what they read, and has no blocks in memory.
type metered struct {
	*cluster
	disk            *trouble     // of node 1
	bytes, requests atomic.Int64 // from disks and peers; to peers
	alter           func(answer []byte)
}

type meteredDisk struct {
	disk.FS
	m *metered
}

type meteredFile struct {
	disk.File
	m *metered
}

func (d meteredDisk) Create(p string, c vfs.DiskWriteCategory) (disk.File, error) {
	f, err := d.FS.Create(p, c)
	return meteredFile{f, d.m}, err
}

func (f meteredFile) ReadAt(b []byte, off int64) (int, error) {
	f.m.bytes.Add(int64(len(b)))
	return f.File.ReadAt(b, off)
}

type meteredRPC struct {
	RPC
	m *metered
}

func (r meteredRPC) Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	out, err := r.RPC.Call(ctx, to, method, req, data, resp)
	if method == MethodRead || method == MethodGet {
		r.m.requests.Add(1)
		r.m.bytes.Add(int64(len(data) + len(out)))
	}
	if method == MethodRead && r.m.alter != nil {
		r.m.alter(out)
	}
	return out, err
}

func newMetered(t *testing.T, paged bool) *metered {
	m := &metered{cluster: newCluster(t, 3), disk: &trouble{FS: disk.Real}}
	for id, n := range m.nodes {
		if n.store != nil {
			fs := disk.Real
			if id == 1 {
				fs = m.disk
			}
			n.dir = t.TempDir()
			store, err := segment.Open(segment.Config{Dir: n.dir, FS: meteredDisk{fs, m}, Unpaged: !paged})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { store.Close() })
			n.store = store
			n.Store = m.client(n)
		}
		n.cfg.RPC, n.reader.cache.max = meteredRPC{n.cfg.RPC, m}, 0
	}
	return m
}

// cost returns the bytes read and the requests sent during f.
func (m *metered) cost(f func()) (bytes, requests int) {
	synctest.Wait()
	m.bytes.Store(0)
	m.requests.Store(0)
	f()
	return int(m.bytes.Load()), int(m.requests.Load())
}

func (c *cluster) wantRange(n ids.Node, block []byte, from, length int, expected uint32) {
	c.t.Helper()
	r := blockrange.Range{Name: NameOf(c.nodes[n].cfg.Key, block), From: uint32(from), Dst: make([]byte, length), Expected: expected}
	if err := blockrange.ReadOne(c.t.Context(), c.nodes[n], r); err != nil || !bytes.Equal(r.Dst, block[from:from+length]) {
		c.t.Fatalf("%d bytes from %d at %v: wrong bytes, or %v", length, from, n, err)
	}
}

// flip flips a bit in a node's first segment, at an offset from the start of a block.
func (c *cluster) flip(n ids.Node, block []byte, off int) {
	c.t.Helper()
	synctest.Wait()
	f, err := os.OpenFile(filepath.Join(c.nodes[n].dir, "0000000000000001.seg"), os.O_RDWR, 0)
	if err != nil {
		c.t.Fatal(err)
	}
	defer f.Close()
	b := make([]byte, 4<<20)
	f.ReadAt(b, 0)
	at := bytes.Index(b, block) + off
	if _, err := f.WriteAt([]byte{b[at] ^ 1}, int64(at)); err != nil {
		c.t.Fatal(err)
	}
}

func TestRandomReadsCostTheirPages(t *testing.T) {
	for name, paged := range map[string]bool{"paged records": true, "records without page checksums": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m, b := newMetered(t, paged), data(1, ids.MaxBlock)
				m.put(1, b)
				synctest.Wait()
				for _, n := range m.replicas {
					if !paged {
						m.wantRange(n, b, 0, 1, 0)
					}
				}
				for _, tc := range []struct {
					at         ids.Node
					from, most int
				}{{1, 7 * page, page + 4}, {1, 7*page + 1, 2*page + 8}, {100, 7 * page, 2*page + 52}, {100, 7*page + 1, 3*page + 56}} {
					if got, _ := m.cost(func() { m.wantRange(tc.at, b, tc.from, page, 0) }); got < page || got > tc.most {
						t.Errorf("a page from %d at %v costs %d bytes, want at most %d", tc.from, tc.at, got, tc.most)
					}
				}
			})
		})
	}
}

func TestScatteredRangesAreBatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, r := newMetered(t, true), rand.New(rand.NewPCG(1, 2))
		var blocks [][]byte
		var names []ids.BlockName
		for i := range 20 {
			blocks = append(blocks, data(i, 128<<10))
			names = append(names, m.put(1, blocks[i]))
		}
		for at, perByte := range map[ids.Node]float64{1: 1.01, 100: 2.02} {
			var ranges []blockrange.Range
			var want []byte
			got := make([]byte, ids.MaxBlock)
			for off := 0; off < len(got); off += page {
				i, from := r.IntN(len(blocks)), r.IntN(32)*page
				ranges = append(ranges, blockrange.Range{Name: names[i], From: uint32(from), Dst: got[off:][:page], Expected: page})
				want = append(want, blocks[i][from:][:page]...)
			}
			for _, n := range m.replicas {
				set(m.cluster, m.delay, n, time.Millisecond)
			}
			began := time.Now()
			read, requests := m.cost(func() {
				if _, err := m.nodes[at].ReadRanges(t.Context(), ranges); err != nil || !bytes.Equal(got, want) {
					t.Fatalf("at %v: wrong bytes, or %v", at, err)
				}
			})
			if float64(read) > perByte*ids.MaxBlock || requests > len(ranges)/maxBatchRanges+2 || time.Since(began) > time.Millisecond {
				t.Errorf("a MiB at %v costs %d bytes, %d requests and %v", at, read, requests, time.Since(began))
			}
		}
	})
}

func TestFlippedPageIsRepaired(t *testing.T) {
	for name, at := range map[string]ids.Node{"local": 1, "remote": 100} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m, b := newMetered(t, true), data(1, 100_000)
				defer m.run()()
				name := m.put(1, b)
				m.reference(0, name)
				bad := m.nodes[at].reader.order(name)[0]
				m.flip(bad, b, 2*page+9)
				m.wantRange(at, b, 2*page, 100, 0)
				if st := m.nodes[bad].stats(); st.BadLocal != 1 || m.nodes[bad].store.Has(name) {
					t.Fatalf("the damaged copy was not dropped: %+v", st)
				}
				time.Sleep(time.Minute)
				if _, requests := m.cost(func() { m.wantRange(bad, b, 2*page, 100, 0) }); requests > 0 {
					t.Fatal("the copy was not repaired")
				}
			})
		})
	}
}

func TestFlippedPageChecksumIsMendedWithoutPeers(t *testing.T) {
	for at, want := range map[ids.Node]int{1: 0, 100: 1} { // requests, from a holder and from another node
		synctest.Test(t, func(t *testing.T) {
			m, b := newMetered(t, true), data(1, 100_000)
			bad := m.nodes[at].reader.order(m.put(1, b))[0]
			m.flip(bad, b, len(b)+1)
			if _, requests := m.cost(func() { m.wantRange(at, b, 10, 100, 0) }); requests != want || m.nodes[bad].stats().BadLocal != 1 {
				t.Fatalf("at %v: %d requests, %+v", at, requests, m.nodes[bad].stats())
			}
			if got, _ := m.cost(func() { m.wantRange(bad, b, 10, 100, 0) }); got != page+4 {
				t.Fatalf("the next read costs %d bytes", got)
			}
		})
	}
}

func TestRangeWithoutGoodCopyFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, good, b := newMetered(t, true), data(2, 100_000), data(1, 100_000)
		ranges := []blockrange.Range{{Name: m.put(1, good), Dst: make([]byte, 10)}, {Name: m.put(1, b), Dst: make([]byte, 10)}}
		for _, n := range m.replicas {
			m.flip(n, b, 3)
		}
		if i, err := m.nodes[1].ReadRanges(t.Context(), ranges); i != 1 || !errs.Has(err, errs.IO) {
			t.Errorf("range %d: %v", i, err)
		}
		ranges[0].From = uint32(len(good) - 9)
		for _, at := range []ids.Node{1, 100} {
			if _, err := m.nodes[at].ReadRanges(t.Context(), ranges[:1]); !errs.Has(err, errs.Corrupt) {
				t.Errorf("beyond the block's end, at %v: %v", at, err)
			}
		}
	})
}

func TestRangesFailOver(t *testing.T) {
	for name, fault := range map[string]func(m *metered, first ids.Node){
		"a bit flips on the way": func(m *metered, _ ids.Node) {
			m.alter = func(answer []byte) { answer[len(answer)-1] ^= 1 }
		},
		"a peer is silent": func(m *metered, first ids.Node) { set(m.cluster, m.silent, first, true) },
		"a peer fails":     func(m *metered, first ids.Node) { set(m.cluster, m.fails, first, errs.Busy.Err()) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m, b := newMetered(t, true), data(1, 100_000)
				name := m.put(1, b)
				synctest.Wait()
				fault(m, m.nodes[100].reader.order(name)[0])
				began := time.Now()
				if m.wantRange(100, b, 5000, 100, 0); time.Since(began) > defaultTimes.hedge {
					t.Errorf("the read took %v", time.Since(began))
				}
				if bad := m.nodes[100].stats().BadPeer; (bad > 0) != (m.alter != nil) {
					t.Errorf("%d bad answers were counted", bad)
				}
			})
		})
	}
}

func TestNeedlessRangeRequestIsWithdrawn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, b := newMetered(t, true), data(1, 100_000)
		name := m.put(1, b)
		synctest.Wait()
		defer m.nodes[100].Store.tasks.close()
		set(m.cluster, m.silent, m.nodes[100].reader.order(name)[0], true)
		if _, ended := m.cost(func() { m.wantRange(100, b, 5000, 100, 0); synctest.Wait() }); ended != 2 {
			t.Errorf("%d of 2 requests have ended", ended)
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if read, _ := m.cost(func() { m.nodes[1].server.serveRead(ctx, 100, nil, encodeSpans([]span{{name, 0, 100}})) }); read > 0 {
			t.Errorf("a withdrawn request has read %d bytes", read)
		}
	})
}

func TestRangeOnHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, b := newMetered(t, true), data(1, 100_000)
		r := blockrange.Range{Name: m.put(1, b), Dst: make([]byte, page)}
		synctest.Wait()
		goOn := m.disk.hang()
		for range 2 * maxReading {
			if err := blockrange.ReadOne(t.Context(), m.nodes[1], r); err != nil || !bytes.Equal(r.Dst, b[:page]) {
				t.Fatal(err)
			}
		}
		if n := m.nodes[1].reader.reading.Load(); n > maxReading {
			t.Errorf("%d reads hang", n)
		}
		clear(r.Dst)
		goOn()
		if synctest.Wait(); !bytes.Equal(r.Dst, make([]byte, page)) {
			t.Error("an abandoned read has written to the caller's memory")
		}
	})
}

func TestRangesOfCompressedBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, b := newMetered(t, true), bytes.Repeat(data(1, 1001), 500)
		for _, n := range m.replicas {
			if err := m.nodes[n].reader.local.writeCopy(0, NameOf(m.nodes[n].cfg.Key, b), b, true); err != nil {
				t.Fatal(err)
			}
		}
		for _, at := range []ids.Node{1, 100} {
			m.nodes[at].reader.cache.max = defaultCache
			m.wantRange(at, b, 123_456, page, 0)
			if got, _ := m.cost(func() { m.wantRange(at, b, 7, page, 0) }); got > 0 {
				t.Errorf("the second range at %v costs %d bytes", at, got)
			}
		}
	})
}

func TestRangesOfStripedBlock(t *testing.T) {
	for _, compress := range []bool{false, true} {
		s, b := newStriped(t, 6), bytes.Repeat(data(1, 1001), 50)
		s.layout(erasure.Layout{K: 3, M: 2}, compress)
		s.write(0, b)
		s.converge()
		s.expect(0, 5)
		for id, n := range s.nodes {
			n.reader.cache = &cache{}
			n.reader.cache.init(0)
			s.wantRange(id, b, 15_000, page, 0)
		}
	}
}

// A node without a copy caches a block that it reads in sequence or repeatedly.
func TestRangesFillTheDiskCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMetered(t, true)
		n := m.nodes[1]
		n.cfg.DiskCache = diskcache.New(diskcache.Config{Dir: "/cache", FS: disk.NewMem(), Limit: 10 << 20})
		for i, tc := range []struct {
			what     string
			expected uint32
			requests int
		}{{"a long extent", blockrange.LongExtent, 1}, {"most of a block", 60 << 10, 2}, {"short extents", page, 17}, {"random reads", 0, 65}} {
			b := data(i, 64<<10)
			for _, holder := range m.replicas[1:] {
				if err := m.nodes[holder].reader.local.writeCopy(0, NameOf(n.cfg.Key, b), b, false); err != nil {
					t.Fatal(err)
				}
			}
			_, requests := m.cost(func() {
				for k := range 100 {
					m.wantRange(1, b, k%16*page, page, tc.expected)
				}
			})
			if requests != tc.requests {
				t.Errorf("%s: %d requests, want %d", tc.what, requests, tc.requests)
			}
		}
	})
}

func FuzzDecodeSpans(f *testing.F) {
	f.Add(encodeSpans([]span{{ids.BlockName{1}, 5, 4096}, {ids.BlockName{2}, 0, 1}}))
	f.Add(encodeSpans([]span{{ids.BlockName{1}, 1<<32 - 1, 2}}))
	f.Add(encodeSpans([]span{{ids.BlockName{1}, 0, ids.MaxBlock}, {ids.BlockName{2}, 0, ids.MaxBlock}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		spans, err := decodeSpans(b)
		if err == nil && (!bytes.Equal(encodeSpans(spans), b) || answerSize(spans) > maxBatchBytes+maxBatchRanges*rangeHeaderSize) {
			t.Fatalf("accepted %v", spans)
		}
	})
}

func BenchmarkReadRange(b *testing.B) {
	store, err := segment.Open(segment.Config{Dir: b.TempDir()})
	if err != nil {
		b.Fatal(err)
	}
	defer store.Close()
	s := assemble(Config{Self: 1, Local: disks.Single(store), Placement: func() *placement.Map { return &placement.Map{} }})
	ranges := []blockrange.Range{{From: page, Dst: make([]byte, page)}}
	if err := store.Put(ranges[0].Name, data(1, ids.MaxBlock)); err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	for b.Loop() {
		if _, err := s.ReadRanges(b.Context(), ranges); err != nil {
			b.Fatal(err)
		}
	}
}
