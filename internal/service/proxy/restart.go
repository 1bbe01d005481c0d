package proxy

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/servicestate"
	"github.com/unum-os/unum/internal/sys/fdstore"
)

// At a planned restart the proxy parks each connection: it stops the relay, and stores the sockets with the bytes that it
// has read but not sent. The next daemon adopts them.

// parkedKey is the key of the parked connections in the store. A layout that the previous release would misread needs another key.
const parkedKey = "proxy connection 1"

// parked describes a connection for the next daemon. Its sockets are those of the ends that have one, the client's first.
type parked struct {
	Service string      `cbor:"1,keyasint"`
	Client  parkedEnd   `cbor:"2,keyasint"`
	Replica *parkedEnd  `cbor:"3,keyasint,omitempty"` // nil: the session still waits for a replica
	From    netip.Addr  `cbor:"4,keyasint"`
	Job     ids.Job     `cbor:"5,keyasint,omitempty"`
	Peer    bool        `cbor:"6,keyasint,omitempty"` // on the replica's node: the client is in the service's application
	Session *parkedPort `cbor:"7,keyasint,omitempty"` // nil unless this is the client's node
}

// parkedEnd is a socket or, if it names a node, a suspended connection to that node.
type parkedEnd struct {
	Unsent   []byte   `cbor:"1,keyasint,omitempty"` // came from this end
	Finished bool     `cbor:"2,keyasint,omitempty"` // its end of file has been passed on
	Node     ids.Node `cbor:"3,keyasint,omitempty"`
	ID       resumeID `cbor:"4,keyasint"`
	GotEOF   bool     `cbor:"5,keyasint,omitempty"` // that node's end of file follows Unsent
}

// parkedPort says through which port a session came, and what that port knew about it.
type parkedPort struct {
	Owner       uint32          `cbor:"1,keyasint"`
	Addr        netip.Addr      `cbor:"2,keyasint"`
	Public      uint16          `cbor:"3,keyasint,omitempty"`
	Peer        uint16          `cbor:"4,keyasint,omitempty"`
	Incarnation ids.Incarnation `cbor:"5,keyasint,omitempty"`
	HTTPIdle    bool            `cbor:"6,keyasint,omitempty"` // otherwise the session can no longer change its leg
}

// parkLimit bounds the wait for all connections to be parked.
const parkLimit = suspendLimit + 500*time.Millisecond

// HandOver leaves the connections in the store for the next daemon, and returns how many it could not keep. New
// connections wait in the listeners' queues. The process must exit afterwards.
func (p *Proxy) HandOver() (lost int) {
	// A daemon that has only just started may still be taking sockets from the store. It finishes the adoption or never
	// begins it, and opens no further port, so that each socket is either parked below or stays in the store.
	p.adoption.Do(func() {})
	p.mu.Lock()
	p.handingOver = true
	p.mu.Unlock()

	// The TLS and HTTP state of the web ports cannot be passed on, so their clients are asked to reconnect.
	p.stopAccepting((*port).servesHosts)
	p.finish(func(s *session) bool { return s.web.Load() != nil }, func() bool { return false })
	p.stopAccepting(func(*port) bool { return true })

	ctx, cancel := context.WithTimeout(context.Background(), parkLimit)
	defer cancel()
	p.leave()
	go p.requestSuspension(ctx)
	for p.limits.inUse() > 0 && clock.Sleep(ctx, time.Millisecond) {
	}
	return p.limits.inUse() + int(p.notParked.Load())
}

func (p *Proxy) stopAccepting(selected func(*port) bool) {
	for _, pt := range p.allPorts() {
		if selected(pt) {
			for _, l := range pt.listeners() {
				l.SetDeadline(longAgo)
			}
		}
	}
}

// park stores a connection whose relay has stopped. replica may be nil. The caller then releases both ends, which the
// stored copies of their sockets outlive.
func (p *Proxy) park(record parked, r *relay, client, replica end) {
	var sockets []syscall.Conn
	describe := func(e end, from direction) parkedEnd {
		d := parkedEnd{Unsent: from.unsent, Finished: from.finished}
		if s, ok := e.(*socket); ok {
			sockets = append(sockets, s.TCPConn)
			return d
		}
		t := e.(*resumable)
		t.reading.Lock()
		defer t.reading.Unlock()
		d.Unsent, d.Node, d.ID, d.GotEOF = slices.Concat(d.Unsent, t.backlog), t.key.node, t.key.id, t.gotEOF
		return d
	}
	if record.Client = describe(client, r.requests); replica != nil {
		record.Replica = new(describe(replica, r.responses))
	}
	if err := p.cfg.Store.Add(parkedKey, wire.MustMarshal(record), sockets...); err != nil {
		p.notParked.Add(1)
		p.cfg.Log.Debug("cannot keep a connection for the next daemon", "service", record.Service, "err", err)
	}
}

// park stores the session. l is zero if it waits for a replica.
func (s *session) park(r *relay, l leg) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r.requests.unsent = slices.Concat(s.unsent, r.requests.unsent)
	via := s.port.via
	record := parked{Service: s.port.service, From: s.from, Session: &parkedPort{Owner: s.port.owner, Addr: via.Public.Addr,
		Public: via.Public.Port, Peer: via.Peer, HTTPIdle: s.http.Idle() && len(r.requests.unsent)+len(r.responses.unsent) == 0}}
	if l.end != nil {
		record.Job, record.Session.Incarnation = l.target.Job, l.target.Incarnation
	}
	s.port.proxy.park(record, r, s.client, l.end)
}

// adoptConnections continues what the previous daemon has parked.
func (p *Proxy) adoptConnections(ctx context.Context) {
	defer p.adopted.Store(true)
	items := p.cfg.Store.Claim(parkedKey)
	for _, it := range items {
		if err := p.adopt(ctx, it); err != nil {
			p.cfg.Log.Warn("cannot continue a connection of the previous daemon", "err", err)
		}
		it.Close()
	}
	if len(items) > 0 {
		p.cfg.Log.Info("took over the connections of the previous daemon", "connections", len(items))
	}
}

func (p *Proxy) adopt(ctx context.Context, it fdstore.Item) error {
	var record parked
	if err := wire.Unmarshal(it.Data, &record); err != nil {
		return err
	}
	sockets, err := record.openSockets(it)
	if err != nil {
		return err
	}
	r := &relay{requests: direction{unsent: record.Client.Unsent, finished: record.Client.Finished}}
	var replica end
	if d := record.Replica; d != nil {
		r.responses = direction{unsent: d.Unsent, finished: d.Finished}
		if d.Node == 0 {
			replica = p.local.newSocket(record.Job, sockets[len(sockets)-1], p.local.add(record.Job))
		} else {
			replica = p.adoptResumable(*d, true, record.Client.Finished)
		}
	}
	if record.Session != nil {
		p.adoptSession(ctx, record, r, sockets[0], replica)
		return nil
	}
	client := p.adoptResumable(record.Client, false, record.Replica.Finished)
	p.limits.count(record.Service, netip.Addr{})
	go func() {
		defer p.limits.leave(record.Service, netip.Addr{})
		p.relayInbound(ctx, record, record.Client.Node, r, client, replica)
	}()
	return nil
}

// openSockets checks that the record is one that park writes, and returns the sockets that it describes.
func (record *parked) openSockets(it fdstore.Item) (sockets []*net.TCPConn, _ error) {
	localClient, localReplica := record.Client.Node == 0, record.Replica != nil && record.Replica.Node == 0
	want := 1
	if localClient && localReplica {
		want = 2
	}
	if localClient != (record.Session != nil) || !localClient && !localReplica || len(it.Files) != want {
		return nil, errors.New("its description is inconsistent")
	}
	for _, f := range it.Files {
		c, err := net.FileConn(f)
		tcp, ok := c.(*net.TCPConn)
		if !ok {
			for _, opened := range sockets {
				opened.Close()
			}
			return nil, errors.Join(err, errors.New("it has no TCP socket"))
		}
		sockets = append(sockets, tcp)
	}
	return sockets, nil
}

func (p *Proxy) adoptResumable(d parkedEnd, dialled, sentEOF bool) *resumable {
	r := p.newResumable(resumeKey{d.Node, dialled, d.ID}, nil)
	if r.gotEOF, r.sentEOF = d.GotEOF, sentEOF; !r.complete() {
		go p.awaitResumption(r)
	}
	return r
}

// adoptSession gives the session a private port, which follows its service whether or not the public port is still open.
func (p *Proxy) adoptSession(ctx context.Context, record parked, r *relay, client *net.TCPConn, replica end) {
	was := record.Session
	pt, _, done := p.use(&endpoints.Service{Name: record.Service, Owner: was.Owner},
		endpoints.Entrance{Public: servicestate.Binding{Addr: was.Addr, Port: was.Public}, Peer: was.Peer})
	p.limits.count(record.Service, record.From)
	s := &session{port: pt, client: newSocket(client, nil), from: record.From}
	if !was.HTTPIdle {
		s.http.Stop()
	}
	var l leg
	if replica != nil {
		in := endpoints.Instance{Job: record.Job, Incarnation: was.Incarnation, Node: p.self}
		if record.Replica.Node != 0 {
			in.Node = record.Replica.Node
		}
		l = leg{end: replica, target: pt.targetOf(in)}
		l.target.legs.Add(1)
	}
	pt.start(ctx, s, l, r, func() { p.limits.leave(record.Service, record.From); done() })
}

// targetOf returns the port's target for a replica, or one that is gone.
func (pt *port) targetOf(in endpoints.Instance) *target {
	for _, t := range pt.routes.Load().targets {
		if t.Instance == in {
			return t
		}
	}
	t := &target{Instance: in}
	t.gone.Store(true)
	return t
}
