package meta

import (
	"fmt"
	"runtime"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

func TestSmallFilesReadFewKeys(t *testing.T) {
	const files = 500
	for _, c := range []struct {
		name                string
		extent              func(i int) Extent
		write, list, unlink uint64 // keys for each ten files
	}{
		{"inline", func(int) Extent { return Extent{Len: 1, Data: []byte{1}} }, 10, 0, 40},
		{"ten in a block", func(i int) Extent { return Extent{Len: 1, Block: numbered(i / 10), From: uint32(i % 10)} }, 11, 1, 61},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newReplica(t)
			defer r.close()
			var writes, unlinks []Op
			for i := range files {
				writes = append(writes, Op{Kind: OpWrite, Ino: r.create(1, fmt.Sprint(i), sIFREG), Extents: []Extent{c.extent(i)}})
				unlinks = append(unlinks, Op{Kind: OpUnlink, Parent: 1, Name: fmt.Sprint(i)})
			}
			reads := func(what string, each uint64, do func()) {
				before := kv.KeysRead()
				do()
				if got, most := kv.KeysRead()-before, each*files/10+30; got > most {
					t.Errorf("%s has read %d keys, want at most %d", what, got, most)
				}
				r.checkIndex()
			}
			reads("writing", c.write, func() { r.ops(r.session, writes...) })
			reads("listing the blocks", c.list, func() {
				if err := r.view().Blocks(ids.BlockName{}, func(ids.BlockName, uint32) bool { return true }); err != nil {
					t.Error(err)
				}
			})
			reads("deleting", c.unlink, func() { r.ops(r.session, unlinks...) })
			if listed, _, err := r.view().Inside(0, 1); len(listed) > 0 || err != nil {
				t.Errorf("deleted files are listed for packing: %v, %v", listed, err)
			}
		})
	}
}

// BenchmarkSmallFiles creates and deletes files of 1 KiB in batches, as a client sends them, without and with the index.
func BenchmarkSmallFiles(b *testing.B) {
	const files, together = 2000, 250
	for _, rules := range []uint8{indexRules - 1, indexRules} {
		for _, what := range []string{"inline", "block"} {
			b.Run(fmt.Sprintf("%s/rules=%d", what, rules), func(b *testing.B) {
				o := &pebble.Options{FS: vfs.NewMem(), Logger: quiet{}, FormatMajorVersion: pebble.FormatNewest, MemTableSize: 8 << 20, CacheSize: 48 << 20}
				o.Levels[0].FilterPolicy = bloom.FilterPolicy(10) // as in multiraft
				db, err := pebble.Open("", o)
				if err != nil {
					b.Fatal(err)
				}
				r := &replica{t: b, db: db}
				defer r.close()
				c := Command{Rules: rules, Session: r.open(1, 1), Brief: true}
				sums := map[string]float64{}
				measure := func(phase string, ops []Op) {
					var commands [][]byte
					for c.Ops = range slices.Chunk(ops, len(ops)/files*together) {
						c.Seq, c.Acked = c.Seq+1, c.Seq+1
						commands = append(commands, wire.MustMarshal(c))
					}
					var before, after runtime.MemStats
					runtime.ReadMemStats(&before)
					keys, began := kv.KeysRead(), processor(b)
					for _, command := range commands {
						if res := r.raw(command); res.Err != 0 || res.Ops[0].Err != 0 {
							b.Fatalf("%+v", res)
						}
					}
					sums[phase+"-cpu-ns/file"] += float64(processor(b) - began)
					runtime.ReadMemStats(&after)
					sums[phase+"-keys/file"] += float64(kv.KeysRead() - keys)
					sums[phase+"-allocs/file"] += float64(after.Mallocs - before.Mallocs)
					r.log = nil
				}
				for b.Loop() {
					first := r.apply(Command{Rules: rules, Session: c.Session, Ops: []Op{{Kind: OpReserve, Len: files}}}).Ops[0].Ino
					var creates, deletes []Op
					for i := range files {
						ino := first + ids.Inode(i)
						name, e := fmt.Sprint("file-", ino), Extent{Len: 1024, Data: make([]byte, 1024)}
						if what == "block" {
							e = Extent{Len: 1024, Block: numbered(int(ino) / 128), From: uint32(ino) % 128 * 1024}
						}
						creates = append(creates, Op{Kind: OpCreate, Ino: ino, Parent: 1, Name: name, Mode: sIFREG | 0o644}, Op{Kind: OpWrite, Ino: ino, Extents: []Extent{e}})
						deletes = append(deletes, Op{Kind: OpUnlink, Parent: 1, Name: name})
					}
					measure("create", creates)
					measure("delete", deletes)
				}
				for unit, sum := range sums {
					b.ReportMetric(sum/files/float64(b.N), unit)
				}
			})
		}
	}
}
