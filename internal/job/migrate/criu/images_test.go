package criu

import (
	"bytes"
	"os"
	"slices"
	"testing"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	filelock "github.com/checkpoint-restore/go-criu/v8/crit/images/file-lock"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/fown"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/pagemap"
	pipedata "github.com/checkpoint-restore/go-criu/v8/crit/images/pipe-data"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/regfile"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/handoff"
)

func someImages(t testing.TB) *Images {
	dir, err := os.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	im := &Images{dir}
	t.Cleanup(im.Close)
	return im
}

func (im *Images) put(t testing.TB, name string, b []byte) {
	if err := os.WriteFile(im.Path(name), b, 0o600); err != nil {
		t.Fatal(err)
	}
}

// image makes one of entries, and of bytes between them.
func image(parts ...any) []byte {
	b := []byte("somehead")
	for _, p := range parts {
		if m, is := p.(proto.Message); is {
			b, _ = appendEntry(b, m)
		} else {
			b = append(b, p.(string)...)
		}
	}
	return b
}

func somePageMap(pages uint64) []byte {
	entry := func(addr, pages uint64, flags uint32) proto.Message {
		return &pagemap.PagemapEntry{Vaddr: &addr, CompatNrPages: new(uint32(0)), NrPages: &pages, Flags: &flags}
	}
	return image(&pagemap.PagemapHead{PagesId: new(uint32(1))}, entry(1<<20, 1, pagePresent), entry(2<<20, 1, pageLazy|pagePresent), entry(3<<20, pages, pageLazy))
}

func pipes() []byte {
	return image(&pipedata.PipeDataEntry{PipeId: new(uint32(4)), Bytes: new(uint32(3))}, "abc", &pipedata.PipeDataEntry{PipeId: new(uint32(5)), Bytes: new(uint32(2))}, "de")
}

func files(path string, size *uint64) []byte {
	zero := new(uint32(0))
	return image(&fdinfo.FileEntry{Type: new(fdinfo.FdTypes_REG), Id: zero, Reg: &regfile.RegFileEntry{Id: zero, Flags: zero, Pos: new(uint64(9)), Name: &path, Size: size,
		Fown: &fown.FownEntry{Uid: zero, Euid: zero, Signum: zero, PidType: zero, Pid: zero}}})
}

func TestImages(t *testing.T) {
	im := someImages(t)
	im.put(t, "pagemap-1.img", somePageMap(2))
	if runs, err := im.Lazy(1); err != nil || !slices.Equal(runs, []Run{{3 << 20, 2 * uint64(os.Getpagesize())}}) {
		t.Errorf("%v, %v", runs, err)
	}
	for _, b := range [][]byte{somePageMap(1 << 60), somePageMap(2)[:len(somePageMap(2))-1], []byte("some")} {
		im.put(t, "pagemap-1.img", b)
		if runs, err := im.Lazy(1); !errs.Has(err, errs.Corrupt) {
			t.Errorf("%x: %v, %v", b, runs, err)
		}
	}

	im.put(t, "pipes-data.img", pipes())
	for ino, want := range map[uint64]string{4: "abc", 5: "de", 6: ""} {
		if got, err := im.Unread(ino); err != nil || string(got) != want {
			t.Errorf("pipe %d: %q, %v", ino, got, err)
		}
	}

	for shared, size := range map[bool]*uint64{false: new(uint64(7)), true: nil} {
		im.put(t, "files.img", files("/a\xff", new(uint64(7))))
		err := im.Refile(func(path string) (string, bool) { return path + "/b", shared })
		if got, _ := os.ReadFile(im.Path("files.img")); err != nil || !bytes.Equal(got, files("/a\xff/b", size)) {
			t.Errorf("%q, %v", got, err)
		}
	}

	for _, l := range []handoff.Lock{{Kind: handoff.Posix, Start: 10, End: 19, Write: true}, {Kind: handoff.OFD, Start: 5, End: 1<<63 - 1}} {
		if err := im.AddLocks([]handoff.Lock{l}); err != nil {
			t.Fatal(err)
		}
	}
	var got [][4]int64
	e, _ := im.open("filelocks.img")
	for l := new(filelock.FileLockEntry); e.next(l); {
		got = append(got, [4]int64{int64(l.GetFlag()), int64(l.GetType()), l.GetStart(), l.GetLen()})
	}
	if e.err != nil || !slices.Equal(got, [][4]int64{{1, unix.F_WRLCK, 10, 10}, {4, unix.F_RDLCK, 5, 0}}) {
		t.Errorf("%v, %v", got, e.err)
	}
}

// FuzzImages has any bytes be each image that is read.
func FuzzImages(f *testing.F) {
	for _, b := range [][]byte{nil, somePageMap(2), somePageMap(1<<52 - 1), pipes(), files("/a", nil), image("\xff\xff\xff\xff")} {
		f.Add(b)
	}
	im := someImages(f)
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, name := range []string{"pagemap-1.img", "mm-1.img", "pipes-data.img", "files.img", "filelocks.img", "pstree.img"} {
			im.put(t, name, b)
		}
		lazy, lerr := im.Lazy(1)
		wiped, werr := im.Wiped(1)
		for _, r := range append(lazy, wiped...) {
			if r.Addr+r.Size < r.Addr {
				t.Errorf("%+v reaches beyond the last address", r)
			}
		}
		unread, uerr := im.Unread(5)
		if !bytes.Contains(b, unread) {
			t.Errorf("%q was never in the pipe", unread)
		}
		same := func(path string) (string, bool) { return path, false }
		rerr := im.Refile(same)
		if rerr == nil && im.Refile(same) != nil {
			t.Error("what was written cannot be read")
		}
		_, ferr := im.Footprint()
		for _, err := range []error{lerr, werr, uerr, rerr, ferr, im.AddLocks([]handoff.Lock{{Kind: handoff.Flock}})} {
			if err != nil && !errs.Has(err, errs.Corrupt) {
				t.Error(err)
			}
		}
	})
}
