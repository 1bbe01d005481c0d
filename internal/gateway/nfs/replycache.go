package nfs

import (
	"bytes"
	"net/netip"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
)

const (
	// maxCachedReply is the size in bytes of the largest reply that is kept for a retransmission.
	maxCachedReply = 4 << 10
	// cachedReplies is how many replies to version 4.0 are kept: some seconds' worth at full speed.
	cachedReplies = 16 << 10
	// replyLifetime is how long such a reply is used, besides server.absence. A client that has restarted may repeat an XID.
	replyLifetime = 2 * time.Minute
)

// unrepeatable reports whether a second execution of an operation would have another effect or result, and no
// sequence ID prevents it.
func (s step) unrepeatable() bool {
	switch s.code {
	case opCreate, opLink, opRemove, opRename, opSetAttr, opSetXattr, opRemoveXattr:
		return true
	}
	return false
}

// replyCache answers requests of version 4.0 that a client sends again on a new connection. Version 4.1 has
// sessions for that. The oldest entry makes room for a new one.
type replyCache struct {
	mu      sync.Mutex
	entries map[replyKey]*cachedReply
	order   []replyKey
}

type replyKey struct {
	peer   netip.AddrPort // Linux reconnects from the same port; programs on one machine may choose equal XIDs
	xid    uint32
	digest uint64
}

type cachedReply struct {
	began clock.Instant
	done  chan struct{}
	reply []byte // valid when done is closed
}

// begin returns the entry of a request. If the request is new, the caller must finish the entry.
func (rc *replyCache) begin(key replyKey, lifetime time.Duration) (e *cachedReply, first bool) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	now := clock.Now()
	for len(rc.order) > 0 && (len(rc.order) > cachedReplies || now.Sub(rc.entries[rc.order[0]].began) > lifetime) {
		delete(rc.entries, rc.order[0])
		rc.order = rc.order[1:]
	}
	if e := rc.entries[key]; e != nil {
		return e, false
	}
	if rc.entries == nil {
		rc.entries = map[replyKey]*cachedReply{}
	}
	e = &cachedReply{began: now, done: make(chan struct{})}
	rc.entries[key], rc.order = e, append(rc.order, key)
	return e, true
}

func (e *cachedReply) finish(reply []byte) {
	e.reply = bytes.Clone(reply)
	close(e.done)
}
