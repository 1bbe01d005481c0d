package block

import (
	"bytes"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/diskcache"
)

func TestDiskCacheIsNoReplica(t *testing.T) {
	c := newCluster(t, 2)
	reader, holder, data := c.nodes[1], c.nodes[2], []byte("content")
	cache := diskcache.New(diskcache.Config{Dir: "/cache", FS: disk.NewMem(), Limit: 1 << 20})
	reader.cfg.DiskCache, reader.reader.cache.max = cache, 0
	name := NameOf(reader.cfg.Key, data)
	get := func() {
		t.Helper()
		if got, err := reader.Get(t.Context(), name); err != nil || !bytes.Equal(got, data) {
			t.Fatalf("get: %q, %v", got, err)
		}
	}
	if err := holder.reader.local.writeCopy(0, name, data, false); err != nil {
		t.Fatal(err)
	}
	cache.Put(name, []byte("fails the hash"))
	get()
	holder.store.Forget(name)
	get()
	if _, err := reader.reader.find(t.Context(), name, nil); !errs.Has(err, errs.IO) {
		t.Errorf("repair finds a copy: %v", err)
	}
	if _, err := holder.Get(t.Context(), name); !errs.Has(err, errs.IO) {
		t.Errorf("a peer finds a copy: %v", err)
	}
	if err := reader.reader.local.writeCopy(0, name, data, false); err != nil {
		t.Fatal(err)
	}
	get()
	if _, ok := cache.Get(name, nil); ok {
		t.Error("the cache has a block of the local store")
	}
}
