package localcopy

import (
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	model "github.com/unum-os/unum/internal/fs/offline/offlinetest"
)

// A killed daemon's successor has the changes since the last save, once each and under the same IDs.
func TestUnsavedChangesOutliveTheDaemon(t *testing.T) {
	memory, err := fusefs.NewMemory()
	must(t, err)
	memory.Discard()
	l := newVolume(t).laptop()
	l.redoLog = memory.Log(0)
	must(t, l.Sync())
	l.reboot(l.disk.Clone())
	l.Disconnect()
	change := func(op meta.Op) ids.Inode {
		id, err := l.change(op)
		must(t, err)
		return id
	}
	create := func(name string) ids.Inode {
		return change(meta.Op{Kind: meta.OpCreate, Parent: ids.RootInode, Name: name, Mode: syscall.S_IFREG | 0o644})
	}
	// kill restarts from the disk as it is now, with the memory as it was before between.
	kill := func(between func()) {
		want := l.tree()
		memory, err = memory.Copy()
		must(t, err)
		memory.Discard()
		between()
		l.redoLog = memory.Log(0)
		l.reboot(l.disk.Clone())
		must(t, l.RedoFailure())
		must(t, model.Equal(l.tree(), want))
	}
	log := create("log")
	must(t, l.Sync())
	for _, between := range []func(){func() {}, func() { must(t, l.Sync()) }} { // the latter: before the entries are dropped
		change(meta.Op{Kind: meta.OpWrite, Ino: log, Off: AtEnd, Value: []byte("line\n")})
		l.View.Now()
		id := create("new")
		change(meta.Op{Kind: meta.OpWrite, Ino: id, Value: []byte("saved")})
		change(meta.Op{Kind: meta.OpRename, Parent: ids.RootInode, Name: "new", ToParent: ids.RootInode, ToName: "thesis"})
		kill(between)
		if a, err := l.View.Lookup(Link{ids.RootInode, "thesis"}); err != nil || a.Ino != id {
			t.Errorf("the file has the ID %d, the kernel knows %d: %v", a.Ino, id, err)
		}
	}
	kill(func() {})
	l.comeHome()
}

// A change can concern what was fetched a moment ago, and a later one must not wait for the disk.
func TestChangesOfFetchedFilesOutliveTheDaemon(t *testing.T) {
	memory, err := fusefs.NewMemory()
	must(t, err)
	memory.Discard()
	v := newVolume(t)
	l, other := v.laptop(), v.peer()
	l.redoLog = memory.Log(0)
	must(t, l.Sync())
	l.reboot(l.disk.Clone())
	l.Disconnect()
	must(t, l.Sync())
	created, err := other.do(meta.Op{Kind: meta.OpCreate, Parent: ids.RootInode, Name: "log", Mode: syscall.S_IFREG | 0o644})
	must(t, err)
	must(t, l.Fetcher.FetchName(t.Context(), Link{ids.RootInode, "log"}))
	id := l.View.IDOf(created.Ino)
	must(t, l.Fetcher.Fill(t.Context(), id))
	write := func() (batches uint64) {
		_, err := l.change(meta.Op{Kind: meta.OpWrite, Ino: id, Off: AtEnd, Value: []byte("line\n")})
		must(t, err)
		return l.store.saved
	}
	first := write()
	l.Editor.SetBuilt(id, true)
	if write() != first {
		t.Error("the second change has caused a save")
	}
	want := l.tree()
	memory, err = memory.Copy()
	must(t, err)
	memory.Discard()
	l.redoLog = memory.Log(0)
	l.reboot(l.disk.Clone())
	must(t, l.RedoFailure())
	must(t, model.Equal(l.tree(), want))
	l.comeHome()
}
