package jobnet

import (
	"cmp"
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// Peers carries the traffic of an application's replicas, and decides whom each may reach.
type Peers interface {
	// Connect answers a connection request. It calls accept once the peer has accepted; that returns nil if the job
	// no longer waits. If Connect neither accepts nor refuses, the job's kernel repeats the request.
	Connect(ctx context.Context, job ids.Job, to netip.AddrPort, accept func() *net.TCPConn) (refuse bool)
	// Send forwards a datagram, and does not keep data. reply can be called at any later time.
	Send(ctx context.Context, job ids.Job, from, to netip.AddrPort, data []byte, reply func([]byte))
}

const (
	// peersPort is where the daemon receives a member's traffic to its peers, at resolverAddr.
	peersPort = 65054
	// maxRequests bounds the unanswered connection requests of one job. Further ones wait for their retransmission.
	maxRequests = 1024
	// receiveBuffer is the size in bytes of the kernel's queues for a job's SYNs and datagrams.
	receiveBuffer = 1 << 20
	// maxSYN is the most bytes that the headers of a SYN take.
	maxSYN = 120
	// handshakeLimit is how long an admitted request may take to become a connection.
	handshakeLimit = 3 * time.Second
)

// An interceptor hands what a member sends to its peers to Peers. The namespace drops each SYN, and the interceptor
// sends it again once the peer has accepted. Scripts that wait for a port would otherwise find every port open.
type interceptor struct {
	job   ids.Job
	peers Peers

	syns   *os.File    // a packet socket
	inject *net.IPConn // a raw socket
	tcp    *net.TCPListener
	udp    *net.UDPConn
	opened []io.Closer

	cancel func()
	wg     sync.WaitGroup

	mu       sync.Mutex
	requests map[ends]*request
}

type request struct {
	syn      []byte            // the latest
	accepted chan *net.TCPConn // nil until the request is admitted
}

// newInterceptor must be called in the job's namespace.
func newInterceptor(job ids.Job, peers Peers) (*interceptor, error) {
	ctx, cancel := context.WithCancel(context.Background())
	in := &interceptor{job: job, peers: peers, cancel: cancel, requests: map[ends]*request{}}
	if err := in.open(ctx); err != nil {
		in.close()
		return nil, errs.Wrap(err, "connect an application's network", "")
	}
	syn, datagram, control := make([]byte, maxSYN), make([]byte, maxPacket), make([]byte, unix.CmsgSpace(unix.SizeofSockaddrInet4))
	for _, next := range []func() error{
		func() error { return in.nextSYN(ctx, syn) }, in.nextConnection, func() error { return in.nextDatagram(ctx, datagram, control) },
	} {
		in.wg.Go(func() {
			for ctx.Err() == nil {
				if next() != nil { // closed, or out of descriptors
					clock.Sleep(ctx, socketPoll)
				}
			}
		})
	}
	return in, nil
}

func (in *interceptor) open(ctx context.Context) error {
	with := func(options ...option) *net.ListenConfig {
		config := &net.ListenConfig{KeepAlive: -1, Control: func(_, _ string, raw syscall.RawConn) error { return setOptions(raw, options...) }}
		config.SetMultipathTCP(false)
		return config
	}
	at := netip.AddrPortFrom(resolverAddr, peersPort).String()
	l, err := with(transparent).Listen(ctx, "tcp4", at)
	if err != nil {
		return err
	}
	in.tcp, in.opened = l.(*net.TCPListener), append(in.opened, l)
	c, err := with(transparent, option{unix.SOL_IP, unix.IP_RECVORIGDSTADDR, 1}, option{unix.SOL_SOCKET, unix.SO_RCVBUF, receiveBuffer}).ListenPacket(ctx, "udp4", at)
	if err != nil {
		return err
	}
	in.udp, in.opened = c.(*net.UDPConn), append(in.opened, c)
	if c, err = with(option{unix.SOL_SOCKET, unix.SO_MARK, markDaemon}).ListenPacket(ctx, "ip4:255", ""); err != nil { // IPPROTO_RAW
		return err
	}
	in.inject, in.opened = c.(*net.IPConn), append(in.opened, c)

	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	in.syns = os.NewFile(uintptr(fd), "packet socket")
	in.opened = append(in.opened, in.syns)
	const loadMark = 1<<32 - 0x1000 + 20 // SKF_AD_OFF + SKF_AD_MARK
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: loadMark},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: markToPeer, Jf: 3},
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: ipProtocol},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.IPPROTO_TCP, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: maxSYN},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},
	}
	return cmp.Or(unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, receiveBuffer),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: binary.NativeEndian.Uint16(be16(unix.ETH_P_IP)), Ifindex: loopbackIndex}))
}

func (in *interceptor) close() {
	in.cancel()
	for _, c := range in.opened {
		c.Close()
	}
	in.wg.Wait()
}

// send treats a failure as the loss of the packet.
func (in *interceptor) send(packet []byte) {
	in.inject.WriteToIP(packet, &net.IPAddr{IP: packet[ipDestination:ipHeader]})
}

func (in *interceptor) nextSYN(ctx context.Context, buf []byte) error {
	n, err := in.syns.Read(buf)
	e, syn := parseSYN(buf[:n])
	if syn == nil {
		return err
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if r := in.requests[e]; r != nil {
		if r.syn = syn; r.accepted != nil {
			in.send(e.tcp(syn))
		}
	} else if len(in.requests) < maxRequests {
		r = &request{syn: syn}
		in.requests[e] = r
		in.wg.Go(func() {
			refuse := in.peers.Connect(ctx, in.job, e.to, func() *net.TCPConn { return in.admit(ctx, e, r) })
			if in.forget(e, r); refuse && ctx.Err() == nil {
				in.send(e.reverse().tcp(refusal(r.syn)))
			}
		})
	}
	return nil
}

func (in *interceptor) forget(e ends, r *request) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.requests[e] == r {
		delete(in.requests, e)
	}
	if len(r.accepted) > 0 { // too late
		(<-r.accepted).Close()
	}
}

func (in *interceptor) admit(ctx context.Context, e ends, r *request) *net.TCPConn {
	in.mu.Lock()
	r.accepted = make(chan *net.TCPConn, 1)
	syn := r.syn
	in.mu.Unlock()
	in.send(e.tcp(syn))
	select {
	case c := <-r.accepted:
		return c
	case <-time.After(handshakeLimit):
	case <-ctx.Done():
	}
	return nil
}

func (in *interceptor) nextConnection() error {
	c, err := in.tcp.AcceptTCP()
	if err != nil {
		return err
	}
	c.SetLinger(0) // so that the daemon's death is a reset
	from, _ := c.RemoteAddr().(*net.TCPAddr)
	to, _ := c.LocalAddr().(*net.TCPAddr)
	e := ends{from.AddrPort(), to.AddrPort()}
	in.mu.Lock()
	defer in.mu.Unlock()
	if r := in.requests[e]; r != nil && r.accepted != nil {
		delete(in.requests, e)
		r.accepted <- c
		return nil
	}
	return c.Close()
}

func (in *interceptor) nextDatagram(ctx context.Context, buf, control []byte) error {
	n, size, _, from, err := in.udp.ReadMsgUDPAddrPort(buf, control)
	if err != nil || size < unix.CmsgLen(unix.SizeofSockaddrInet4) {
		return err
	}
	original := control[unix.CmsgLen(0):] // a sockaddr_in
	back := ends{netip.AddrPortFrom(netip.AddrFrom4([4]byte(original[4:])), binary.BigEndian.Uint16(original[2:])), from}
	in.peers.Send(ctx, in.job, from, back.from, buf[:n], func(data []byte) { in.send(back.udp(data)) })
	return nil
}
