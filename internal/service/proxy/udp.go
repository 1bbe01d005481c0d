package proxy

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/service/endpoints"
)

// A flow is the datagrams between two UDP sockets, as the client's node knows it. It stays with one replica for as
// long as that serves.
type flow struct {
	key     flowKey
	id      uint64 // random, because other nodes may still have flows of an earlier daemon
	service *endpoints.Service
	via     endpoints.Entrance
	client  netip.Addr
	reply   func([]byte)

	replica   ids.Job
	declined  []ids.Job
	anyHealth bool      // no healthy replica has taken its datagrams
	fellBack  time.Time // when anyHealth was last set
	fallback  ids.Job   // its replica before the search for a healthy one, to which it returns
}

// recheckEvery is how often a flow to an unhealthy replica looks for a healthy one.
const recheckEvery = 2 * time.Second

type flowKey struct {
	job      ids.Job // the client, if it is a peer
	from, to netip.AddrPort
}

// socketKey identifies a flow on the replica's node.
type socketKey struct {
	origin  ids.Node
	flow    uint64
	replica ids.Job
}

// datagrams forwards UDP. Whatever cannot be delivered at once is dropped.
type datagrams struct {
	*Proxy
	readers sync.WaitGroup

	state   sync.Mutex // guards what follows, and the flows
	stopped bool
	flows   *flowTable[flowKey, *flow]
	byID    map[uint64]*flow
	sockets *flowTable[socketKey, net.Conn]
	links   map[ids.Node]*link
}

func newDatagrams(p *Proxy) *datagrams {
	d := &datagrams{Proxy: p, byID: map[uint64]*flow{}, links: map[ids.Node]*link{}}
	d.flows = newFlowTable[flowKey](p.limits.max/2, func(f *flow) { delete(d.byID, f.id) })
	d.sockets = newFlowTable[socketKey](p.limits.max/2, func(c net.Conn) { c.Close() })
	return d
}

// expire drops what is no longer used. With stop it drops everything, permanently.
func (d *datagrams) expire(stop bool) {
	table := d.cfg.Services.Table()
	gone := func(service string) bool { return stop || table.ByName[service] == nil }
	d.state.Lock()
	d.stopped = stop
	d.flows.expire(gone)
	d.sockets.expire(gone)
	for n, l := range d.links {
		if stop || d.cfg.Down(n) { // TCP would back off, and deliver stale datagrams long after the outage
			l.cancel()
		}
	}
	if d.state.Unlock(); stop {
		d.readers.Wait()
	}
}

// Send implements jobnet.Peers.
func (p *Proxy) Send(ctx context.Context, job ids.Job, from, to netip.AddrPort, data []byte, reply func([]byte)) {
	m, _ := p.cfg.Services.Member(ctx, job)
	if s := p.cfg.Services.Table().PeerAt(m, to.Addr()); s != nil {
		p.udp.enter(flow{key: flowKey{job, from, to}, service: s, via: endpoints.Entrance{Peer: to.Port()}, client: m.SeenBy(s.Member), reply: reply}, data)
	}
}

// enter forwards a client's datagram. seen describes its flow, which may be new.
func (d *datagrams) enter(seen flow, data []byte) {
	d.state.Lock()
	f := d.flows.use(seen.key)
	if f == nil || f.service.Name != seen.service.Name || f.via != seen.via {
		f = new(seen)
		f.id = rand.Uint64()
		d.flows.put(f.service.Name, f.key, f)
		d.byID[f.id] = f
	}
	f.service, f.reply = seen.service, seen.reply
	if f.anyHealth && !within(recheckEvery, &f.fellBack) {
		f.anyHealth, f.declined = false, nil
	}
	d.state.Unlock()
	d.forward(f, data)
}

func (d *datagrams) forward(f *flow, data []byte) {
	d.state.Lock()
	r := f.choose(d.cfg.Down)
	if r == nil && !f.anyHealth {
		f.anyHealth, f.fellBack, f.replica = true, time.Now(), f.fallback
		r = f.choose(d.cfg.Down)
	}
	anyHealth := f.anyHealth
	if d.state.Unlock(); r == nil {
		d.dropped.Add(1)
		return
	}
	call := jobnet.Call{Port: r.Target(f.via), UDP: true, Client: f.client, Peer: f.via.Peer != 0}
	d.post(r.Node, frame{toReplica, f.id, request{job: r.Job, Call: call, anyHealth: anyHealth}, data})
}

// choose returns the flow's replica. If none is left, the next call tries all again.
func (f *flow) choose(down func(ids.Node) bool) (chosen *endpoints.Replica) {
	usable := 0
	for i := range f.service.Replicas {
		r := &f.service.Replicas[i]
		if r.Target(f.via) == 0 || slices.Contains(f.declined, r.Job) || down(r.Node) {
			continue
		} else if r.Job == f.replica {
			return r
		} else if usable++; rand.IntN(usable) == 0 {
			chosen = r
		}
	}
	if chosen == nil {
		f.declined = nil
	} else {
		f.replica = chosen.Job
	}
	return chosen
}

// receive handles a frame from a node, which may be this one.
func (d *datagrams) receive(from ids.Node, fr frame) {
	if fr.kind == toReplica {
		if !d.deliver(from, fr) {
			fr.kind = returned
			d.post(from, fr)
		}
		return
	}
	d.state.Lock()
	f := d.byID[fr.flow]
	if f == nil {
		d.state.Unlock()
		return
	}
	reply := d.flows.use(f.key).reply
	if fr.kind == returned && fr.anyHealth == f.anyHealth && !slices.Contains(f.declined, fr.job) {
		if f.declined = append(f.declined, fr.job); len(f.declined) == 1 && !f.anyHealth {
			f.fallback = fr.job
		}
	}
	if d.state.Unlock(); fr.kind == returned {
		d.forward(f, fr.data)
	} else {
		reply(fr.data)
	}
}

// deliver reports whether a local replica takes a datagram.
func (d *datagrams) deliver(origin ids.Node, fr frame) bool {
	r, err := d.serving(fr.request)
	if err != nil {
		return false
	}
	key := socketKey{origin, fr.flow, fr.job}
	c := d.socket(key)
	if c == nil {
		if c, err = d.cfg.Dial(context.Background(), fr.job, fr.Call); err != nil { // it does not wait
			return false
		}
		d.adopt(r.Service, key, c.(*net.UDPConn))
	}
	if _, err := c.Write(fr.data); err != nil {
		d.dropped.Add(1)
	}
	return true
}

func (d *datagrams) socket(key socketKey) net.Conn {
	d.state.Lock()
	defer d.state.Unlock()
	return d.sockets.use(key)
}

// adopt returns the replica's replies on c to the client's node.
func (d *datagrams) adopt(service string, key socketKey, c *net.UDPConn) {
	d.state.Lock()
	defer d.state.Unlock()
	if d.stopped {
		c.Close()
		return
	}
	d.sockets.put(service, key, c)
	d.readers.Go(func() {
		eachDatagram(c, func(data, _ []byte, _ unix.Sockaddr) {
			d.socket(key)
			d.post(key.origin, frame{kind: toClient, flow: key.flow, data: data})
		})
	})
}
