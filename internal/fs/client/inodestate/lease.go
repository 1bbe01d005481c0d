package inodestate

import "github.com/unum-os/unum/internal/fs/lease"

// None is the mode of no lease.
const None lease.Mode = 0

// Inode is what one node holds of one inode. The zero value holds nothing.
type Inode struct {
	// The lease.
	epoch    uint64
	mode     lease.Mode
	blank    bool
	wrote    bool   // it was downgraded
	seq      uint64 // of its grant
	through  uint64 // grants up to this one are given back, or never taken
	asking   bool   // one request for a lease at a time
	expected int    // requests whose answers may bring a lease

	// Giving it up: revoke.go.
	phase   phase
	gated   bool
	purging bool
	shut    int // the leader changes names in it: this node does not
	kept    int // of these: under the lease, which is not given up meanwhile

	// Requests for content: admit.go.
	using      int // admitted, and not replied
	replies    int // of these: done but for their reply
	endReads   int // of these: reads of the page with the file's end
	endReplies int // of these: done but for their reply

	Growth Growth
	Pages  Pages
}

// Session is what is known of the node's session at one moment.
type Session struct {
	Epoch    uint64
	Open     bool // there is one
	Sure     bool // and it has time left; else it is in doubt
	Resuming bool // it is an earlier process's, and may be over
}

// Mode is that of the lease, whether it may be used or not.
func (h *Inode) Mode() lease.Mode { return h.mode }

// Epoch is that of the lease, or of the last one.
func (h *Inode) Epoch() uint64 { return h.epoch }

// Seq is the number of the lease's grant; 0 if this leader has told none.
func (h *Inode) Seq() uint64 { return h.seq }

// Through is the number of the last grant that is not taken any more.
func (h *Inode) Through() uint64 { return h.through }

// Blank reports whether nothing is known under the lease, so that it has to be asked for.
func (h *Inode) Blank() bool { return h.blank }

// Has reports whether there is a lease of at least mode m, under which the inode is known.
func (h *Inode) Has(m lease.Mode) bool { return h.mode != None && h.mode >= m && !h.blank }

// Holds reports whether such a lease may be used now.
func (h *Inode) Holds(m lease.Mode, s Session) bool { return h.Has(m) && s.Sure && h.epoch == s.Epoch }

// Busy reports whether anything uses the lease, waits for one, or gives it up.
func (h *Inode) Busy() bool { return h.using > 0 || h.expected > 0 || h.Revoking() || h.purging }

// Ask begins the one request for a lease, and Answered ends it.
func (h *Inode) Ask() { h.asking, h.expected = true, h.expected+1 }

// Answered ends what Ask has begun.
func (h *Inode) Answered() { h.asking, h.expected = false, h.expected-1 }

// Asking reports whether that request is under way.
func (h *Inode) Asking() bool { return h.asking }

// Expect begins another request whose answer may bring a lease.
func (h *Inode) Expect() { h.expected++ }

// Arrived ends what Expect has begun.
func (h *Inode) Arrived() { h.expected-- }

// Outcome is what becomes of a grant.
type Outcome uint8

// The outcomes.
const (
	Late     Outcome = iota // it was recalled on its way, or a later one is here
	GiveBack                // it is of no use, and the leader is to be told so
	First                   // there was no lease: what was known is void, and the grant's attributes hold
	Further                 // there was one: the grant's attributes hold
	Again                   // there was one for writing: what is known here is newer
)

// Grant takes a lease of the present epoch, if it may be.
func (h *Inode) Grant(m lease.Mode, seq uint64) Outcome {
	out := Further
	if seq == h.seq && h.mode != None { // the leader may not have heard of a downgrade yet
		m = min(m, h.mode)
	}
	switch {
	case seq <= h.through || seq < h.seq:
		return Late
	case m == lease.Read && h.mode == None && (h.Pages.writers > 0 || h.asking):
		// A request that waits in the leader's line with a page locked would never
		// be served, if the recall of this lease had to wait for that page.
		h.through = seq
		return GiveBack
	case h.mode == None:
		h.Drop()
		out = First
	case h.blank:
		h.mode, h.blank = None, false
	case h.mode == lease.Write || h.wrote: // the grant may be older than the last change
		out = Again
	}
	h.mode, h.seq = max(h.mode, m), seq
	return out
}

// Made gives the write lease on an inode that this node has made. Nobody else knows it, and
// the leader tells the grant's number later.
func (h *Inode) Made(epoch uint64) { h.mode, h.epoch = lease.Write, epoch }

// Numbered takes that number.
func (h *Inode) Numbered(seq uint64) { h.seq = max(h.seq, seq) }

// NewLeader forgets the numbers of grants: each leader counts anew.
func (h *Inode) NewLeader() { h.seq, h.through = 0, 0 }

// Drop ends the lease.
func (h *Inode) Drop() {
	h.mode, h.blank, h.wrote, h.through = None, false, false, max(h.through, h.seq)
}

// MayDowngrade reports whether nothing relies on the write lease, apart from pending changes.
func (h *Inode) MayDowngrade() bool {
	return h.mode == lease.Write && !h.Busy() && h.shut == 0 && h.kept == 0 && h.Pages.writers == 0 && len(h.Pages.past) == 0
}

// Downgrade turns the write lease into a read lease with the same number.
func (h *Inode) Downgrade() { h.mode, h.wrote = lease.Read, true }

// Enter drops a lease of an earlier epoch, and reports whether the inode was of one.
func (h *Inode) Enter(epoch uint64) bool {
	if h.epoch >= epoch {
		return false
	}
	h.Drop()
	h.epoch, h.seq, h.through = epoch, 0, 0
	return true
}

// Inherit takes a lease that an earlier process has got, or none. The kernel may have pages.
func (h *Inode) Inherit(m lease.Mode, seq uint64) {
	h.mode, h.seq, h.blank, h.Pages.paged = m, seq, m != None, true
}

// Redone says that an earlier process has changed the inode, so it had the write lease.
func (h *Inode) Redone() {
	if h.mode != lease.Write {
		h.mode, h.blank = lease.Write, true
	}
}

// Outdated makes the lease blank: the leader may have changed the inode under it.
func (h *Inode) Outdated() { h.blank = h.mode != None }

// Filled says that the inode is known again.
func (h *Inode) Filled() { h.blank = false }
