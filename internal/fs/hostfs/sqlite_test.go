package hostfs

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// idleKernel caches nothing.
type idleKernel struct{ kernel }

func (idleKernel) InvalidateInode(ids.Inode, int64, int64) (bool, error) { return false, nil }
func (idleKernel) ExpiresNames() bool                                    { return false }
func (idleKernel) MapsDirect() bool                                      { return false }

func TestViewAndItsNodeTakeTurnsOnAnSQLiteIndex(t *testing.T) {
	s, dir := serve(t)
	v := newView(New(Config{RPC: &lossy{s: s}, Down: func(ids.Node) bool { return false }}), 1, Person{}, nil, (*fusefs.Memory)(nil).Log(0))
	v.kernel = idleKernel{}
	defer v.close()
	e, first, err := v.Create(t.Context(), vfs.Request{}, ids.RootInode, "db-shm", 0o600, unix.O_RDWR)
	if err != nil {
		t.Fatal(err)
	}
	ino := e.Attr.Ino
	second, err := v.Open(t.Context(), vfs.Request{}, ino, unix.O_RDWR, false)
	if err != nil {
		t.Fatal(err)
	}
	local, err := os.OpenFile(dir+"/db-shm", os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer local.Close()
	there := func(how int16) error {
		return unix.FcntlFlock(local.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: how, Start: 128, Len: 1})
	}
	here := func(fh uint64, how uint32) error { // each handle has its own owner
		return v.SetLock(t.Context(), vfs.Request{}, ino, fh, meta.Lock{Owner: fh, Type: how, Start: 128, End: 128}, false)
	}
	closeHere := func(fh uint64) {
		v.Flush(t.Context(), vfs.Request{}, ino, fh, fh)
		v.Release(ino, fh, fh, false)
	}
	want := func(what string, got, want error) {
		t.Helper()
		if got != want {
			t.Errorf("%s: %v, want %v", what, got, want)
		}
	}
	want("the node comes first", there(unix.F_RDLCK), nil)
	want("the view joins the node", here(first.Handle, unix.F_RDLCK), unix.EAGAIN)
	want("the node leaves", there(unix.F_UNLCK), nil)
	want("the view builds the index", here(first.Handle, unix.F_WRLCK), nil)
	want("the view uses it", here(first.Handle, unix.F_RDLCK), nil)
	if l, err := v.GetLock(t.Context(), vfs.Request{}, ino, second.Handle, meta.Lock{Owner: second.Handle, Type: unix.F_WRLCK, Start: 128, End: 128}); err != nil || l.Type != unix.F_RDLCK || l.Start != 128 {
		t.Errorf("a second program of the view finds %+v, %v", l, err)
	}
	want("it builds the index anew", here(second.Handle, unix.F_WRLCK), unix.EAGAIN)
	want("it joins the first", here(second.Handle, unix.F_RDLCK), nil)
	closeHere(first.Handle)
	want("the node joins the second program", there(unix.F_RDLCK), unix.EAGAIN)
	closeHere(second.Handle)
	want("the node comes last", there(unix.F_WRLCK), nil)
}

// The kernel splits a cached write at the end of a page, and another node's append can come between the parts.
func TestAppendsBypassThePageCache(t *testing.T) {
	v := &view{kernel: idleKernel{}}
	for flags, want := range map[uint32]bool{unix.O_WRONLY | unix.O_APPEND: true, unix.O_RDWR | unix.O_APPEND: true, unix.O_RDONLY | unix.O_APPEND: false, unix.O_RDWR: false} {
		if got := v.bypasses(flags); got != want {
			t.Errorf("flags %#o: %v", flags, got)
		}
	}
}
