package kv

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestBatchReaderAgreesWithGet(t *testing.T) {
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	o := &pebble.Options{FS: vfs.NewMem(), FormatMajorVersion: pebble.FormatNewest}
	o.Levels[0].FilterPolicy, o.Levels[0].BlockSize, o.TargetFileSizes[0] = bloom.FilterPolicy(10), 128, 1024
	db, err := pebble.Open("", o)
	ok(err)
	rnd, prefix := rand.New(rand.NewPCG(1, 2)), []byte("p")
	for round := range 60 {
		b := db.NewIndexedBatch()
		plain := Store{Reader: b, Writer: b, Prefix: prefix}
		fast := Store{Reader: NewBatchReader(b, prefix), Prefix: prefix}
		n := uint64(0)
		for i := range 1500 {
			n = (n + 298 + rnd.Uint64N(6)) % 300 // mostly ascending, which iterators optimize
			tag := byte(254 + rnd.IntN(2))
			key := append(plain.Key(tag, n), "ab"[:rnd.IntN(2)]...)
			switch p := rnd.IntN(200); {
			case p == 0:
				plain.EraseRange(key, plain.Key(tag, n+9))
			case p < 20:
				plain.Erase(key)
			case p < 60:
				plain.Put(key, []byte{byte(round), byte(i)})
			default:
				got, found := fast.Get(key)
				if want, exists := plain.Get(key); found != exists || !bytes.Equal(got, want) {
					t.Fatalf("round %d, key %x: got %x, want %x", round, key, got, want)
				}
			}
		}
		ok(fast.Reader.Close())
		ok(b.Commit(pebble.NoSync))
		if round%3 == 0 {
			ok(db.Flush())
		}
	}
	ok(db.Close()) // fails if an iterator is still open
}
