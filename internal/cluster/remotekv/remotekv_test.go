package remotekv

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

func key(n int) []byte { return binary.BigEndian.AppendUint32([]byte{'k'}, uint32(n)) }

// link counts a reader's requests, and breaks after a number of them.
type link struct {
	net.Conn
	requests, limit int
}

func (l *link) Write(b []byte) (int, error) {
	n, err := l.Conn.Write(b)
	if l.requests++; l.requests == l.limit {
		l.Close()
	}
	return n, err
}

// serve stores every third key below 3*keys, and returns the database with a reader of it.
func serve(t *testing.T, keys int, value func() []byte) (*pebble.DB, *Reader, *link) {
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	for i := range keys {
		if err := db.Set(key(3*i), value(), pebble.NoSync); err != nil {
			t.Fatal(err)
		}
	}
	near, far := net.Pipe()
	l := &link{Conn: near}
	r := NewReader(l)
	var server sync.WaitGroup
	server.Go(func() { _ = Serve(t.Context(), far, db) })
	t.Cleanup(func() {
		r.Close()
		server.Wait()
		if err := db.Close(); err != nil {
			t.Error(err)
		}
	})
	return db, r, l
}

func TestReadsLikePebble(t *testing.T) {
	t.Run("reader", func(t *testing.T) { readsLikePebble(t, func(r *Reader) pebble.Reader { return r }) })
	t.Run("recorder", func(t *testing.T) { readsLikePebble(t, func(r *Reader) pebble.Reader { return record(r) }) })
}

func record(r pebble.Reader) *Recorder {
	return NewRecorder(func(read func(pebble.Reader) error) error { return read(r) })
}

func readsLikePebble(t *testing.T, wrap func(*Reader) pebble.Reader) {
	const keys = 1500
	rng := rand.New(rand.NewPCG(1, 2))
	db, r, _ := serve(t, keys, func() []byte { return bytes.Repeat([]byte{byte(rng.Int())}, rng.IntN(3)*rng.IntN(6000)) })
	tested := wrap(r)
	for range 1000 {
		from := rng.IntN(3*keys + 10)
		lo, hi := key(from), key(from+rng.IntN(60))
		near := func() []byte { return key(max(0, from-5+rng.IntN(70))) }
		want, _ := kv.Range(db, lo, hi)
		got, _ := kv.Range(tested, lo, hi)
		for step := range 20 {
			k, op := near(), rng.IntN(8)
			do := kv.Cursor.Next
			switch {
			case op == 0:
				do = kv.Cursor.First
			case op == 1 || step == 0:
				do = func(c kv.Cursor) bool { return c.SeekLT(k) }
			case op == 2:
				do = func(c kv.Cursor) bool { return c.SeekGE(k) }
			}
			ok := do(want)
			if do(got) != ok || got.Valid() != ok || got.Error() != nil {
				t.Fatalf("[%x, %x), operation %d with %x: valid %v, want %v (%v)", lo, hi, op, k, got.Valid(), ok, got.Error())
			}
			if ok {
				a, _ := got.ValueAndErr()
				b, _ := want.ValueAndErr()
				if !bytes.Equal(got.Key(), want.Key()) || !bytes.Equal(a, b) {
					t.Fatalf("[%x, %x), operation %d with %x: at %x, want %x", lo, hi, op, k, got.Key(), want.Key())
				}
			}
		}
		want.Close()
		if _, _, err := tested.Get(lo); (err == nil) != (from%3 == 0 && from < 3*keys) || err != nil && !errors.Is(err, pebble.ErrNotFound) {
			t.Fatalf("get %d: %v", from, err)
		}
		if r.size > cacheBytes || len(r.pages) > cachePages {
			t.Fatalf("%d pages of %d bytes", len(r.pages), r.size)
		}
	}
}

func count(r pebble.Reader) (n int, err error) {
	defer kv.Catch(&err)
	s := kv.Store{Reader: kv.NewBatchReader(r, nil)}
	s.Scan(key(0), []byte{'l'}, func(_, _ []byte) bool { n++; return true })
	return n, nil
}

func TestScanReadsAhead(t *testing.T) {
	_, r, l := serve(t, 20_000, func() []byte { return make([]byte, 50) })
	if n, err := count(r); n != 20_000 || err != nil || l.requests > 16 {
		t.Fatalf("%d keys in %d requests: %v", n, l.requests, err)
	}
}

func TestBrokenStreamIsNotTheEnd(t *testing.T) {
	for limit := 1; limit <= 4; limit++ {
		_, r, l := serve(t, 1000, func() []byte { return make([]byte, 50) })
		l.limit = limit
		if n, err := count(r); !errs.Has(err, errs.Unavailable) || r.Err() == nil {
			t.Fatalf("request %d failed, but the scan gave %d keys and %v", limit, n, err)
		}
		if _, _, err := r.Get(key(2997)); !errs.Has(err, errs.Unavailable) || errors.Is(err, pebble.ErrNotFound) {
			t.Fatalf("get after the failure: %v", err)
		}
	}
}

func TestDialerContinuesAfterAFailure(t *testing.T) {
	db, _, _ := serve(t, 1000, func() []byte { return make([]byte, 50) })
	var servers sync.WaitGroup
	defer servers.Wait()
	r := NewDialer(func() (net.Conn, error) {
		near, far := net.Pipe()
		servers.Go(func() { _ = Serve(t.Context(), far, db) })
		return &link{Conn: near, limit: 2}, nil
	})
	defer r.Close()
	failures := 0
	for n, err := count(r); n != 1000 || err != nil; n, err = count(r) {
		if failures++; !errors.Is(err, ErrBroken) || failures > 16 {
			t.Fatalf("failure %d: %d keys, %v", failures, n, err)
		}
	}
	if failures == 0 {
		t.Error("no stream has failed")
	}
}

// A snapshot matches unless a key has changed that was read, or whose absence was.
func TestRecorderMatches(t *testing.T) {
	db, r, _ := serve(t, 30, func() []byte { return []byte("old") })
	snapshot := db.NewSnapshot()
	defer snapshot.Close()
	rec, step := record(snapshot), func() error { return nil }
	s := kv.Store{Reader: rec}
	s.Get(key(3))
	s.Get(key(4))
	s.Scan(key(11), key(17), func(_, _ []byte) bool { return true })
	s.Scan(key(29), key(60), func(_, _ []byte) bool { return false })
	s.Present(key(60), key(90)).SeekLT(key(71))
	read := []int{3, 4, 11, 12, 13, 14, 15, 16, 29, 30, 69, 70}
	for n := range 90 {
		for _, remove := range []bool{false, true} {
			b := db.NewIndexedBatch()
			if err := b.Set(key(n), []byte("new"), nil); err != nil || remove && b.Delete(key(n), nil) != nil {
				t.Fatal(err)
			}
			want := !slices.Contains(read, n) || remove && n%3 != 0
			if got, err := rec.Matches(b, step); got != want || err != nil {
				t.Errorf("key %d, removed %v: matches %v, %v", n, remove, got, err)
			}
			b.Close()
		}
	}
	if same, err := rec.Matches(r, step); !same || err != nil {
		t.Errorf("another node's snapshot: %v, %v", same, err)
	}
	rec.limit = rec.bytes
	s.Get(key(5))
	if same, err := rec.Matches(snapshot, step); same || err != nil {
		t.Errorf("beyond the limit: %v, %v", same, err)
	}
}

func FuzzPage(f *testing.F) {
	f.Add(wire.MustMarshal(page{From: key(1), End: key(9), Keys: [][]byte{key(3), key(6)}, Values: [][]byte{{1}, nil}}), key(4), []byte(nil))
	f.Add(wire.MustMarshal(page{From: key(3), Keys: [][]byte{key(3)}, Values: [][]byte{{1}}}), key(0), key(5))
	f.Add(wire.MustMarshal(page{Failure: errs.NotFound}), key(0), key(5))
	f.Fuzz(func(t *testing.T, b, from, before []byte) {
		p, err := decodePage(b, request{From: from, Before: before})
		if errs.Has(err, errs.NotFound) {
			t.Fatal(err)
		}
		for i := 0; err == nil && i < len(p.Keys); i++ {
			if at, found := p.find(p.Keys[i]); at != i || !found || len(p.Values) <= i {
				t.Fatalf("key %d is found at %d", i, at)
			}
		}
	})
}
