package proxy

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/service/https/router"
	"github.com/unum-os/unum/internal/service/proxy/httpframe"
)

// A session is a client's connection to a public port or a peer.
type session struct {
	port   *port
	client *socket
	from   netip.Addr
	web    atomic.Pointer[router.Client] // set once the router has the connection

	mu       sync.Mutex
	http     httpframe.Tracker
	leg      leg  // zero outside a relay
	detached bool // the relay is stopping between two exchanges, and the client stays
	ending   ending
	unsent   []byte // read from the client after it was detached
	sniffed  bool   // the client's next bytes are known not to ask for a host name
}

// ending is how urgently a session has to end.
type ending uint8

const (
	notEnding  ending = iota
	askToClose        // the next HTTP response tells the client to close the connection
	closeIdle         // the proxy also closes it between two exchanges
	abort             // it is reset
)

// run serves the session. l may be its first leg, and r has what is left of the previous daemon's relay.
func (s *session) run(ctx context.Context, l leg, r *relay) {
	defer context.AfterFunc(ctx, func() { s.end(abort) })()
	p := s.port.proxy
	for ; ; l, r = (leg{}), (&relay{requests: direction{unsent: r.requests.unsent}}) {
		var err error
		if l.end == nil && s.web.Load() == nil && s.port.servesHosts() {
			err = s.chooseByName(slices.Concat(s.unsent, r.requests.unsent))
		}
		if web := s.web.Load(); web != nil {
			web.Serve(s.port.via.Public.Port == p.https)
			return
		}
		if l.end == nil && err == nil {
			l, err = s.port.connect(ctx, s.from, s.abandoned)
		}
		if err == errLeaving {
			s.park(r, l)
			s.client.release(false)
			return
		} else if err != nil {
			p.unserved.Add(1)
			s.client.release(s.detached && s.unsent == nil) // an idle connection has lost nothing
			return
		}
		result := failed
		if r.clientWait = afterReplicaClosed; s.attach(l, r) {
			result = r.run(p.leaving, s.client, l.end, s.request, s.response)
		}
		s.mu.Lock()
		s.leg = leg{}
		ending := s.ending
		s.mu.Unlock()
		if result == stopped {
			s.park(r, l)
		} else if result == failed && p.leaving.Err() != nil {
			p.notParked.Add(1)
		}
		if !s.detached || result != clean {
			l.release(result == clean)
			s.client.release(result == clean)
			return
		}
		l.hangUp()
		if ending >= closeIdle && s.unsent == nil {
			s.client.release(true)
			return
		}
		p.moved.Add(1)
		s.client.SetReadDeadline(time.Time{})
	}
}

// attach gives the session a leg, and reports whether it can be used.
func (s *session) attach(l leg, r *relay) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	r.requests.unsent = slices.Concat(s.unsent, r.requests.unsent)
	s.leg, s.detached, s.unsent = l, false, nil
	if l.target.gone.Load() && len(r.requests.unsent) == 0 {
		s.detachIfDue()
	}
	return s.ending != abort
}

// request observes what the client sends.
func (s *session) request(b []byte, err error) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	guarded := len(b) > headroom && s.port.servesHosts()
	if guarded && !s.detached && !s.sniffed && s.http.Idle() && s.port.mayBeForRouter(b[headroom:]) {
		s.detach()
	}
	if s.sniffed = false; s.detached {
		if len(b) > headroom {
			s.unsent = slices.Clone(b[headroom:])
		}
		return nil
	}
	if s.http.Request(b[headroom:]); err != nil {
		s.http.Stop()
	}
	if guarded && s.http.Stopped() && s.port.hasRequestForRouter(b[headroom:]) {
		s.reset() // without the framing, the connection cannot change sides
		return nil
	}
	return b
}

// response observes what the replica sends.
func (s *session) response(b []byte, err error) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.detached {
		return nil
	}
	if at := s.http.Response(b[headroom:]); at >= 0 && s.ending != notEnding {
		b = slices.Concat(b[:headroom+at], []byte("Connection: close\r\n"), b[headroom+at:])
	}
	if err != nil {
		s.http.Stop()
	}
	s.detachIfDue()
	return b
}

// detachIfDue stops the relay if the session should leave its leg and nothing is under way. The caller holds mu.
func (s *session) detachIfDue() {
	if s.leg.end != nil && (s.leg.target.gone.Load() || s.ending == closeIdle) && s.http.Idle() {
		s.detach()
	}
}

// detach stops the relay between two exchanges. The caller holds mu.
func (s *session) detach() {
	s.detached = true
	s.client.SetReadDeadline(longAgo)
	s.leg.SetReadDeadline(longAgo)
}

// reconsider is called after targets have gone.
func (s *session) reconsider() { s.end(notEnding) }

func (s *session) end(how ending) {
	if web := s.web.Load(); web != nil {
		s.endWeb(web, how)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ending = max(s.ending, how); s.ending != abort {
		s.detachIfDue()
		return
	}
	s.reset()
}

// reset breaks both connections. The caller holds mu.
func (s *session) reset() {
	if s.ending = abort; s.leg.end != nil {
		s.leg.Close()
	}
	s.client.Close()
}

const (
	// askLimit is how long the proxy only asks HTTP clients to close their connections, before it closes idle ones.
	askLimit = 500 * time.Millisecond
	// finishLimit is the time after which it resets the rest. New connections wait or fail meanwhile.
	finishLimit = 2500 * time.Millisecond
	// finishPoll is how often it looks whether any are left.
	finishPoll = 20 * time.Millisecond
)

// finish ends the selected sessions as gently as time allows. No new ones may be arriving, but it waits for those
// that queued reports.
func (p *Proxy) finish(selected func(*session) bool, queued func() bool) {
	how := askToClose
	for began := time.Now(); ; time.Sleep(finishPoll) {
		coming := queued()
		if found := p.endSessions(selected, how); !found && !coming || how == abort {
			return
		}
		if waited := time.Since(began); waited > finishLimit {
			how = abort
		} else if waited > askLimit {
			how = closeIdle
		}
	}
}

// queued reports whether any port has connections that it has yet to accept.
func (p *Proxy) queued() bool { return slices.ContainsFunc(p.allPorts(), (*port).queued) }

// endSessions reports whether it found any.
func (p *Proxy) endSessions(selected func(*session) bool, how ending) (found bool) {
	for _, pt := range slices.Concat(p.allPorts(), p.closedPorts(), p.privatePorts()) {
		for _, s := range pt.allSessions() {
			if selected(s) {
				s.end(how)
				found = true
			}
		}
	}
	return found
}
