package nfs

import (
	"net/netip"
	"testing"

	"github.com/unum-os/unum/internal/gateway/nfs/oncrpc"
	"github.com/unum-os/unum/internal/gateway/nfs/xdr"
)

// FuzzCompound executes operations on a real volume. They follow a prefix that the fuzzer could not guess:
// a session, a directory as the saved handle, and an open file as the current handle and stateid.
func FuzzCompound(f *testing.F) {
	for _, op := range []raw{
		encode(opGetAttr, supported42.minus(writeOnly)),
		encode(opWrite, currentStateID, uint64(5), unstable, "data", opRead, currentStateID, uint64(0), 100),
		encode(opLock, lockWrite, false, uint64(0), uint64(9), true, 0, currentStateID, 0, uint64(0), "l",
			opLockU, lockWrite, 0, currentStateID, uint64(2), uint64(3)),
		encode(opOpenDowngrade, currentStateID, 0, accessRead, 0, opClose, 0, currentStateID),
		setAttr(anonymousState, attrModifyTimeSet, true, uint64(1), 2),
		encode(opRestoreFH, opReadDir, uint64(0), uint64(0), 999, 999, supported42.minus(writeOnly)),
		encode(opRestoreFH, mkdir("d", 0o755), opLookupP, opRename, "d", "e", opRemove, "e"),
		encode(opRestoreFH, opOpen, 1, accessBoth, 0, uint64(0), "o", true, createExclusive41, uint64(1), noAttrs, byName("g")),
		encode(opExchangeID, uint64(1), "x", 0, protectNone, 0, createSession(1, 1)),
		encode(opSetClientID, uint64(1), "x", 0, "", "", 0, opRenew, uint64(1)),
		encode(opAllocate, currentStateID, uint64(1), uint64(9), opDeallocate, currentStateID, uint64(2), uint64(3),
			opSeek, currentStateID, uint64(0), contentHole),
		encode(opSetXattr, setEither, "a", "value", opGetXattr, "a", opListXattrs, uint64(0), 99, opRemoveXattr, "a"),
	} {
		for count := range uint8(4) {
			for minor := range uint8(maxMinor + 1) {
				f.Add(minor, count+1, []byte(op))
			}
		}
	}
	r := newRig(f)
	s := r.serve(0)
	root := s.mount(0, "a").root
	f.Fuzz(func(t *testing.T, version, count uint8, ops []byte) {
		execute := func(minor uint32, n int, ops ...any) *xdr.Reader {
			call := &oncrpc.Call{Procedure: procedureCompound, Peer: netip.MustParseAddrPort("127.0.0.1:700"),
				Args: xdr.NewReader(encode("", minor, n, encode(ops...)))}
			s.handle(t.Context(), call)
			if call.Reply.Len()%4 != 0 || call.Reply.Len() > oncrpc.MaxRecord+16 { // the result that reports the excess
				t.Fatalf("a reply of %d bytes", call.Reply.Len())
			}
			reply := xdr.NewReader(call.Reply.Buf)
			reply.Fixed(20) // up to the first result
			return reply
		}
		if minor := uint32(version) % (maxMinor + 1); minor > 0 {
			reply := execute(minor, 1, opExchangeID, random(), "fuzzer", 0, protectNone, 0)
			reply = execute(minor, 1, createSession(reply.Uint64(), 1))
			execute(minor, 5+int(count), opSequence, raw(reply.Fixed(16)), 1, 0, 0, false, opReclaimComplete, false, putFH(root), opSaveFH,
				opOpen, 0, accessBoth, 0, uint64(0), "o", unchecked(0o666), byName("f"), raw(ops))
		} else {
			execute(0, 2+int(count), putFH(root), opSaveFH, raw(ops))
		}

		s.mu.Lock()
		defer s.mu.Unlock()
		records := 0
		for _, cl := range s.clients {
			equal(t, "records of a client", cl.records, len(cl.owners)+len(cl.states)+cl.ranges)
			equal(t, "requests under way", cl.active, 0)
			records += cl.records
		}
		equal(t, "records", s.records, records)
	})
}
