package venus

import (
	"context"
	"os"

	"github.com/unum-os/unum/internal/clock"
	"github.com/unum-os/unum/internal/errs"
	"github.com/unum-os/unum/internal/vice"
	"github.com/unum-os/unum/internal/volume"
)

// holds reports whether the inode's lease is at least m and may be used now.
// The caller holds in.mu.
func (c *Client) holds(in *inode, m vice.Mode) bool {
	if in.mode < m || in.mode == vice.None || in.blank {
		return false
	}
	s, ok := c.current()
	return ok && in.epoch == s.epoch
}

// renewEpoch drops a lease of an earlier epoch. The caller holds in.mu.
func (in *inode) renewEpoch(epoch uint64) {
	if in.epoch < epoch {
		in.forget()
		in.epoch, in.seq, in.through = epoch, 0, 0
		in.noted = false
	}
}

// forget drops the lease and what was known under it. What is pending stays.
func (in *inode) forget() {
	in.keeps, in.linked, in.promised.attrs = 0, true, 0
	in.mode, in.blank = vice.None, false
	in.keep()
	in.through = max(in.through, in.seq)
	in.base, in.loaded = nil, false
	in.loads++
	in.entries, in.complete, in.wanted = nil, false, 0
	in.ahead.next, in.ahead.order = 0, nil
	in.xattrs, in.names = nil, nil
	in.target = ""
	in.lockedHere, in.locks = false, nil
}

// install takes a grant that came with attr, unless it was recalled on the way.
// It reports whether the lease is in force. The caller holds in.mu.
func (c *Client) install(in *inode, g vice.Grant, attr *volume.Attr, s session) bool {
	if g.Mode == vice.None {
		return false
	}
	if now, ok := c.current(); !ok || now != s {
		return false
	}
	in.renewEpoch(s.epoch)
	if g.Seq <= in.through || g.Seq < in.seq {
		return in.mode >= g.Mode && !in.blank
	}
	if g.Mode == vice.Read && (in.writers > 0 || in.acquiring) && in.mode == vice.None {
		// Only a write lease will do while it is open for writing here. And a
		// request that waits in the leader's line with a page locked would never
		// be served, if the recall of this lease had to wait for that page.
		in.through = g.Seq
		go c.release(s, in.givenUp(g.Seq))
		return false
	}
	if in.mode == vice.None {
		in.forget()
		in.alone = clock.Now()
	}
	if in.mode < vice.Write || in.blank { // else ours is the newest
		in.sized = in.sized && attr.Size == in.attr.Size
		in.update(attr)
	}
	if in.blank {
		in.mode, in.blank = vice.None, false
	}
	in.caps = g.Caps
	if g.Bare {
		in.xattrs, in.names = noXattrs, nil
	}
	in.mode, in.seq = max(in.mode, g.Mode), g.Seq
	in.keep()
	in.used = clock.Now()
	return true
}

// installWith is install for a grant that came with the file's content. That is
// taken with a lease that is new here: under one that was held already the content
// may have changed here since the leader looked. The caller holds in.mu.
func (c *Client) installWith(in *inode, g vice.Grant, attr *volume.Attr, content *vice.Content, s session) bool {
	in.renewEpoch(s.epoch)
	held := in.mode != vice.None && !in.blank
	ok := c.install(in, g, attr, s)
	if ok && !held && content != nil && in.seq == g.Seq {
		in.base, in.loaded = content.Extents, true
	}
	return ok
}

// givenUp is what the leader is told when a lease ends; it remembers then who has the
// inode open. The caller holds in.mu.
func (in *inode) givenUp(seq uint64) vice.Held {
	in.noted = in.noted || in.opens > 0
	return vice.Held{Ino: in.ino, Seq: seq, Open: in.opens > 0, At: clock.Now()}
}

// release gives a lease back unasked.
func (c *Client) release(s session, held ...vice.Held) {
	ctx, cancel := context.WithTimeout(context.Background(), opLimit)
	defer cancel()
	var r vice.Empty
	if err := c.once(ctx, vice.MethodRelease, vice.ReleaseRequest{Caller: c.caller(s), Leases: held}, &r); err != nil {
		c.cfg.Log.Debug("release", "inode", uint64(held[0].Ino), "err", err) // it will be recalled
	}
}

// need says what kind of admission ensure gives.
type need struct {
	mode    vice.Mode
	content bool   // uses content: counted in inflight until done
	launder bool   // written back from a mapping: passes the gate, never acquires
	read    uint64 // reads content up to there into the kernel's pages
	end     uint64 // changes content up to there
	strip   bool   // changes content or owner: takes capabilities away
	open    bool   // the file is being opened
	once    bool   // attributes that are true now will do, without a lease
	names   bool   // names are changed: there may be no lease to be had, and none is used that is being given up
	bare    *bool  // set if such attributes come and there are no extended ones
}

// atEnd reports whether a read up to there, into the kernel's pages, has the file's end
// in one: not while the file grows. The caller holds in.mu.
func (in *inode) atEnd(to uint64) bool { return to > in.attr.Size&^(uint64(os.Getpagesize())-1) }

// ensure gets the lease that n asks for and calls admit under in.mu while it is
// held. If n.once and there is none to be had, it returns attributes that may be
// used once.
func (c *Client) ensure(ctx context.Context, in *inode, n need, admit func()) (once *volume.Attr, err error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	start := c.epoch()
	inLine := false
	for {
		mode := n.mode
		if in.purging && n.content {
			return nil, lostErr()
		}
		if c.resuming.Load() || in.blank {
			if err := c.fill(ctx, in, n); err != nil {
				return nil, err
			}
			continue
		}
		if in.writers > 0 && !in.isDir() {
			mode = vice.Write
		}
		now, sure := c.current()
		doubt := !sure && now.id != 0 && in.epoch == now.epoch && in.mode >= mode
		if doubt && !n.launder { // to ask for this lease anew could wait for its own recall
			in.mu.Unlock()
			_, err := c.still(ctx, now)
			in.mu.Lock()
			if err != nil && (n.content || c.epoch() == now.epoch) {
				return nil, err
			}
			continue
		}
		// What comes back from mappings in doubt is pending: it is shipped or set aside with the rest.
		held, barred := doubt || c.holds(in, mode), in.growing > 0 && in.atEnd(n.read)
		switch {
		case held && (!n.content || !in.gated || n.launder) && !barred && !(n.names && (in.revoking && !in.fading || in.shut > 0)):
			c.count.hits.Add(1)
			in.used = clock.Now()
			if n.content {
				in.inflight++
			}
			if in.atEnd(n.read) {
				in.reading++
			}
			in.paged = in.paged || n.read > 0
			if admit != nil {
				admit()
			}
			return nil, nil
		case n.launder && (in.purging || in.epoch != c.epoch() || !c.copies()):
			return nil, lostErr()
		case held && barred:
			if in.barred++; in.barred == 1 {
				in.changed()
			}
			err := in.wait(ctx)
			in.barred--
			if err != nil {
				return nil, err
			}
			continue
		case held || in.acquiring: // gated, or somebody asks already
			if err := in.wait(ctx); err != nil {
				return nil, err
			}
			continue
		}
		if n.content && c.epoch() != start {
			// The session was lost while we waited, with pages of the kernel locked
			// by this very request: let it go so that they can be emptied.
			return nil, lostErr()
		}
		if inLine {
			mode = vice.Write
		}
		c.count.misses.Add(1)
		in.acquiring = true
		in.expecting++
		in.mu.Unlock()
		actx, cancel := context.WithCancel(ctx)
		if n.content { // purge waits for this request
			c.while(actx, start, cancel)
		}
		r, s, err := ask[vice.AcquireReply](c, actx, vice.MethodAcquire, func(k vice.Caller) any {
			return vice.AcquireRequest{Caller: k, Ino: in.ino, Mode: mode, Open: n.open}
		})
		cancel()
		in.mu.Lock()
		in.acquiring = false
		in.expecting--
		in.changed()
		if err != nil {
			if n.open { // the leader may have noted it, and nobody heard
				in.renewEpoch(s.epoch)
				in.noted = true
			}
			if n.content && c.epoch() != start {
				err = lostErr()
			}
			return nil, err
		}
		ok := c.installWith(in, r.Grant, &r.Attr, r.Content, s)
		if r.Noted && in.epoch == s.epoch {
			in.noted = true
		}
		if !ok && r.Grant.Mode == vice.None {
			if n.names {
				return nil, errs.E(errs.Busy, "lease", "", "several nodes change it")
			}
			if n.once {
				if n.bare != nil {
					*n.bare = r.Grant.Bare
				}
				return &r.Attr, nil
			}
			// Ask for more than is needed: that waits in line, so it will be had. If
			// another request brings a lesser lease first, that will do: to go on
			// waiting while holding it would be for ever, if its recall has to wait
			// for a page that this request has locked.
			inLine = true
		}
	}
}
