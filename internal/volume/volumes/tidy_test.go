package volumes

import (
	"log/slog"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
)

// The tidier reads no extents for data that was moved right after it was written, or that is little beside them.
func TestTidierFollowsMoves(t *testing.T) {
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	const ino, extents = ids.RootInode + 1, 5000
	write := meta.Op{Kind: meta.OpWrite, Ino: ino}
	for i := range uint64(extents) {
		write.Extents = append(write.Extents, meta.Extent{Off: i, Len: 1, Block: &ids.BlockName{byte(i), byte(i >> 8)}})
	}
	b := db.NewIndexedBatch()
	for i, c := range []meta.Command{{Open: &meta.OpenSession{Node: 1}}, {Session: 1, Ops: []meta.Op{{Kind: meta.OpCreate, Parent: ids.RootInode, Name: "f", Mode: 0o100644}, write}}} {
		new(meta.Machine).ApplyTo(b, multiraft.NewSpace(ids.RootGroup), uint64(i+1), wire.MustMarshal(c))
	}
	if err := b.Commit(nil); err != nil || db.Flush() != nil {
		t.Fatal("cannot write the state", err)
	}
	tidier := NewTidier(db, slog.New(slog.DiscardHandler))
	for age, due := range map[time.Duration]bool{0: false, time.Minute: true} {
		tidier.Moved([]meta.Folded{{Ino: ino, Bytes: tidyBytes, Ctime: time.Now().Add(-age).UnixNano()}})
		if spans := tidier.take(); (len(spans) > 0) != due {
			t.Errorf("%v after the last change: %v", age, spans)
		}
	}
	for moved, reads := range map[uint64]bool{extents: false, tidyLeast: true} {
		before := kv.KeysRead()
		if err := tidier.tidy(t.Context(), ino-ino%tidySpan, moved); err != nil || (kv.KeysRead()-before >= extents) != reads {
			t.Errorf("%d keys were read for %d moved bytes: %v", kv.KeysRead()-before, moved, err)
		}
	}
}
