package localcopy

import (
	"archive/tar"
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	model "github.com/unum-os/unum/internal/fs/offline/offlinetest"
)

var update = flag.Bool("update", false, "rewrite testdata")

func inode(s side, p string) ids.Inode { return ids.Inode(s.tree()[p].Ino) }

func TestPowerLossKeepsAPrefix(t *testing.T) {
	for seed := range uint64(20) {
		r := &trial{rand.New(rand.NewPCG(seed, 1)), t, nil}
		cluster, l := away(t, "write a 0")
		r.work(l, model.Names, 8)
		must(t, l.Sync())
		states := []string{l.tree().String()}
		for range 4 {
			r.work(l, model.Names, 1)
			l.sweep()
			states = append(states, l.tree().String())
		}
		l.reboot(l.disk.Crash(seed))
		survived := l.tree()
		if !slices.Contains(states, survived.String()) {
			t.Fatalf("seed %d: the laptop never had this:\n%v", seed, survived)
		}
		l.comeHome()
		must(t, model.Equal(survived, cluster.tree()))
	}
}

// Writes, holes and truncations around chunk borders give the bytes of a plain file, here and in the volume.
func TestContent(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	cluster, l := away(t, "write a 0")
	id, want := inode(l, "a"), []byte("0")
	offset := func() int { return max(r.IntN(5)*chunkSize+r.IntN(7)-3+r.IntN(2)*1000, 0) }
	for i := range 300 {
		a, b := offset(), offset()
		op := meta.Op{Kind: meta.OpPunch, Ino: id, Off: uint64(a), Len: uint64(b)}
		switch r.IntN(3) {
		case 0:
			clear(want[min(a, len(want)):min(a+b, len(want))])
		case 1:
			op = meta.Op{Kind: meta.OpSetAttr, Ino: id, Mask: meta.SetSize, Size: uint64(a)}
			want = append(want, make([]byte, a)...)[:a]
		case 2:
			op.Kind, op.Value = meta.OpWrite, bytes.Repeat([]byte{byte(i % 7)}, b/2+1)
			want = append(want, make([]byte, max(a+len(op.Value)-len(want), 0))...)
			copy(want[a:], op.Value)
		}
		_, err := l.Editor.Apply(op)
		if must(t, err); l.tree()["a"].Data != string(want) {
			t.Fatalf("step %d: wrong content on the laptop", i)
		}
		if r.IntN(3) == 0 {
			must(t, l.Reintegrator.Run(t.Context(), false))
			if l.sweep(); cluster.tree()["a"].Data != string(want) {
				t.Fatalf("step %d: wrong content in the volume", i)
			}
		}
	}
}

func TestOnlyChangedChunksAreSent(t *testing.T) {
	_, l := away(t, "write a "+strings.Repeat("x", 8*chunkSize))
	_, err := l.Editor.Apply(meta.Op{Kind: meta.OpWrite, Ino: inode(l, "a"), Off: 3 * chunkSize, Value: []byte("y")})
	must(t, err)
	if _, bytes := l.Reintegrator.Backlog(); bytes != chunkSize {
		t.Errorf("%d bytes are waiting", bytes)
	}
	if l.comeHome(); l.link.stored != chunkSize {
		t.Errorf("%d bytes were sent", l.link.stored)
	}
}

// The cluster removes a file and collects its blocks, while the laptop changes only the end of it.
func TestBlocksCollectedMeanwhile(t *testing.T) {
	cluster, l := away(t, "")
	large := strings.Repeat("x", 3*chunkSize)
	script(t, l, "write a "+large)
	must(t, l.Reintegrator.Run(t.Context(), false))
	script(t, l, "append a L")
	script(t, cluster, "remove a")
	clear(cluster.blocks)
	l.comeHome()
	expect(t, cluster, "a!="+large+"L")
}

func TestRefusedChangesStay(t *testing.T) {
	for _, class := range []errs.Class{errs.Unauthorized, errs.NoSpace} {
		cluster, l := away(t, "mkdir d; write old 0")
		script(t, l, "write a 1; mkdir d/e; write d/e/b 2; rename old d/e/old; write c 3")
		closed := inode(cluster, "d")
		l.link.judge = func(op meta.Op) error {
			if op.Parent == closed {
				return class.Err()
			}
			return nil
		}
		err := l.Reintegrator.Run(t.Context(), false)
		if r, ok := errors.AsType[*RefusedError](err); !ok || r.Path != "/d/e" || !errs.Has(err, class) || l.Connect() {
			t.Fatalf("Reintegrate: %v", err)
		}
		expect(t, cluster, "a=1 c=3 d/ old=0")
		if c := l.Reintegrator.Changes(); len(c) != 3 || c[0].Refused == nil || c[2].From != "/old" {
			t.Errorf("changes: %+v", c)
		}
		if got := exported(t, l); got != "v/d/e= v/d/e/b=2 v/d/e/old=0 " {
			t.Errorf("exported: %s", got)
		}
		want := "a=1 c=3 d/ d/e/ d/e/b=2 d/e/old=0"
		if l.link.judge = nil; class == errs.Unauthorized {
			want = "a=1 c=3 d/ old=0"
			must(t, l.Reintegrator.Discard())
			expect(t, l, want)
		}
		l.comeHome()
		expect(t, cluster, want)
	}
}

func refuseNames(l *laptop, prefix string, class errs.Class) {
	l.link.judge = func(op meta.Op) error {
		if strings.HasPrefix(op.Name, prefix) {
			return class.Err()
		}
		return nil
	}
}

func TestFullVolumeKeepsWhatTheNewFilesReplace(t *testing.T) {
	cluster, l := away(t, "write loose 0; write ref 0")
	script(t, l, "write pack L; replace ref L; remove loose")
	refuseNames(l, "pack", errs.NoSpace)
	for range 2 {
		if err := l.Reintegrator.Run(t.Context(), false); !errs.Has(err, errs.NoSpace) {
			t.Fatalf("Reintegrate: %v", err)
		}
		expect(t, cluster, "loose=0 ref=0")
	}
}

func TestRefusalsDoNotStarveOtherChanges(t *testing.T) {
	cluster, l := away(t, "")
	for i := range 2*maxRefusals + 1 {
		script(t, l, fmt.Sprintf("write bad%d L", i))
	}
	script(t, l, "write good L")
	refuseNames(l, "bad", errs.Unauthorized)
	for range 3 {
		if l.Reintegrator.Run(t.Context(), true) == nil {
			t.Fatal("no refusal is reported")
		}
	}
	expect(t, cluster, "good=L")
}

// What was not flushed before a crash is lost as on any node. The laptop must not go on showing it.
func TestCrashWhileConnected(t *testing.T) {
	_, l := away(t, "write a 0; write b 0")
	l.comeHome()
	script(t, l, "write new L; append a L; replace b L")
	must(t, l.Sync())
	l.reboot(l.disk.Crash(0))
	l.Disconnect()
	expect(t, l, "a=0 b=0")
	l.comeHome()
}

// Another node takes the lease and writes just before this one does.
func TestInterleavedWriteDropsTheContent(t *testing.T) {
	cluster, l := away(t, "write a 00")
	l.comeHome()
	op := meta.Op{Kind: meta.OpWrite, Ino: inode(l, "a"), Value: []byte("L")}
	must(t, l.Follower.Follow(t.Context(), op, false, func() (meta.Attr, error) {
		script(t, cluster, "write a CC")
		l.link.recalls++
		_, err := l.link.do(op)
		return meta.Attr{}, err
	}))
	expect(t, l, "a=?")
}

// A mapping's page comes back during a write. The volume may have applied it before or after the write.
func TestWriteBackDuringAWrite(t *testing.T) {
	for _, c := range []struct {
		off        uint64
		page, want string
	}{
		{0, "0M00", "a=?"},
		{0, "ML00", "a=ML00"},
		{2, "MM", "a=0LMM"},
	} {
		_, l := away(t, "write a 0000")
		l.comeHome()
		write := meta.Op{Kind: meta.OpWrite, Ino: inode(l, "a"), Off: 1, Value: []byte("L")}
		page := meta.Op{Kind: meta.OpWrite, Ino: write.Ino, Off: c.off, Value: []byte(c.page)}
		must(t, l.Follower.Follow(t.Context(), write, false, func() (meta.Attr, error) {
			_, err := l.link.do(write)
			must(t, err)
			return meta.Attr{}, l.Follower.Follow(t.Context(), page, true, func() (meta.Attr, error) {
				_, err := l.link.do(page)
				return meta.Attr{}, err
			})
		}))
		l.Disconnect()
		must(t, l.View.Check(write.Ino))
		expect(t, l, c.want)
	}
}

// After a lost session, the volume's older state must not displace the changes that were lost with it.
func TestLostSessionKeepsTentativeChanges(t *testing.T) {
	cluster, l := away(t, "write a 0")
	l.comeHome()
	flushed := len(cluster.log)
	script(t, l, "append a L")
	cluster.rewind(flushed)
	l.link.lost = true
	_, err := l.Fetcher.Restat(t.Context(), inode(l, "a"))
	must(t, err)
	l.Follower.Confirm(l.View.Now())
	l.Disconnect()
	l.link.lost = false
	l.comeHome()
	expect(t, cluster, "a=0L")
}

func exported(t *testing.T, l *laptop) (files string) {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	must(t, cmp.Or(l.Reintegrator.Export(w, "/v"), w.Close()))
	r := tar.NewReader(&b)
	for h, err := r.Next(); err != io.EOF; h, err = r.Next() {
		data, readErr := io.ReadAll(r)
		must(t, cmp.Or(err, readErr))
		files += fmt.Sprintf("%s=%s ", h.Name, data)
	}
	return files
}

func TestLockedFileWaits(t *testing.T) {
	cluster, l := away(t, "write a 0")
	lock := func(kind uint32) {
		_, err := cluster.do(meta.Op{Kind: meta.OpSetLock, Ino: inode(cluster, "a"), Lock: &meta.Lock{Kind: meta.LockFlock, Type: kind}})
		must(t, err)
	}
	script(t, l, "write a L")
	lock(syscall.F_RDLCK)
	if err := l.Reintegrator.Run(t.Context(), false); !errs.Has(err, errs.LockHeld) {
		t.Fatalf("Reintegrate: %v", err)
	}
	lock(syscall.F_UNLCK)
	l.comeHome()
	expect(t, cluster, "a=L")
}

func TestCacheTooSmall(t *testing.T) {
	data := strings.Repeat("x", 40_000)
	_, l := away(t, fmt.Sprintf("write a %s; write b %[1]s; write c %[1]s; write d %[1]s", data))
	script(t, l, "append d L")
	reports, _, err := l.Hoard.Refresh(t.Context(), 1, 60_000)
	if k := reports[0]; err != nil || k.Files != 1 || k.Missing != 3 || !errors.Is(k.Problems[0].Err, errNoRoom) {
		t.Fatalf("%+v, %v", k, err)
	}
	l.sweep()
	before := l.Evictor.Usage()
	for _, v := range l.Evictor.Victims() {
		l.Evictor.Evict(v)
	}
	if l.sweep(); before-l.Evictor.Usage() != 80_000 {
		t.Errorf("the cache shrank from %d to %d bytes", before, l.Evictor.Usage())
	}
	expect(t, l, "a="+data+" b=? c=? d="+data+"L")
	if _, err := l.View.Read(inode(l, "b"), nil, 0); errs.Errno(err) != syscall.ENETDOWN {
		t.Errorf("reading what is not cached: %v", err)
	}
}

func TestFullLocalDisk(t *testing.T) {
	_, l := away(t, "write a 0")
	l.disk.SetSize(diskReserve / 2)
	if _, err := l.Editor.Apply(meta.Op{Kind: meta.OpWrite, Ino: inode(l, "a"), Value: make([]byte, 2*spaceCheck)}); !errs.Has(err, errs.NoSpace) {
		t.Errorf("write: %v", err)
	}
	expect(t, l, "a=0")
}

// A write to a file that is not cached cannot be carried over a disconnection, and programs must learn that.
func TestUncachedWriteIsReportedLost(t *testing.T) {
	cluster := newVolume(t).peer()
	l := cluster.laptop()
	script(t, cluster, "write log 0")
	must(t, l.Fetcher.Fill(t.Context(), ids.RootInode))
	flushed, id := len(cluster.log), inode(l, "log")
	script(t, l, "append log L")
	l.Disconnect()
	cluster.rewind(flushed)
	_, err := l.Editor.Apply(meta.Op{Kind: meta.OpRename, Parent: ids.RootInode, Name: "log", ToParent: ids.RootInode, ToName: "good"})
	if l.Follower.Covers(id) || !errs.Has(l.View.Check(id), errs.IO) || !errs.Has(err, errs.IO) {
		t.Errorf("covered %v, check %v, rename %v", l.Follower.Covers(id), l.View.Check(id), err)
	}
	l.comeHome()
	expect(t, cluster, "log=0")
	must(t, l.View.Check(id))
}

// sample returns the records of a Copy that has one of everything.
func sample(t *testing.T) (records [][2][]byte) {
	cluster, l := away(t, "mkdir d; write d/a base; write b 0")
	script(t, l, "write d/a L")
	script(t, cluster, "write d/a C")
	l.comeHome()
	script(t, l, "rename b c")
	l.Disconnect()
	script(t, l, "symlink s c")
	l.pending.intent = &intent{Number: 7, Effects: []effect{{At: &Link{1, "c"}}, {ID: 1, Remote: 1, Sent: &version{}, Guarded: true}}}
	l.SetRoute([]Hop{{Name: "v"}})
	for _, n := range l.Copy.tree.nodes {
		n.Used = 1
		l.Copy.tree.markUnsaved(n)
	}
	must(t, l.Sync())
	it, err := l.store.db.NewIter(nil)
	must(t, err)
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		records = append(records, [2][]byte{slices.Clone(it.Key()), slices.Clone(it.Value())})
	}
	return records
}

const golden = "testdata/format1.txt"

func goldenRecords(t testing.TB, each func(k, v []byte)) {
	text, err := os.ReadFile(golden)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		var k, v []byte
		if _, err := fmt.Sscanf(line, "%x %x", &k, &v); err != nil {
			t.Fatal(err)
		}
		each(k, v)
	}
}

func TestStoredFormat(t *testing.T) {
	if *update {
		var text []byte
		for _, r := range sample(t) {
			text = fmt.Appendf(text, "%x %x\n", r[0], r[1])
		}
		must(t, os.WriteFile(golden, text, 0o644))
	}
	_, l := away(t, "")
	must(t, l.Sync())
	goldenRecords(t, func(k, v []byte) { must(t, l.store.db.Set(k, v, nil)) })
	l.reboot(l.disk)
	expect(t, l, "c=0 d/ d/a=C d/a!=L s=c:777")
	got := fmt.Sprint(l.Reintegrator.Changes(), l.Conflicts.List()[0].Path, l.Conflicts.List()[0].HasBase, l.Route()[0].Name, l.pending.intent.Number, len(l.Copy.tree.at(Link{1, "c"}).Stamps))
	if want := "[{renamed /c /b 0 <nil>} {created /s  0 <nil>}]/d/atruev7 1"; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

// No record makes the loader panic, or leaves a change without its directory.
func FuzzRecord(f *testing.F) {
	goldenRecords(f, func(k, v []byte) { f.Add(k, v) })
	f.Fuzz(func(t *testing.T, k, v []byte) {
		_, l := away(t, "")
		if l.loadRecord(&header{}, k, v) != nil {
			return
		}
		for link := range l.pending.changes {
			if l.Copy.tree.nodes[link.Dir] == nil {
				t.Errorf("accepted a change in the unknown directory %d", link.Dir)
			}
		}
	})
}
