package sitefs

import (
	"reflect"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

var sample = &mount{number: ids.FirstRemote + 2, volume: 7}

func here(n ids.Inode) ids.Inode  { return sample.number.Inode(n) }
func there(n ids.Inode) ids.Inode { return sample.volume.Inode(n) }

func TestOutgoingLeavesTheOriginal(t *testing.T) {
	request := func(v ids.Volume) server.ApplyRequest {
		return server.ApplyRequest{Caller: server.Caller{Group: v.Group()}, Judged: &server.Judged{Ino: v.Inode(3), ToIno: meta.NoInode},
			Ops: []meta.Op{{Parent: v.Root(), Name: "f", Ino: v.Inode(3)}}}
	}
	q := request(sample.number)
	if got := sample.outgoing(q); !reflect.DeepEqual(got, new(request(sample.volume))) || !reflect.DeepEqual(q, request(sample.number)) {
		t.Errorf("%+v has become %+v", q, got)
	}
}

func TestLyingSite(t *testing.T) {
	acquire, file := server.AcquireRequest{Ino: here(5)}, meta.Attr{Ino: there(5), Mode: syscall.S_IFREG}
	list, dir := server.ReadDirRequest{Dir: here(1)}, meta.Attr{Ino: there(1), Mode: syscall.S_IFDIR}
	reserve := server.ApplyRequest{Ops: []meta.Op{{Kind: meta.OpReserve, Len: 100}}}
	if honest := (&server.AcquireReply{Attr: file}); sample.incoming(acquire, honest) != nil || honest.Attr.Ino != here(5) {
		t.Fatalf("an honest reply has become %+v", honest)
	}
	for lie, c := range map[string][2]any{
		"a local inode":           {list, &server.ReadDirReply{Attr: dir, Entries: []meta.Dirent{{Name: "f", Ino: ids.RootInode}}}},
		"another user's inode":    {list, &server.ReadDirReply{Attr: dir, Entries: []meta.Dirent{{Name: "f", Ino: (sample.number + 1).Root()}}}},
		"a path as a name":        {list, &server.ReadDirReply{Attr: dir, Entries: []meta.Dirent{{Name: "../f", Ino: there(5)}}}},
		"a listing without end":   {list, &server.ReadDirReply{Attr: dir, More: true}},
		"set-ID without a volume": {acquire, &server.AcquireReply{Attr: meta.Attr{Mode: 0o104755}}},
		"another file":            {acquire, &server.AcquireReply{Attr: dir}},
		"a short extent":          {acquire, &server.AcquireReply{Attr: file, Content: &server.Content{Extents: []meta.Extent{{Len: 9, Data: []byte{1}}}}}},
		"no result":               {reserve, &server.ApplyReply{}},
		"local numbers":           {reserve, &server.ApplyReply{Results: []meta.Result{{}}}},
		"the next volume's":       {reserve, &server.ApplyReply{Results: []meta.Result{{Ino: there(1<<40 - 1)}}}},
		"a recall elsewhere":      {nil, &server.RecallRequest{Caller: server.Caller{Group: ids.RootGroup}}},
		"a fence":                 {nil, &server.TakeoverRequest{Caller: server.Caller{Group: sample.volume.Group()}, Fences: meta.Fences{All: true}}},
	} {
		if sample.incoming(c[0], c[1]) == nil || !reflect.ValueOf(c[1]).Elem().IsZero() {
			t.Errorf("%s was accepted: %+v", lie, c[1])
		}
	}
}

func FuzzReply(f *testing.F) {
	f.Add(wire.MustMarshal(server.ApplyReply{Results: []meta.Result{{Ino: there(9), Attrs: []meta.Attr{{Ino: there(9), Mode: syscall.S_IFREG}}}}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		var r server.ApplyReply
		if wire.Unmarshal(b, &r) == nil && sample.incoming(server.ApplyRequest{Ops: []meta.Op{{Kind: meta.OpCreate}}}, &r) == nil &&
			r.Results[0].Err == 0 && r.Results[0].Ino.Volume() != sample.number {
			t.Errorf("%+v was accepted", r)
		}
	})
}
