package nfs

import (
	"net/netip"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// An outage of some seconds stops the server of a floating address, and the same node usually starts the next one.
// A client then repeats the change of a name whose reply it has missed, and that must not fail on its own result.

// repeatWithin is how long a client of version 4.1 may take to create a session and send its request again.
const repeatWithin = time.Minute

// A madeChange is a change of names or extended attributes that has succeeded, although it may not be durable.
type madeChange struct {
	boot     uint32 // of the server
	verifier uint64 // the write verifier before the change
	step     int
	created  sharefs.ID
	resent   clock.Instant // when a later server saw the request
}

// madeChanges holds between cachedReplies and twice as many of a node's latest changes.
type madeChanges struct {
	mu            sync.Mutex
	recent, older map[replyKey]madeChange
}

func (m *madeChanges) put(key replyKey, change madeChange) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.recent == nil || len(m.recent) == cachedReplies {
		m.recent, m.older = map[replyKey]madeChange{}, m.recent
	}
	m.recent[key] = change
}

// take removes and returns a change of a server other than boot.
func (m *madeChanges) take(key replyKey, boot uint32) (madeChange, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, changes := range []map[replyKey]madeChange{m.recent, m.older} {
		if change, found := changes[key]; found && change.boot != boot {
			delete(changes, key)
			return change, true
		}
	}
	return madeChange{}, false
}

// exactKey is the same only for a retransmission. Version 4.1 tells clients apart by their sessions.
func (c *compound) exactKey() replyKey {
	peer := c.call.Peer
	if c.minor > 0 {
		peer = netip.AddrPortFrom(peer.Addr(), 0)
	}
	return replyKey{peer, c.call.XID, c.digest(c.steps)}
}

// repeatKey is also the same for the request that replaces a retransmission in a new session.
func (c *compound) repeatKey() replyKey {
	steps := c.steps
	if steps[0].code == opSequence {
		steps = steps[1:]
	}
	return replyKey{peer: netip.AddrPortFrom(c.call.Peer.Addr(), 0), digest: c.digest(steps)}
}

// noteRetransmission expects a repetition if an earlier server has executed this request.
func (c *compound) noteRetransmission() {
	if change, found := c.node.made.take(c.exactKey(), c.boot); found {
		change.resent = clock.Now()
		c.node.made.put(c.repeatKey(), change)
	}
}

// changed translates the error of a change that began under a write verifier, and remembers a success. The error of a repetition is ok if it
// has the class that the first execution causes, and that execution has not been lost. found is the file that the
// name of a CREATE leads to.
func (c *compound) changed(verifier uint64, err error, ifRepeated errs.Class, found sharefs.ID) status {
	earlier, repeated := c.node.made.take(c.repeatKey(), c.boot)
	repeated = repeated && earlier.step == c.index && earlier.verifier == verifier && earlier.created == found &&
		clock.Now().Sub(earlier.resent) < repeatWithin
	if err != nil && !(repeated && errs.Has(err, ifRepeated)) {
		return c.status(err)
	}
	c.node.made.put(c.exactKey(), madeChange{boot: c.boot, verifier: verifier, step: c.index, created: found})
	return ok
}
