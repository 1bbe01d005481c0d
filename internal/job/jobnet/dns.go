package jobnet

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/sys/netns"
)

const (
	dnsPort      = 53               // where resolvers send their queries
	relayPort    = 65053            // where the relay listens, so that the job can serve port 53 itself
	maxQueries   = 128              // in progress for one job; further ones are dropped
	maxDatagram  = 8 << 10          // bytes of a query or an answer over UDP; EDNS uses at most half of it
	queryTimeout = 10 * time.Second // for a query over UDP, or a TCP connection
)

// relay makes the node's loopback name servers, such as systemd-resolved, answer at the same addresses in a namespace.
type relay struct {
	ns      *netns.Namespace
	ctx     context.Context
	cancel  func()
	wg      sync.WaitGroup
	queries chan struct{}
	servers []netip.Addr
}

func newRelay(ns *netns.Namespace) *relay {
	ctx, cancel := context.WithCancel(context.Background())
	return &relay{ns: ns, ctx: ctx, cancel: cancel, queries: make(chan struct{}, maxQueries)}
}

func (r *relay) close() {
	r.cancel()
	r.wg.Wait()
}

// loopbackServers returns the name servers in a resolv.conf that are on the IPv4 loopback.
func loopbackServers(conf string) (servers []netip.Addr) {
	for line := range strings.Lines(conf) {
		if f := strings.Fields(line); len(f) >= 2 && f[0] == "nameserver" {
			if a, err := netip.ParseAddr(f[1]); err == nil && a.Is4() && a.IsLoopback() {
				servers = append(servers, a)
			}
		}
	}
	return servers
}

// follow begins to relay for the servers in a resolv.conf that are new.
func (r *relay) follow(path string) error {
	conf, _ := os.ReadFile(path) // without it the node resolves no names either
	for _, server := range loopbackServers(string(conf)) {
		if slices.Contains(r.servers, server) {
			continue
		}
		if err := r.ns.Do(func() error { return r.listen(server) }); err != nil {
			return err
		}
		r.servers = append(r.servers, server)
	}
	return nil
}

func (r *relay) listen(server netip.Addr) error {
	if err := redirect(server); err != nil {
		return err
	}
	at, to := netip.AddrPortFrom(server, relayPort).String(), netip.AddrPortFrom(server, dnsPort).String()
	udp, err := net.ListenPacket("udp4", at)
	if err != nil {
		return err
	}
	var plain net.ListenConfig
	plain.SetMultipathTCP(false)
	tcp, err := plain.Listen(r.ctx, "tcp4", at)
	if err != nil {
		return errors.Join(err, udp.Close())
	}
	r.wg.Go(func() { r.serveUDP(udp, to) })
	r.wg.Go(func() { r.serveTCP(tcp, to) })
	r.wg.Go(func() {
		<-r.ctx.Done()
		udp.Close()
		tcp.Close()
	})
	return nil
}

// redirect sends the namespace's queries for a server to relayPort.
func redirect(server netip.Addr) error {
	c, table := new(nftables.Conn), &nftables.Table{Family: nftables.TableFamilyIPv4, Name: "unum-dns"}
	chain := c.AddChain(&nftables.Chain{Table: c.AddTable(table), Name: "to-" + server.String(), Type: nftables.ChainTypeNAT,
		Hooknum: nftables.ChainHookOutput, Priority: nftables.ChainPriorityNATDest})
	c.FlushChain(chain)
	const addressOffset, portOffset = 16, 2 // of the destination
	for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
		addRule(c, chain, meta(expr.MetaKeyL4PROTO, protocol), header(expr.PayloadBaseNetworkHeader, addressOffset, expr.CmpOpEq, server.AsSlice()),
			header(expr.PayloadBaseTransportHeader, portOffset, expr.CmpOpEq, be16(dnsPort)),
			clause{&expr.Immediate{Register: 1, Data: be16(relayPort)}, &expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegProtoMin: 1}})
	}
	return c.Flush()
}

// exchange calls talk in the background with a connection to the server, and then done. If that fails, the job's
// resolver tries again.
func (r *relay) exchange(network, to string, talk func(server net.Conn), done func()) {
	select {
	case r.queries <- struct{}{}:
	default:
		done()
		return
	}
	r.wg.Go(func() {
		defer func() { <-r.queries }()
		ctx, cancel := context.WithTimeout(r.ctx, queryTimeout)
		defer cancel()
		context.AfterFunc(ctx, done)
		if server, err := new(net.Dialer).DialContext(ctx, network, to); err == nil {
			context.AfterFunc(ctx, func() { server.Close() })
			talk(server)
		}
	})
}

func (r *relay) serveUDP(c net.PacketConn, to string) {
	for buf := make([]byte, maxDatagram); r.ctx.Err() == nil; {
		n, from, err := c.ReadFrom(buf)
		if err != nil {
			clock.Sleep(r.ctx, tendEvery)
			continue
		}
		query := bytes.Clone(buf[:n])
		r.exchange("udp", to, func(server net.Conn) {
			server.Write(query)
			answer := make([]byte, maxDatagram)
			if n, err := server.Read(answer); err == nil {
				c.WriteTo(answer[:n], from)
			}
		}, func() {})
	}
}

func (r *relay) serveTCP(l net.Listener, to string) {
	for r.ctx.Err() == nil {
		c, err := l.Accept()
		if err != nil {
			clock.Sleep(r.ctx, tendEvery)
			continue
		}
		r.exchange("tcp", to, func(server net.Conn) {
			r.wg.Go(func() {
				io.Copy(server, c)
				server.(*net.TCPConn).CloseWrite()
			})
			io.Copy(c, server)
		}, func() { c.Close() })
	}
}
