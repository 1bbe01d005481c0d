package inodestate

import "github.com/unum-os/unum/internal/fs/lease"

// Need is what a request needs of the inode.
type Need struct {
	Mode    lease.Mode
	Content bool // it uses content: it is counted until Done, or Replied
	Launder bool // it is a page that comes back from a mapping: it passes the gate
	Pages   bool // it reads content into the kernel's pages
	End     bool // and the page with the file's end is among them
	Names   bool // it changes names: not under a lease that is being given up
}

// Verdict is what a request is to do. After all but Go and Fail it is judged again.
type Verdict uint8

// The verdicts.
const (
	Go           Verdict = iota // it is admitted
	Fail                        // its session is lost
	Fill                        // ask what the inode is like under the lease that an earlier process got
	AwaitSession                // until that is sure again, or lost
	AwaitGrowth                 // until the next event, between Bar and Unbar
	Await                       // until the next event
	Acquire                     // ask for the lease that Wanted names
)

// Wanted is the lease that a request for mode m needs.
func (h *Inode) Wanted(m lease.Mode) lease.Mode {
	if h.Pages.writers > 0 {
		return lease.Write
	}
	return m
}

// Admit judges a request.
func (h *Inode) Admit(n Need, s Session) Verdict {
	mode := h.Wanted(n.Mode)
	doubt := s.Open && !s.Sure && h.epoch == s.Epoch && h.mode >= mode
	held := doubt || h.Holds(mode, s) // what comes back in doubt is shipped or set aside with the rest
	barred := n.End && h.Growth.Growing()
	switch {
	case h.purging && n.Content:
		return Fail
	case s.Resuming || h.blank:
		return Fill
	case doubt && !n.Launder: // to ask for this lease anew could wait for its own recall
		return AwaitSession
	case held && !barred && !(n.Content && h.gated && !n.Launder) && !(n.Names && !h.namesOpen()):
		h.count(n)
		return Go
	case n.Launder: // under a new lease, the page would undo what other nodes have written meanwhile
		return Fail
	case held && barred:
		return AwaitGrowth
	case held || h.asking:
		return Await
	}
	return Acquire
}

func (h *Inode) count(n Need) {
	if n.Content {
		h.using++
	}
	if n.End {
		h.endReads++
	}
	h.Pages.paged = h.Pages.paged || n.Pages
}

// InUse reports whether a request for content is admitted.
func (h *Inode) InUse() bool { return h.using > 0 }

// Done ends an admission for content.
func (h *Inode) Done() { h.using-- }

// Readmit counts a request again that was Done for a while, so that others could go on.
func (h *Inode) Readmit() { h.using++ }

// Replying leaves it to Replied to end an admission. end is that of its Need.
func (h *Inode) Replying(end bool) {
	h.replies++
	if end {
		h.endReplies++
	}
}

// Replied says that the reply to a read or a write has reached the kernel. Each ends one
// admission, and which one does not matter; that to a request which was not admitted ends none.
func (h *Inode) Replied(read bool) {
	if read && h.endReplies > 0 {
		h.endReplies--
		h.endReads--
	}
	if h.replies > 0 {
		h.replies--
		h.using--
	}
}

// Growth orders writes beyond a file's end against reads of its last page. The kernel pads that page with
// zeros, which a program could read once the kernel learns of the new end. Such a write therefore waits for
// reads of the page, invalidates it, and blocks further reads.
type Growth struct {
	growing int // writes beyond the end
	barred  int // reads that wait for them
}

// Grow begins such a write.
func (g *Growth) Grow() { g.growing++ }

// Grown ends what Grow has begun.
func (g *Growth) Grown() { g.growing-- }

// Growing reports whether reads of the page with the end are held back.
func (g *Growth) Growing() bool { return g.growing > 0 }

// GrowStep is what a write has to do next after Grow: Wait, EmptyPages from the one with the end on, or Finish.
func (h *Inode) GrowStep() Step {
	switch {
	case h.endReads > 0:
		return Wait
	case h.Pages.paged:
		return EmptyPages
	}
	return Finish
}

// Bar counts a read that is held back, and reports whether it is the first.
func (g *Growth) Bar() bool {
	g.barred++
	return g.barred == 1
}

// Unbar ends what Bar has begun.
func (g *Growth) Unbar() { g.barred-- }

// Barred reports whether a read is held back. It has the page with the end locked, and fills it when
// the file has grown: the write must not wait until that is emptied.
func (g *Growth) Barred() bool { return g.barred > 0 }
