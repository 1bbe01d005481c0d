package block

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/segment"
)

// trouble is a disk that may hang, or be full.
type trouble struct {
	disk.FS
	mu   sync.Mutex
	hung chan struct{} // closed when it goes on; nil: it does not hang
	full bool
}

func (d *trouble) wait() {
	d.mu.Lock()
	hung := d.hung
	d.mu.Unlock()
	if hung != nil {
		<-hung
	}
}

// hang makes the disk hang until the function it returns is called.
func (d *trouble) hang() (end func()) {
	hung := make(chan struct{})
	d.set(hung, false)
	return func() { d.set(nil, false); close(hung) }
}

func (d *trouble) set(hung chan struct{}, full bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.hung, d.full = hung, full
}

func (d *trouble) GetDiskUsage(path string) (vfs.DiskUsage, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.full {
		return vfs.DiskUsage{}, nil
	}
	return d.FS.GetDiskUsage(path)
}

func (d *trouble) Create(p string, c vfs.DiskWriteCategory) (disk.File, error) {
	f, err := d.FS.Create(p, c)
	return troubleFile{f, d}, err
}

type troubleFile struct {
	disk.File
	d *trouble
}

func (f troubleFile) SyncData() error {
	f.d.wait()
	return f.File.SyncData()
}

func (f troubleFile) ReadAt(b []byte, off int64) (int, error) {
	f.d.wait()
	return f.File.ReadAt(b, off)
}

// troubled gives node 1 such a disk.
func (c *cluster) troubled() *trouble {
	c.t.Helper()
	d := &trouble{FS: disk.Real}
	n := c.nodes[1]
	var err error
	n.dir = c.t.TempDir()
	if n.store, err = segment.Open(segment.Config{Dir: n.dir, FS: d}); err != nil {
		c.t.Fatal(err)
	}
	store := n.store
	c.t.Cleanup(func() { store.Close() })
	n.Store = c.client(n)
	return d
}

// TestHungDisk says that a node whose own disk hangs reads and writes by its peers', and
// that what waits for the disk is bounded.
func TestHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		d := c.troubled()
		b := data(1, 1000)
		name := c.put(1, b)
		goOn := d.hang()
		for i := range 2 * maxReading {
			_ = c.put(2, data(1000+i, 10))
			c.wantGet(1, NameOf([32]byte{42}, data(1000+i, 10)), data(1000+i, 10))
		}
		c.wantGet(1, name, b)
		if n := c.nodes[1].reader.reading.Load(); n > maxReading {
			t.Errorf("%d reads hang", n)
		}
		for i := range 64 {
			c.put(1, data(2+i, ids.MaxBlock))
			if n := c.nodes[1].writer.writing.Load(); n > maxLate {
				t.Fatalf("after %d puts %d MiB wait for the disk", i+1, n>>20)
			}
		}
		goOn()
		synctest.Wait()
		if n := c.nodes[1]; n.late.Load() != 0 || n.writing.Load() != 0 || n.reading.Load() != 0 {
			t.Errorf("late for ever: %d bytes, %d at the disk, %d reads", n.late.Load(), n.writing.Load(), n.reading.Load())
		}
		c.put(1, data(100, 1000))
		if st := c.nodes[1].stats(); st.BadLocal != 0 {
			t.Errorf("%+v", st)
		}
	})
}

// TestSlowBadSector says that a block which the own disk gives up is mended, also if who
// asked for it had it from a peer long before.
func TestSlowBadSector(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		d := c.troubled()
		stop := c.run()
		defer stop()
		b := data(1, 5000)
		name := c.put(1, b)
		c.reference(0, name)
		c.spoil(1, b)
		goOn := d.hang()
		c.wantGet(1, name, b)
		goOn()
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if st := c.nodes[1].stats(); st.BadLocal != 1 || !c.nodes[1].store.Has(segment.Name(name)) {
			t.Errorf("%+v", st)
		}
	})
}

// TestHungPeer says that a peer whose disk hangs does not hold up what the others take.
func TestHungPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		set(c, c.silent, 3, true)
		var wg sync.WaitGroup
		for k := range 4 {
			wg.Go(func() {
				for i := range 40 {
					began := time.Now()
					if _, err := c.nodes[1].Put(t.Context(), 0, data(100*k+i, ids.MaxBlock)); err != nil || time.Since(began) > time.Second {
						t.Errorf("put %d took %v: %v", i, time.Since(began), err)
					}
				}
			})
		}
		wg.Wait()
		time.Sleep(time.Minute) // what was on its way to it has ended
	})
}

// TestFullDisk says that a node without room does not fetch what it cannot keep, and that
// a put which failed leaves nothing to be looked for.
func TestFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		d := c.troubled()
		stop := c.run()
		defer stop()
		time.Sleep(time.Minute)
		d.set(nil, true)
		name := c.put(1, data(1, 1000)) // two of three are enough
		c.reference(0, name)
		time.Sleep(time.Minute)
		calls := func() int {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.calls[2] + c.calls[3]
		}
		before := calls()
		time.Sleep(time.Hour)
		if n := calls() - before; n != 0 || c.nodes[1].Repair.Missing() != 1 {
			t.Errorf("%d calls for blocks that do not fit, %d missing", n, c.nodes[1].Repair.Missing())
		}
		d.set(nil, false)
		time.Sleep(2 * time.Minute)
		synctest.Wait()
		if !c.nodes[1].store.Has(segment.Name(name)) || !c.nodes[1].Repair.Whole() {
			t.Error("not fetched when there was room")
		}

		d.set(nil, true)
		for _, n := range []ids.Node{2, 3} {
			set(c, c.fails, n, error(errs.E(errs.NoSpace, "put block", "", "full")))
		}
		if _, err := c.nodes[1].Put(t.Context(), 0, data(2, 1000)); !errs.Has(err, errs.NoSpace) {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if n := c.nodes[1].Repair.Missing(); n != 0 {
			t.Errorf("%d blocks that never were are missing", n)
		}
	})
}
