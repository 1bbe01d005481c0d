package nfs

import (
	"context"
	"encoding/binary"
	"hash/maphash"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/nfs/oncrpc"
	"github.com/unum-os/unum/internal/gateway/nfs/xdr"
)

const (
	maxMinor      = 2       // the latest minor version
	maxOperations = 128     // in one COMPOUND; clients that look up a whole path at once need the most
	maxOpaque     = 1024    // bytes of a tag, a client's name or an owner's name (NFS4_OPAQUE_LIMIT)
	maxIO         = 1 << 20 // bytes of one READ or WRITE: the most that Linux uses
	replySlack    = 512     // bytes that READ and READDIR leave in a reply for the results that follow
	digestBytes   = 4 << 10 // how much of an operation's arguments tells a retransmission from a new request

	// requestTimeout is how long beyond the patience a request waits for its volume before it gets NFS4ERR_DELAY,
	// after which a change may run twice. It outlasts an election and the lease of a dead node.
	requestTimeout = 45 * time.Second
)

// An action executes one decoded operation. It appends the results that follow the status.
type action func(*compound) status

// versions is a set of minor versions.
type versions uint8

const (
	only40  versions = 0b001
	since40 versions = 0b111
	since41 versions = 0b110
	since42 versions = 0b100
)

// operations holds the decoder of each operation that the server supports.
var operations = map[opcode]struct {
	in     versions
	decode func(r *xdr.Reader, minor uint32) action
}{
	opAccess:             {since40, decodeAccess},
	opClose:              {since40, decodeClose},
	opCommit:             {since40, decodeCommit},
	opCreate:             {since40, decodeCreate},
	opGetAttr:            {since40, decodeGetAttr},
	opGetFH:              {since40, noArguments((*compound).getFH)},
	opLink:               {since40, withName((*compound).link)},
	opLock:               {since40, decodeLock},
	opLockT:              {since40, decodeLockT},
	opLockU:              {since40, decodeLockU},
	opLookup:             {since40, withName((*compound).lookup)},
	opLookupP:            {since40, noArguments((*compound).lookupParent)},
	opNVerify:            {since40, decodeVerify(errSame, ok)},
	opOpen:               {since40, decodeOpen},
	opOpenDowngrade:      {since40, decodeOpenDowngrade},
	opPutFH:              {since40, decodePutFH},
	opPutPubFH:           {since40, noArguments((*compound).putRootFH)},
	opPutRootFH:          {since40, noArguments((*compound).putRootFH)},
	opRead:               {since40, decodeRead},
	opReadDir:            {since40, decodeReadDir},
	opReadLink:           {since40, noArguments((*compound).readLink)},
	opRemove:             {since40, withName((*compound).remove)},
	opRename:             {since40, decodeRename},
	opRestoreFH:          {since40, noArguments((*compound).restoreFH)},
	opSaveFH:             {since40, noArguments((*compound).saveFH)},
	opSecInfo:            {since40, withName((*compound).secInfo)},
	opSetAttr:            {since40, decodeSetAttr},
	opVerify:             {since40, decodeVerify(ok, errNotSame)},
	opWrite:              {since40, decodeWrite},
	opReleaseLockOwner:   {only40, decodeReleaseLockOwner},
	opRenew:              {only40, decodeRenew},
	opSetClientID:        {only40, decodeSetClientID},
	opSetClientIDConfirm: {only40, decodeSetClientIDConfirm},
	opBindConnToSession:  {since41, decodeBindConnToSession},
	opCreateSession:      {since41, decodeCreateSession},
	opDestroyClientID:    {since41, decodeDestroyClientID},
	opDestroySession:     {since41, decodeDestroySession},
	opExchangeID:         {since41, decodeExchangeID},
	opFreeStateID:        {since41, decodeFreeStateID},
	opReclaimComplete:    {since41, decodeReclaimComplete},
	opSecInfoNoName:      {since41, decodeSecInfoNoName},
	opSequence:           {since41, decodeSequence},
	opTestStateID:        {since41, decodeTestStateID},
	opAllocate:           {since42, decodeAllocate},
	opDeallocate:         {since42, decodeDeallocate},
	opSeek:               {since42, decodeSeek},
	opGetXattr:           {since42, withName((*compound).getXattr)},
	opListXattrs:         {since42, decodeListXattrs},
	opRemoveXattr:        {since42, withName((*compound).removeXattr)},
	opSetXattr:           {since42, decodeSetXattr},
}

func noArguments(a action) func(*xdr.Reader, uint32) action {
	return func(*xdr.Reader, uint32) action { return a }
}

func withName(op func(*compound, string) status) func(*xdr.Reader, uint32) action {
	return func(r *xdr.Reader, _ uint32) action {
		name := readName(r)
		return func(c *compound) status { return op(c, name) }
	}
}

// readName reads a string of any length, so that one that is too long gets its proper error.
func readName(r *xdr.Reader) string { return r.String(oncrpc.MaxRecord) }

func fail(st status) action { return func(*compound) status { return st } }

// A step is one operation of a COMPOUND.
type step struct {
	code opcode
	args []byte
	run  action
}

// decodeSteps decodes n operations. It stops after one that is not supported, whose length is unknown.
func decodeSteps(r *xdr.Reader, minor uint32, n int) []step {
	steps := make([]step, 0, n)
	last := [...]opcode{opReleaseLockOwner, opReclaimComplete, opRemoveXattr}[minor]
	for range n {
		code := opcode(r.Uint32())
		op := operations[code]
		if code < opAccess || code > last {
			return append(steps, step{code: opIllegal, run: fail(errOpIllegal)})
		} else if op.in&(1<<minor) == 0 {
			return append(steps, step{code: code, run: fail(errNotSupp)})
		}
		args := r.Rest()
		run := op.decode(r, minor)
		steps = append(steps, step{code, args[:len(args)-len(r.Rest())], run})
	}
	return steps
}

// compound is the execution of one COMPOUND request.
type compound struct {
	*server
	ctx   context.Context
	call  *oncrpc.Call
	w     *xdr.Writer
	minor uint32
	steps []step
	index int // of the step that runs

	firstVerifier uint64 // the write verifier when the request began

	current, saved object
	renewed        []*client // clients whose leases do not run while the request does

	limit  int    // the greatest length of the reply
	tooBig status // the error for a longer one

	session *session
	slot    *slot  // nil unless the request is new to its session
	replay  []byte // the cached reply to a retransmission
}

func (s *server) handle(ctx context.Context, call *oncrpc.Call) oncrpc.Status {
	if call.Procedure == procedureNull {
		return oncrpc.Success
	} else if call.Procedure != procedureCompound {
		return oncrpc.ProcedureUnavailable
	}
	r := call.Args
	tag, minor, n := r.Opaque(maxOpaque), r.Uint32(), r.Uint32()
	c := &compound{server: s, call: call, w: &call.Reply, minor: minor, limit: oncrpc.MaxRecord, firstVerifier: s.ep.Files.Verifier()}
	c.tooBig = c.byVersion(errResource, errRepTooBig)
	refusal := ok
	switch {
	case minor > maxMinor:
		refusal = errMinorVersMismatch
	case n > maxOperations:
		refusal = c.byVersion(errResource, errTooManyOps)
	default:
		c.steps = decodeSteps(r, minor, int(n))
	}
	if r.Failed() {
		return oncrpc.GarbageArguments
	}

	var cancel context.CancelFunc
	c.ctx, cancel = context.WithTimeout(ctx, s.ep.Patience()+requestTimeout)
	defer cancel()
	start := c.w.Len()
	once := slices.ContainsFunc(c.steps, step.unrepeatable) && s.knows(call.Peer)
	if once {
		c.noteRetransmission()
	}
	if once && minor == 0 {
		entry, first := s.replies.begin(c.exactKey(), replyLifetime+s.absence())
		if !first {
			<-entry.done // the first execution has a timeout
			c.w.Fixed(entry.reply)
			return oncrpc.Success
		}
		defer func() { entry.finish(c.w.Buf[start:]) }()
		c.limit = maxCachedReply
	}
	c.w.Uint32(uint32(refusal))
	c.w.Opaque(tag)
	count := c.w.Reserve()
	for st := ok; st == ok && c.index < len(c.steps) && c.replay == nil; c.index++ {
		st = c.runStep(c.steps[c.index])
		c.w.Set(start, uint32(st))
		c.w.Set(count, uint32(c.index+1))
	}
	if c.replay != nil {
		c.w.Truncate(start)
		c.w.Fixed(c.replay)
	}
	c.finish(c.w.Buf[start:])
	return oncrpc.Success
}

// runStep executes an operation and appends its whole result.
func (c *compound) runStep(s step) status {
	c.w.Uint32(uint32(s.code))
	at := c.w.Reserve()
	st := c.checkPosition(s.code)
	if st == ok {
		st = s.run(c)
	}
	if st == ok && c.w.Len() > c.limit {
		st = c.tooBig
	}
	if st != ok && st != errDenied {
		c.w.Truncate(at + 4)
		if s.code == opSetAttr {
			c.w.Uint32(0) // no attributes were set
		} else if s.code == opSetClientID && st == errClidInUse {
			c.w.Uint32(0, 0) // the other client's address is not disclosed
		}
	}
	c.w.Set(at, uint32(st))
	return st
}

// checkPosition enforces that a request of version 4.1 starts with SEQUENCE or manages sessions.
func (c *compound) checkPosition(code opcode) status {
	if c.minor == 0 || c.index > 0 {
		return ok
	}
	switch code {
	case opSequence, opIllegal:
		return ok
	case opExchangeID, opCreateSession, opDestroySession, opDestroyClientID, opBindConnToSession:
		if len(c.steps) > 1 {
			return errNotOnlyOp
		}
		return ok
	}
	return errOpNotInSession
}

// finish caches the reply in the request's slot and lets the leases run again.
func (c *compound) finish(reply []byte) {
	if len(c.renewed) == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.slot != nil {
		c.slot.finish(reply)
	}
	for _, cl := range c.renewed {
		cl.active--
	}
}

// digest identifies operations, their arguments and their user.
func (c *compound) digest(steps []step) uint64 {
	var h maphash.Hash
	h.SetSeed(c.node.seed)
	var word [4]byte
	h.Write(binary.BigEndian.AppendUint32(word[:0], c.call.Credential.UID))
	for _, s := range steps {
		h.WriteByte(byte(s.code))
		h.Write(s.args[:min(len(s.args), digestBytes)])
	}
	return h.Sum64()
}

// room returns how many bytes of bulk data, up to want, fit into the reply, and prepares the buffer for them.
func (c *compound) room(want uint32) int {
	n := max(0, min(int(min(want, maxIO)), c.limit-c.w.Len()-replySlack))
	c.call.Grow(n + replySlack)
	return n
}

// byVersion chooses between the errors that versions 4.0 and 4.1 have for one condition.
func (c *compound) byVersion(in40, in41 status) status {
	if c.minor == 0 {
		return in40
	}
	return in41
}

// status translates an error of package sharefs. It logs the cause of an I/O error, which the client cannot show.
func (c *compound) status(err error) status {
	st := statusOf(err)
	if st == errIO && c.ep.Files.Verifier() != c.firstVerifier {
		return errDelay // the request was waiting when the node lost a session, and can succeed in the next one
	} else if st == errIO {
		c.complain("an NFS request failed", "client", c.call.Peer.Addr(), "operation", c.steps[c.index].code, "err", errs.Line(err))
	}
	return st
}
