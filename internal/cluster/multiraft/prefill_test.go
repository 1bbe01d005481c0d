package multiraft

import (
	"bytes"
	"encoding/binary"
	"io"
	"log/slog"
	"runtime"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
)

// A log that is synced often has room ahead, one that is written in large pieces has none, and
// what was written is whole in both. On a full disk there is none either, and syncs succeed.
func TestLogIsFilledAhead(t *testing.T) {
	for _, c := range []struct {
		name  string
		piece int
		fails bool
		ahead bool
	}{{"small", 100, false, true}, {"large", logSmall + 1, false, false}, {"full", 100, true, false}} {
		fs := disk.FS(disk.NewMem())
		f, err := aheadFS{fs}.Create("1.log", "pebble-wal")
		if err != nil {
			t.Fatal(err)
		}
		if c.fails {
			f.(*aheadFile).File = noRoom{f.(*aheadFile).File}
		}
		var want []byte
		for i := range 5 {
			p := bytes.Repeat([]byte{byte(i + 1)}, c.piece)
			if _, err := f.Write(p); err != nil {
				t.Fatal(err)
			}
			if err := f.SyncData(); err != nil {
				t.Errorf("%s: %v", c.name, err)
			}
			want = append(want, p...)
		}
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
		r, err := fs.Open("1.log")
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(r)
		if err != nil || !bytes.HasPrefix(got, want) || len(bytes.TrimLeft(got[len(want):], "\x00")) > 0 || len(got) > len(want) != c.ahead {
			t.Errorf("%s: %d bytes for %d written, %v", c.name, len(got), len(want), err)
		}
	}
}

// A sync costs a second flush of the disk if the file has grown since the last one. That must be rare,
// also in the files that the engine uses again.
func TestCommitsRarelyChangeTheLogsSize(t *testing.T) {
	const commits = 10_000
	fs := &growthFS{FS: disk.NewMem()}
	db, _, err := openDB(aheadFS{thriftyFS{fs}}, "log", nil, memtableBytes, nil, slog.New(slog.DiscardHandler), func(err error) { t.Error(err) })
	if err != nil {
		t.Fatal(err)
	}
	for i := range commits {
		if err := db.Set(binary.BigEndian.AppendUint32(nil, uint32(i)), make([]byte, 4096), pebble.Sync); err != nil {
			t.Fatal(err)
		}
		for db.Metrics().Flush.NumInProgress > 0 { // so that its log can be reused, however slow the machine is
			runtime.Gosched()
		}
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	t.Logf("%d of %d syncs changed the file's metadata; %d logs were reused", fs.costly.Load(), commits, fs.reused.Load())
	if fs.reused.Load() == 0 || fs.costly.Load() > commits/40 {
		t.Fail()
	}
}

// growthFS counts the syncs of the engine's logs that have to write the file's metadata.
type growthFS struct {
	disk.FS
	costly, reused atomic.Int64
}

func (d *growthFS) Create(name string, c vfs.DiskWriteCategory) (disk.File, error) {
	f, err := d.FS.Create(name, c)
	if err != nil || c != engineLog {
		return f, err
	}
	return &growthFile{File: f, fs: d}, nil
}

func (d *growthFS) ReuseForWrite(old, name string, c vfs.DiskWriteCategory) (disk.File, error) {
	d.reused.Add(1)
	f, err := d.FS.ReuseForWrite(old, name, c)
	if err != nil {
		return nil, err
	}
	return &growthFile{File: f, fs: d, size: writtenSize(f)}, nil
}

type growthFile struct {
	disk.File
	fs   *growthFS
	size int64 // at the last sync
}

func (f *growthFile) SyncData() error {
	if size := writtenSize(f.File); size != f.size {
		f.size = size
		f.fs.costly.Add(1)
	}
	return f.File.SyncData()
}

// noRoom is a file that cannot be filled ahead.
type noRoom struct{ disk.File }

func (noRoom) WriteAt([]byte, int64) (int, error) { return 0, io.ErrShortWrite }
