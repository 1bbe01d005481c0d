package server

import (
	"testing"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A writer that has died with the former leader never says which files it had.
func TestUnnamedLeasesLeaveFilesIncomplete(t *testing.T) {
	l, ss, _ := leads(t, &client{}, 0)
	before := meta.Attr{Ino: 5, Mtime: clock.Wall().UnixNano()}
	ss.reported = false
	if err := l.lifecycle.endSession(ss, "unresponsive"); err != nil {
		t.Fatal(err)
	}
	copied := meta.Attr{Ino: 6, Mtime: before.Mtime, Btime: clock.Wall().UnixNano() + 1}
	if old, fresh := l.watches.fileState(&before, "", 0).Open, l.watches.fileState(&copied, "", 0).Open; !old || fresh {
		t.Errorf("the earlier file may be incomplete: %v; the later one: %v", old, fresh)
	}
}

func TestOpenFileOfDeadWriterIsIncomplete(t *testing.T) {
	l, ss, _ := leads(t, &client{}, 0)
	open, other := meta.Attr{Ino: 5000, Mtime: clock.Wall().UnixNano()}, meta.Attr{Ino: 5001, Mtime: clock.Wall().UnixNano()}
	l.mu.Lock()
	l.leases.NoteOpen(ss.id, open.Ino) // its lease has just been recalled
	l.mu.Unlock()
	if err := l.lifecycle.endSession(ss, "unresponsive"); err != nil {
		t.Fatal(err)
	}
	if a, b := l.watches.fileState(&open, "", 0).Open, l.watches.fileState(&other, "", 0).Open; !a || b {
		t.Errorf("the open file may be incomplete: %v; its neighbour: %v", a, b)
	}
}
