package multiraft

import (
	"bytes"
	"io"
	"testing"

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

// noRoom is a file that cannot be filled ahead.
type noRoom struct{ disk.File }

func (noRoom) WriteAt([]byte, int64) (int, error) { return 0, io.ErrShortWrite }
