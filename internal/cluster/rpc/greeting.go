package rpc

import (
	"context"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/lineage"
)

// A certificate does not tell a node from a copy of its disk. So two nodes greet each other before they use a link, by
// the rules of package lineage:
//
//  1. The dialler offers alpnGreeting beside the lane's protocol.
//  2. The listener's hello names the dialler's mark.
//  3. The dialler sends its greeting, and the listener answers with its own.
//
// A server node or witness that does not greet runs a release that is too old. Tunnels depend on a call link, and have no greeting.

// alpnGreeting is only offered, and never selected.
const alpnGreeting = "unum-greeting/1"

const (
	// probeLimit bounds the search for a peer's incumbent. It leaves a handshake half of dialLimit.
	probeLimit = dialLimit / 2
	// greetingFrame bounds a hello or a greeting, in bytes.
	greetingFrame = 4 << 10
)

// Greeter keeps a node's lineage.Record. Its methods are called concurrently, and must be quick.
type Greeter interface {
	// Known returns the mark that this node remembers of a peer.
	Known(pki.Peer) lineage.Mark
	// Status returns what to tell a peer that remembers the mark known.
	Status(peer pki.Peer, known lineage.Mark) lineage.Status
	// Meet is lineage.Record.Meet.
	Meet(peer pki.Peer, ours, theirs lineage.Greeting, probed bool) lineage.Verdict
	// FoundCopy is told of each refused copy of a peer. alone says that the original is not connected, and has not answered a probe.
	FoundCopy(peer pki.Peer, host string, alone bool)
	// Probed is told that a peer which remembers the mark known has met a new start of this node.
	Probed(known lineage.Mark)
	// Hear receives the status of an admitted peer.
	Hear(pki.Peer, lineage.Status)
}

// greetingHeader is the header of a frameGreeting.
type greetingHeader struct {
	Greeting lineage.Greeting `cbor:"1,keyasint"`
	Probe    bool             `cbor:"2,keyasint,omitempty"` // from the dialler: it wants only the answer
	Port     uint16           `cbor:"3,keyasint,omitempty"` // from the dialler: where it listens
	Refused  *wireError       `cbor:"4,keyasint,omitempty"` // from the listener
}

// greeted is the outcome of a link's greeting. Its zero value stands for none.
type greeted struct {
	done  bool
	start uint64         // the ID of the peer's start
	known lineage.Mark   // what the peer remembered of this node
	told  lineage.Status // the latest that was sent; the watch's
}

func newGreeted(ours, theirs lineage.Greeting) greeted {
	return greeted{done: true, start: theirs.Status.Mark.ID, known: theirs.Known, told: ours.Status}
}

// greets reports whether this node greets on a lane. Client nodes have no vote and store nothing for others.
func (e *Endpoint) greets(kind laneKind) bool {
	return e.cfg.Greeter != nil && !e.dialsOnly() && kind != laneTunnel
}

func readGreeting(conn net.Conn) (h greetingHeader, err error) {
	f, err := wire.ReadFrame(conn, greetingFrame)
	if err != nil {
		return h, err
	}
	if f.Type != frameGreeting {
		return h, errs.E(errs.Corrupt, "", "", "frame of type %d instead of a greeting", f.Type)
	}
	return h, wire.Unmarshal(f.Header, &h)
}

// exchangeGreetings is the dialler's part, after a hello that has named the mark known.
func (e *Endpoint) exchangeGreetings(conn net.Conn, p pki.Peer, known lineage.Mark, probe bool) (ours lineage.Greeting, theirs greetingHeader, err error) {
	ours = lineage.Greeting{Known: e.cfg.Greeter.Known(p), Status: e.cfg.Greeter.Status(p, known)}
	h := greetingHeader{Greeting: ours, Probe: probe}
	if a, ok := e.lis.Addr().(*net.TCPAddr); ok {
		h.Port = uint16(a.Port)
	}
	if err = wire.WriteFrame(conn, frameGreeting, wire.MustMarshal(h), nil); err == nil {
		theirs, err = readGreeting(conn)
	}
	return ours, theirs, err
}

// greetListener decides on a connection that this node has made to addr.
func (e *Endpoint) greetListener(conn net.Conn, p pki.Peer, addr string, h hello) (greeted, error) {
	host := addrOf(conn).String()
	if h.Known == nil {
		return greeted{}, errSilent
	}
	ours, theirs, err := e.exchangeGreetings(conn, p, *h.Known, false)
	if err != nil {
		return greeted{}, err
	}
	if err := e.admit(p, host, addr, ours, theirs.Greeting); err != nil {
		return greeted{}, err
	}
	return newGreeted(ours, theirs.Greeting), theirs.Refused.unpack()
}

// greetDialler decides on an accepted connection, after a hello that has named the mark known.
func (e *Endpoint) greetDialler(conn net.Conn, p pki.Peer, known lineage.Mark) (greeted, error) {
	theirs, err := readGreeting(conn)
	if err != nil {
		return greeted{}, err
	}
	ours := lineage.Greeting{Known: known, Status: e.cfg.Greeter.Status(p, theirs.Greeting.Known)}
	if host := addrOf(conn).String(); theirs.Probe {
		e.cfg.Greeter.Probed(theirs.Greeting.Known)
		err = errs.E(errs.Unavailable, "", "", "the connection was only a probe")
	} else {
		err = e.admit(p, host, net.JoinHostPort(host, strconv.Itoa(int(theirs.Port))), ours, theirs.Greeting)
	}
	if werr := wire.WriteFrame(conn, frameGreeting, wire.MustMarshal(greetingHeader{Greeting: ours, Refused: packError(err)}), nil); err == nil {
		err = werr
	}
	return newGreeted(ours, theirs.Greeting), err
}

func errCopy(p pki.Peer, host string) error {
	return errs.E(errs.Unavailable, "", "", "the machine at %s is a clone or an old copy of %v", host, p.Node)
}

// refuseOutdated tells the Greeter of an outdated copy that runs on host and listens at addr, and returns the refusal. Idle
// links are closed, so only a probe can show that the original is away.
func (e *Endpoint) refuseOutdated(p pki.Peer, host, addr string) error {
	e.cfg.Greeter.FoundCopy(p, host, !e.Connected(p.Node) && !e.incumbentAnswers(p, 0, addr))
	return errCopy(p, host)
}

// errSilent is the refusal of a peer that does not greet.
var errSilent = &OtherVersion{Here: alpnGreeting, There: "no greeting"}

// admit returns why a peer that runs on host and listens at addr must be refused. Otherwise it closes the links with the
// peer's earlier starts.
func (e *Endpoint) admit(p pki.Peer, host, addr string, ours, theirs lineage.Greeting) error {
	verdict := e.cfg.Greeter.Meet(p, ours, theirs, false)
	if verdict == lineage.Probe {
		if e.incumbentAnswers(p, theirs.Status.Mark.ID, addr) {
			e.cfg.Greeter.FoundCopy(p, host, false)
			return errCopy(p, host)
		}
		verdict = e.cfg.Greeter.Meet(p, ours, theirs, true)
	}
	switch verdict {
	case lineage.PeerOutdated:
		return e.refuseOutdated(p, host, addr)
	case lineage.SelfOutdated:
		return errs.E(errs.Unavailable, "", "", "this machine is a clone or an old copy of %v", e.cfg.Self)
	case lineage.Retry:
		return errs.E(errs.Unavailable, "", "", "%v has restarted during the handshake", p.Node)
	}
	e.mu.Lock()
	links := slices.Clone(e.live[p.Node])
	e.mu.Unlock()
	for _, l := range links {
		l.closeIfSuperseded()
	}
	return nil
}

// incumbentAnswers reports whether another start than newStart runs at one of a peer's addresses, and is not outdated. That
// need not be the start that this node remembers, because the original may have restarted unnoticed. The new start is at
// taken, so an ordinary restart needs no connection. If newStart is 0, any start counts.
func (e *Endpoint) incumbentAnswers(p pki.Peer, newStart uint64, taken string) bool {
	var answered atomic.Bool
	var probes sync.WaitGroup
	for _, addr := range e.cfg.Resolve(p.Node) {
		if addr == taken {
			continue
		}
		probes.Go(func() {
			if s := e.probe(p, addr); s.Mark.ID != 0 && s.Mark.ID != newStart && !s.Outdated {
				answered.Store(true)
			}
		})
	}
	probes.Wait()
	return answered.Load()
}

// probe returns the status of a peer that answers at addr within probeLimit, or the zero Status.
func (e *Endpoint) probe(p pki.Peer, addr string) lineage.Status {
	deadline := time.Now().Add(probeLimit)
	dialing, cancel := context.WithDeadline(e.ctx, deadline)
	defer cancel()
	c, err := e.cfg.Network.Dial(dialing, addr)
	if err != nil {
		return lineage.Status{}
	}
	defer c.Close()
	c.SetDeadline(deadline)
	conn, _, h, err := e.handshake(e.ctx, c, p.Node, addr, laneCast)
	if err != nil || h.Known == nil {
		return lineage.Status{}
	}
	_, theirs, _ := e.exchangeGreetings(conn, p, *h.Known, true) // empty after an error
	return theirs.Greeting.Status
}

// closeIfSuperseded closes a link whose peer has been replaced by a later start, and reports whether it did.
func (l *link) closeIfSuperseded() bool {
	if l.greeted.start == 0 || l.greeted.start == l.e.cfg.Greeter.Known(l.shown).ID {
		return false
	}
	l.close(errs.E(errs.Unavailable, "", l.peer.String(), "connection lost: the peer has restarted"))
	return true
}

// sendStatus tells the peer this node's status, if that has changed.
func (l *link) sendStatus() {
	if !l.greeted.done || l.lane == laneMux {
		return
	}
	if s := l.e.cfg.Greeter.Status(l.shown, l.greeted.known); s.Outdated {
		l.close(errs.E(errs.Unavailable, "", l.peer.String(), "this machine is a clone or an old copy of %v", l.e.cfg.Self))
	} else if s != l.greeted.told {
		l.greeted.told = s
		l.out.put(frame{typ: frameStatus, header: wire.MustMarshal(s)}, true)
	}
}

func (l *link) gotStatus(f wire.Frame) error {
	var s lineage.Status
	if !l.greeted.done || len(f.Header) > greetingFrame {
		return errs.E(errs.Corrupt, "receive", l.peer.String(), "a status of %d bytes, or without a greeting", len(f.Header))
	}
	if err := wire.Unmarshal(f.Header, &s); err != nil {
		return err
	}
	l.e.cfg.Greeter.Hear(l.shown, s)
	return nil
}
