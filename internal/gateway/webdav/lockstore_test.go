package webdav

import (
	"encoding/hex"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

func (r *rig) records() sharefs.Records { return r.tables[1].Exports()[0].FS.Records() }

// fillPages stores n locks of ana on paths that do not exist.
func (r *rig) fillPages(n int, life time.Duration) {
	var pages [lockPages]lockTable
	for i := range n {
		l := &lock{Token: newToken(), Path: digest(resourcePath{fmt.Sprint("unused", i)}), UID: users["ana"].UID, Expires: time.Now().Add(life).UnixNano()}
		pages[pageOf(l.Token)] = append(pages[pageOf(l.Token)], l)
	}
	for number, locks := range pages {
		r.must(r.records().Set(r.Context(), pageName(number, 1), encodePage(locks), 0))
	}
}

func (r *rig) store(node int) lockStore {
	return lockStore{r.tables[node].Exports()[0].FS.Records(), &shareLocks{turn: make(chan struct{}, 1)}}
}

func (r *rig) stores(want int) {
	r.Helper()
	if live, dead, err := r.store(0).load(r.Context()); len(live) != want || len(dead) > 0 || err != nil {
		r.Fatalf("%d live and %d expired locks, %v; want %d live ones", len(live), len(dead), err, want)
	}
}

func TestThousandsOfLocks(t *testing.T) {
	r := newRig(t)
	for i := range maxSingles {
		r.ana.lock(fmt.Sprint("/s/", i))
	}
	r.fillPages(5000, time.Hour)
	submit, unlock := r.ana.lock("/s/f", "Timeout: Second-200")
	r.ana2.want(423, "PROPPATCH", "/s/f", setProperty("a", "1"))
	r.ana2.want(200, "LOCK", "/s/f", "", submit)
	r.ana.shows("/s/f", "<D:timeout>Second-3", true)
	r.ana2.want(204, "PUT", "/s/f", "x", submit)
	r.stores(maxSingles + 5001)
	r.ana.want(204, "UNLOCK", "/s/f", "", unlock)
	r.stores(maxSingles + 5000)
	testenv.Await(t, "the end of the pin", func() bool { return !r.pinned("f") })
	if !r.pinned("0") {
		t.Error("another pin has ended too")
	}
}

func TestExpiredLocksLeaveTheirPages(t *testing.T) {
	r := newRig(t)
	r.fillPages(20, -time.Second)
	r.ana.lock("/s/f")
	r.stores(1)
}

func TestConcurrentChangesOfAPageAreKept(t *testing.T) {
	r := newRig(t)
	var wg sync.WaitGroup
	for i := range 32 {
		wg.Go(func() {
			l := &lock{Token: lockID{0, byte(i)}.token(), Expires: time.Now().Add(time.Hour).UnixNano()}
			if err := r.store(i%2).write(t.Context(), &storedLocks{singles: slices.Repeat(lockTable{{}}, maxSingles)}, l); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	r.stores(32)
}

func TestLockOfAnEarlierRelease(t *testing.T) {
	r := newRig(t)
	r.ana.want(201, "PUT", "/s/a", "")
	token := newToken()
	value, _ := hex.DecodeString(fmt.Sprintf("a301811b41a0370c3d9f4277031903e8041b%016x", time.Now().Add(time.Hour).UnixNano()))
	r.must(r.records().Set(t.Context(), "trusted.webdav.lock."+token, value, 0))
	r.ana.want(423, "PUT", "/s/a", "")
	r.ana.want(200, "LOCK", "/s/a", "", "If: (<"+token+">)")
	r.ana.want(204, "UNLOCK", "/s/a", "", "Lock-Token: <"+token+">")
	r.stores(0)
}

func FuzzLockPage(f *testing.F) {
	f.Add(encodePage(lockTable{{Token: newToken(), Path: lockPath{1}}}))
	f.Fuzz(func(t *testing.T, value []byte) {
		locks := decodePage(value)
		if !slices.EqualFunc(locks, decodePage(encodePage(locks)), func(a, b *lock) bool { return a.Token == b.Token && a.Expires == b.Expires }) {
			t.Error("the page does not survive encoding")
		}
	})
}
