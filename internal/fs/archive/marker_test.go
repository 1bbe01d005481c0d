package archive

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Files that are named like a mark are backed up and received like any others; a real mark among them is found.
func TestNamesLikeAMark(t *testing.T) {
	for what, c := range map[string]struct{ mode, uid uint32 }{
		"file":                {unix.S_IFREG | 0o700, 0},
		"directory of root":   {unix.S_IFDIR | 0o755, 0},
		"directory of a user": {unix.S_IFDIR | 0o700, 1000},
	} {
		t.Run(what, func(t *testing.T) {
			w := newWorld(t)
			create := func(name string, mode, uid uint32) ids.Inode {
				ino := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: name, Mode: mode, Uid: uid})
				w.try(meta.Op{Kind: meta.OpCreate, Parent: ino, Name: nameLock, Mode: unix.S_IFREG | 0o600, Uid: uid})
				return ino
			}
			dir := plain(t)
			var since *meta.Snapshot
			for _, suffix := range []string{"", "-2", ".txt"} { // the first two are the names that the receiver chooses
				create(Unfinished+suffix, c.mode, c.uid)
				s := w.snapshot("with" + suffix)
				if err := receive(t.Context(), bytes.NewReader(w.send(s, since)), dir); err != nil {
					t.Fatal(err)
				}
				w.compare(s.Name, s, dir)
				since = &s
			}
			to, err := Open(dir, anywhere)
			if err != nil {
				t.Fatal(err)
			}
			defer to.Close()
			if empty, err := to.Empty(func(string) bool { return false }); err != nil || empty || to.Cut() {
				t.Errorf("empty %v, interrupted %v, %v", empty, to.Cut(), err)
			}
			for i := range pageNames {
				create(fmt.Sprint(Unfinished, "-1", i), c.mode, c.uid)
			}
			create(Unfinished+"-3", unix.S_IFDIR|0o700, 0)
			if err := Send(t.Context(), io.Discard, w.source(), w.snapshot("marked"), nil); err == nil || !strings.Contains(err.Error(), "not complete") {
				t.Errorf("with a mark: %v", err)
			}
		})
	}
}
