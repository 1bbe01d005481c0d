package criu

import (
	"bytes"
	"slices"
	"testing"

	core "github.com/checkpoint-restore/go-criu/v8/crit/images/criu-core"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/mm"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/pstree"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/rseq"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/vma"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// withRequired gives the required fields that a message lacks the value zero. They are all numbers.
func withRequired[M proto.Message](m M) M {
	r := m.ProtoReflect()
	for fields, i := r.Descriptor().Fields(), 0; i < fields.Len(); i++ {
		if f := fields.Get(i); f.Cardinality() == protoreflect.Required && !r.Has(f) {
			r.Set(f, f.Default())
		}
	}
	return m
}

func TestDeferKeepsWhatTheRestoreNeeds(t *testing.T) {
	im, memory := someImages(t), model{1: make([]byte, 300)}
	for i := 10; i < 40; i++ {
		memory[1][i] = byte(i)
	}
	area := func(from, to uint64, prot uint32) *vma.VmaEntry {
		return withRequired(&vma.VmaEntry{Start: new(from * pageSize), End: new(to * pageSize), Prot: &prot, Status: new(uint32(privateArea))})
	}
	const readWrite = unix.PROT_READ | unix.PROT_WRITE
	index := &pageMap{head: image(), id: 1}
	index.add(10*pageSize, pageSize, pagePresent)
	index.add(11*pageSize, 29*pageSize, pageLazy)
	encoded, _ := index.encode()
	im.put(t, pageMapName(1), encoded)
	im.put(t, index.pagesName(), bytes.Repeat([]byte{10}, int(pageSize)))
	im.put(t, treeImage, image(withRequired(&pstree.PstreeEntry{Pid: new(uint32(1)), Threads: []uint32{1, 2}})))
	im.put(t, "mm-1.img", image(withRequired(&mm.MmEntry{Vmas: []*vma.VmaEntry{area(5, 20, readWrite), area(20, 25, unix.PROT_READ), area(25, 50, readWrite)}})))
	im.put(t, "core-2.img", image(withRequired(&core.CoreEntry{ThreadCore: withRequired(&core.ThreadCoreEntry{
		RseqEntry: withRequired(&rseq.RseqEntry{RseqAbiPointer: new(31*pageSize - 32), RseqAbiSize: new(uint32(64))})})})))

	deferred, err := im.Defer(memory.read)
	if want := []Run{{11 * pageSize, 9 * pageSize}, {25 * pageSize, 5 * pageSize}, {32 * pageSize, 8 * pageSize}}; err != nil || !slices.Equal(deferred[1], want) {
		t.Fatalf("deferred %x, want %x: %v", deferred, want, err)
	}
	for _, r := range deferred[1] {
		clear(memory[1][r.Addr/pageSize:][:r.Size/pageSize])
	}
	if got := restored(t, im.Path(""), 1); !bytes.Equal(got, memory[1]) {
		t.Errorf("the images have\n%v, want\n%v", got, memory[1])
	}
}
