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
	"github.com/unum-os/unum/internal/sys/fdstore"
	"github.com/unum-os/unum/internal/sys/netns"
)

const (
	dnsPort      = 53               // where resolvers send their queries
	maxQueries   = 128              // in progress for one job; further ones are dropped
	maxDatagram  = 8 << 10          // bytes of a query or an answer over UDP; EDNS uses at most half of it
	queryTimeout = 10 * time.Second // for a query over UDP, or a TCP connection
)

// relayPort is where the relay listens, so that the job can serve port 53 itself.
const relayPort = 65052

// relay answers DNS on a namespace's loopback: for the node's name servers at such addresses, like systemd-resolved,
// or as a member's resolver.
type relay struct {
	ns      *netns.Namespace
	sockets *fdstore.Store
	ctx     context.Context
	cancel  func()
	wg      sync.WaitGroup
	queries chan struct{}
	servers []netip.Addr
}

func newRelay(n *Network) *relay {
	ctx, cancel := context.WithCancel(context.Background())
	return &relay{ns: n.ns, sockets: n.host.sockets, ctx: ctx, cancel: cancel, queries: make(chan struct{}, maxQueries)}
}

func (r *relay) close() {
	r.cancel()
	r.wg.Wait()
}

// loopbackServers returns the name servers in a resolv.conf that are on the IPv4 loopback.
func loopbackServers(conf string) []netip.Addr {
	return slices.DeleteFunc(nameServers(conf), func(a netip.Addr) bool { return !a.Is4() || !a.IsLoopback() })
}

func nameServers(conf string) (servers []netip.Addr) {
	for line := range strings.Lines(conf) {
		if f := strings.Fields(line); len(f) >= 2 && f[0] == "nameserver" {
			if a, err := netip.ParseAddr(f[1]); err == nil {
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
		if err := r.ns.Do(func() error { return r.forward(server) }); err != nil {
			return err
		}
		r.servers = append(r.servers, server)
	}
	return nil
}

func (r *relay) forward(server netip.Addr) error {
	var node *Network
	return r.listen(server, func(ctx context.Context, query []byte) []byte {
		c, err := node.dialDNS(ctx, server, true)
		if err != nil {
			return nil
		}
		c.Write(query)
		answer := make([]byte, maxDatagram)
		n, _ := c.Read(answer)
		return answer[:n]
	}, func(ctx context.Context, client net.Conn) {
		if c, err := node.dialDNS(ctx, server, false); err == nil {
			r.wg.Go(func() {
				io.Copy(c, client)
				c.(*net.TCPConn).CloseWrite()
			})
			io.Copy(client, c)
		}
	})
}

// dialDNS returns a connection that ends with ctx.
func (n *Network) dialDNS(ctx context.Context, server netip.Addr, udp bool) (net.Conn, error) {
	c, err := n.dial(ctx, Call{Port: dnsPort, UDP: udp}, netip.Addr{}, server)
	if err == nil {
		context.AfterFunc(ctx, func() { c.Close() })
	}
	return c, err
}

// listen serves an address of the current namespace. If a query fails, the job's resolver tries again.
func (r *relay) listen(server netip.Addr, answer func(context.Context, []byte) []byte, stream func(context.Context, net.Conn)) error {
	if err := redirect(server); err != nil {
		return err
	}
	at := netip.AddrPortFrom(server, relayPort).String()
	ns, err := os.Readlink("/proc/thread-self/ns/net") // unique while a socket keeps the namespace
	if err != nil {
		return err
	}
	key := "resolver " + at + " in " + ns
	udp, err := r.sockets.ListenPacket(key, func() (net.PacketConn, error) { return net.ListenPacket("udp4", at) })
	if err != nil {
		return err
	}
	var plain net.ListenConfig
	plain.SetMultipathTCP(false)
	tcp, err := r.sockets.Listen(key, func() (net.Listener, error) { return plain.Listen(r.ctx, "tcp4", at) })
	if err != nil {
		return errors.Join(err, udp.Close())
	}
	r.wg.Go(func() { r.serveUDP(udp, answer) })
	r.wg.Go(func() { r.serveTCP(tcp, stream) })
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

// exchange calls talk in the background, and done when that has ended or taken too long.
func (r *relay) exchange(talk func(context.Context), done func()) {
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
		talk(ctx)
	})
}

func (r *relay) serveUDP(c net.PacketConn, answer func(context.Context, []byte) []byte) {
	for buf := make([]byte, maxDatagram); r.ctx.Err() == nil; {
		n, from, err := c.ReadFrom(buf)
		if err != nil {
			clock.Sleep(r.ctx, tendEvery)
			continue
		}
		query := bytes.Clone(buf[:n])
		r.exchange(func(ctx context.Context) {
			if a := answer(ctx, query); len(a) > 0 {
				c.WriteTo(a, from)
			}
		}, func() {})
	}
}

func (r *relay) serveTCP(l net.Listener, stream func(context.Context, net.Conn)) {
	for r.ctx.Err() == nil {
		c, err := l.Accept()
		if err != nil {
			clock.Sleep(r.ctx, tendEvery)
			continue
		}
		r.exchange(func(ctx context.Context) { stream(ctx, c) }, func() { c.Close() })
	}
}
