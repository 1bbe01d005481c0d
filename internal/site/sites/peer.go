package sites

import (
	"context"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/site/sitelink"
)

// minRedial and maxRedial bound the pause between two attempts to connect.
const minRedial, maxRedial = 200 * time.Millisecond, 5 * time.Second

// peer is a linked site as the leader sees it.
type peer struct {
	s       *Service
	link    *Link // as it was when the peer began
	ctx     context.Context
	stop    context.CancelFunc
	changed notify.Broadcast
	serving sync.Mutex // held until a session's calls have ended, so that reconnecting multiplies no limit

	mu  sync.Mutex
	now peerStatus
}

type peerStatus struct {
	session *sitelink.Session
	usable  bool      // checkRelease has accepted that session
	offer   *Offer    // nil unless that session has brought one
	lost    time.Time // since when there is no usable session
	failure error     // and why
}

// newPeer starts to dial, if this end does. The caller holds s.mu.
func (s *Service) newPeer(l *Link) *peer {
	p := &peer{s: s, link: l, now: peerStatus{lost: time.Now(), failure: errs.E(errs.Unavailable, "", "", "it is not connected")}}
	if p.ctx, p.stop = context.WithCancel(s.term); len(l.Addrs) > 0 {
		s.dialling.Go(p.keepDialling)
	}
	return p
}

func (p *peer) status() peerStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.now
}

func (p *peer) edit(f func(*peerStatus)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(&p.now)
	p.changed.Notify()
}

func (p *peer) await(ctx context.Context) (*sitelink.Session, error) {
	for {
		changed, st := p.changed.Wait(), p.status()
		if st.usable {
			return st.session, nil
		} else if st.failure == errSiteTooOld {
			return nil, st.failure
		}
		select {
		case <-changed:
			continue
		case <-time.After(time.Until(st.lost.Add(connectWait))):
		case <-ctx.Done():
		}
		return nil, st.failure
	}
}

func (p *peer) keepDialling() {
	id := sitelink.NewIdentity(p.s.cfg.Key, p.link.Salt)
	for delay := backoff.New(minRedial, maxRedial); p.ctx.Err() == nil; delay.Wait(p.ctx) {
		l, err := p.s.find(p.link.continues)
		var conn net.Conn
		if err == nil {
			given := slices.DeleteFunc(l.Addrs, func(a string) bool { return slices.Contains(l.Announced, a) })
			conn, err = sitelink.Dial(p.ctx, id, l.Peer, append(given, l.Announced...), sitelink.Hello{})
		}
		if err != nil {
			p.edit(func(st *peerStatus) { st.failure = err })
			continue
		}
		p.serve(p.ctx, sitelink.NewSession(conn, true))
		delay = backoff.New(minRedial, maxRedial)
	}
}

// serve replaces the current session, whose other end may be a former leader, and serves the new one to its end.
func (p *peer) serve(ctx context.Context, session *sitelink.Session) {
	var former *sitelink.Session
	unchecked := peerStatus{session: session, lost: time.Now(), failure: errs.E(errs.Unavailable, "", "", "it has not told its release yet")}
	if p.edit(func(st *peerStatus) { former, *st = st.session, unchecked }); former != nil {
		former.Close()
	}
	p.serving.Lock()
	defer p.serving.Unlock()
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.ctx, cancel)()
	asking.Go(func() {
		if p.acceptRelease(ctx, session) {
			p.followOffers(ctx, session)
		}
	})
	err := session.Serve(ctx, p.handle)
	p.edit(func(st *peerStatus) {
		if st.session == session {
			*st = peerStatus{lost: time.Now(), failure: err}
			p.s.cfg.Log.Info("a site has disconnected", "site", p.link.Name, "err", err)
		}
	})
}

// acceptRelease makes a session usable once the site's release is known to be supported, and reports whether it is. A
// refused session stays open, so that the other site learns why its calls fail. Its upgrade ends the session.
func (p *peer) acceptRelease(ctx context.Context, session *sitelink.Session) bool {
	for delay := backoff.New(minRedial, maxRedial); ctx.Err() == nil; delay.Wait(ctx) {
		err := checkRelease(ctx, session)
		p.edit(func(st *peerStatus) {
			if st.session == session {
				st.usable, st.failure = err == nil, err
			}
		})
		if err == nil || err == errSiteTooOld {
			return err == nil
		}
	}
	return false
}

func (p *peer) handle(ctx context.Context, method string, request []byte) (any, func(io.Writer) error, error) {
	if method == methodVersion { // at once, because both ends ask before they accept anything else
		return clusterversion.Newest, nil, nil
	}
	if _, err := p.await(ctx); err == errSiteTooOld {
		return nil, nil, errCallerTooOld
	} else if err != nil {
		return nil, nil, errs.E(errs.Unavailable, "", "", "the link is not ready")
	}
	h := p.s.handlers[method]
	if h == nil {
		return nil, nil, errs.E(errs.NotSupported, "", "", "its release has no method %.40q", method)
	}
	l, err := p.s.named(ctx, p.link.Name)
	if err != nil || !l.continues(p.link) {
		return nil, nil, errs.E(errs.Unavailable, "", "", "the link has changed, or the cluster has no leader")
	}
	reply, body, err := h(ctx, l, request)
	if errs.Has(err, errs.Unauthorized) {
		err = p.s.cfg.Gate.RefuseOutsider(ctx, "site "+l.Name, method, err)
	}
	return reply, body, err
}
