package proxy

import (
	"context"
	"encoding/binary"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/vip"
)

// floating competes for the services' addresses. The ports listen on all addresses, so holding one is all it takes.
type floating struct {
	proxy     *Proxy
	wg        sync.WaitGroup
	competing sync.Map                // netip.Addr to context.CancelFunc, until the address is released
	holders   map[netip.Addr]ids.Node // as checkTakeovers last saw them
	deposed   map[origin]time.Time    // when recent holders lost their addresses
}

func newFloating(p *Proxy) *floating { return &floating{deposed: map[origin]time.Time{}, proxy: p} }

// follow competes for the addresses of the services whose ports are open here, and for no others.
func (f *floating) follow(ctx context.Context) {
	p := f.proxy
	wanted, blocked := map[netip.Addr]string{}, p.Blocked()
	for _, s := range p.cfg.Services.Table().Services {
		if s.Address.IsValid() && blocked[s.Name] == nil && p.cfg.MayHold() {
			wanted[s.Address] = s.Name
		}
	}
	for addr, stop := range f.competing.Range {
		if wanted[addr.(netip.Addr)] == "" {
			stop.(context.CancelFunc)()
		}
	}
	for addr, service := range wanted {
		if _, busy := f.competing.Load(addr); !busy {
			ctx, stop := context.WithCancel(ctx)
			f.competing.Store(addr, stop)
			f.wg.Go(func() {
				defer f.competing.Delete(addr)
				defer stop()
				p.compete(ctx, service, addr)
			})
		}
	}
}

// compete competes for an address until ctx ends. A holder then keeps the address until its connections have ended,
// because they cannot follow it.
func (p *Proxy) compete(ctx context.Context, service string, addr netip.Addr) {
	atAddress := func(s *session) bool { return addrOf(s.client.LocalAddr()) == addr }
	holding, release := context.WithCancel(context.WithoutCancel(ctx))
	var held atomic.Bool
	released := make(chan struct{})
	go func() {
		defer close(released)
		regained := func() {}
		defer func() { regained(); p.endSessions(atAddress, abort) }()
		err := p.cfg.Floating.Hold(holding, addr, func(ctx context.Context) {
			regained()
			held.Store(true)
			<-ctx.Done()
			held.Store(false)
			if errs.Has(context.Cause(ctx), errs.Stale) {
				regained = p.unlessRegained(addr, func() { p.endSessions(atAddress, abort) })
			} else {
				p.endSessions(atAddress, abort)
			}
		})
		if err != nil {
			p.cfg.Log.Debug("cannot compete for a floating address", "service", service, "err", err)
		}
	}()
	select {
	case <-ctx.Done():
	case <-released:
	}
	if held.Load() {
		defer p.deferConnections(service, addr)()
		time.Sleep(handshakeWait)
		p.finish(atAddress, p.queued)
	}
	release()
	<-released
}

// handshakeWait is how long a holder waits for the TCP handshakes that were under way when it began to defer new ones.
const handshakeWait = 100 * time.Millisecond

// deferConnections makes a service's ports ignore new connections to addr, until undo is called. Clients repeat their
// SYN after a second, and then reach the next holder.
func (p *Proxy) deferConnections(service string, addr netip.Addr) (undo func()) {
	set := func(on bool) {
		for _, pt := range p.allPorts() {
			if pt.service == service || pt.servesHosts() {
				pt.setDeferred(addr, on)
			}
		}
	}
	set(true)
	return func() { set(false) }
}

// setDeferred changes one address of the port's filter. A web port may hand over several at once.
func (pt *port) setDeferred(addr netip.Addr, on bool) {
	listeners := pt.listeners()
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if pt.deferred = slices.DeleteFunc(pt.deferred, func(a netip.Addr) bool { return a == addr }); on {
		pt.deferred = append(pt.deferred, addr)
	}
	for _, l := range listeners {
		raw, _ := l.SyscallConn() // fails only for nil
		if err := control(raw, func(fd int) error { return dropSYNs(fd, pt.deferred) }); err != nil {
			pt.proxy.cfg.Log.Debug("cannot change the filter of a port", "service", pt.service, "err", err)
		}
	}
}

func dropSYNs(fd int, to []netip.Addr) error {
	if len(to) == 0 {
		return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0)
	}
	const (
		tcpFlags, syn = 13, 0x02
		ipHeader      = 1<<32 - 0x100000 // SKF_NET_OFF; plain offsets count from the TCP header
		ipDestination = ipHeader + 16
	)
	drop, pass := unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}, unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: ^uint32(0)}
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: tcpFlags},
		{Code: unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K, K: syn, Jt: 1},
		pass,
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: ipDestination},
	}
	for _, addr := range to {
		filter = append(filter, unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: binary.BigEndian.Uint32(addr.AsSlice()), Jf: 1}, drop)
	}
	filter = append(filter, pass)
	return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
}

// held reports whether a live node holds addr.
func (p *Proxy) held(addr netip.Addr) bool {
	n, held := vip.Holder(p.cfg.View(), addr)
	return held && !p.cfg.Down(n)
}

// awaitRelease gives the holder of a service that has just been removed the time to release its address.
func (p *Proxy) awaitRelease(ctx context.Context, addr netip.Addr) {
	ctx, cancel := context.WithTimeout(ctx, 2*finishLimit)
	defer cancel()
	for p.held(addr) && clock.Sleep(ctx, finishPoll) {
	}
}
