package proxy

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/servicestate"
	"github.com/unum-os/unum/internal/sys/fdstore"
)

func TestMain(m *testing.M) {
	fdstore.KeeperMain()
	os.Exit(m.Run())
}

// exit does to a node's proxy what a planned restart does, and returns the start of the next one.
func (r *rig) exit(id ids.Node) (next func()) {
	boot := r.handOver(id)
	return func() {
		boot()
		testenv.Await(r, "the proxy has adopted the connections", r.nodes[id].adopted.Load)
	}
}

// handOver is exit, except that the start of the next proxy does not wait for the adoption.
func (r *rig) handOver(id ids.Node) (boot func()) {
	n := &r.nodes[id]
	dir := must(os.MkdirTemp("", "proxy")) // the path of a socket must be short
	r.Cleanup(func() { os.RemoveAll(dir) })
	control := filepath.Join(dir, "control")
	if lost := n.HandOver(); lost > 0 {
		r.Errorf("%v has lost %d connections", id, lost)
	}
	if err := n.cfg.Store.PassOn(control, time.Minute); err != nil {
		r.Error(err)
	}
	n.mu.Lock()
	n.ctx = nil // or the ports would be opened again
	n.mu.Unlock()
	for _, pt := range n.allPorts() {
		pt.close()
	}
	n.stop()
	n.stopRPC()
	return func() {
		store := new(fdstore.Store)
		if err := store.Inherit(control); err != nil {
			r.Error(err)
		}
		r.build(id, store)
		r.boot(id)
	}
}

// restart restarts the nodes at the same time.
func (r *rig) restart(nodes ...ids.Node) {
	var wg sync.WaitGroup
	next := make([]func(), len(nodes))
	for i, id := range nodes {
		wg.Go(func() { next[i] = r.exit(id) })
	}
	wg.Wait()
	for _, start := range next {
		start()
	}
}

// A talker is one side of a connection. It sends seeded bytes, and checks those of the other side.
type talker struct {
	seed, otherSeed [32]byte
	stalls          bool // it reads nothing until the restarts are over
	pause           time.Duration
	limit           int // of the bytes that it sends before it closes its direction; 0: until the restarts are over
}

func talkerOf(id uint32, side byte) talker {
	t := talker{}
	binary.BigEndian.PutUint32(t.seed[:], id)
	t.otherSeed = t.seed
	t.seed[4], t.otherSeed[4] = side, 1-side
	rnd := rand.New(rand.NewChaCha8(t.seed))
	t.stalls, t.limit = rnd.IntN(4) == 0, []int{0, 0, 1, 300_000}[rnd.IntN(4)]
	t.pause = []time.Duration{2 * time.Millisecond, 20 * time.Millisecond, time.Hour}[rnd.IntN(3)]
	return t
}

// talk returns how many bytes it has sent and received.
func (t talker) talk(c *net.TCPConn, over <-chan struct{}) (sent, received int, _ error) {
	c.SetReadBuffer(64 << 10) // so that a stalled reader soon blocks the proxy
	written := make(chan error, 1)
	go func() {
		src, sizes := rand.NewChaCha8(t.seed), rand.New(rand.NewChaCha8(t.seed))
		for last := false; ; {
			b := make([]byte, 1+sizes.IntN(1<<sizes.IntN(19)))
			src.Read(b)
			n, err := c.Write(b)
			if sent += n; err != nil || last || t.limit > 0 && sent >= t.limit {
				written <- errors.Join(err, c.CloseWrite())
				return
			}
			select {
			case <-over:
				last = true
			case <-time.After(t.pause):
			}
		}
	}()
	if t.stalls {
		<-over
	}
	src, got, want := rand.NewChaCha8(t.otherSeed), make([]byte, 64<<10), make([]byte, 64<<10)
	var err error
	for n := 0; err == nil; received += n {
		n, err = c.Read(got)
		if src.Read(want[:n]); !bytes.Equal(got[:n], want[:n]) {
			err = fmt.Errorf("wrong bytes after %d", received)
		}
	}
	if err == io.EOF {
		err = nil
	} else {
		c.Close()
	}
	err = errors.Join(err, <-written)
	return sent, received, err
}

// TestRestartLosesNoByte has idle, busy, stalled and half-closed connections, within a node and between two, and restarts
// either node and both.
func TestRestartLosesNoByte(t *testing.T) {
	const connections = 36
	r := newRig(t)
	over := make(chan struct{})
	var sent, received [connections][2]int
	var wg, begun sync.WaitGroup
	wg.Add(2 * connections)
	begun.Add(connections)
	talk := func(c *net.TCPConn, id uint32, side byte) {
		defer wg.Done()
		var err error
		if sent[id][side], received[id][side], err = talkerOf(id, side).talk(c, over); err != nil {
			t.Errorf("connection %d, side %d: %v", id, side, err)
		}
	}
	r.healthy(1, each(func(c *net.TCPConn) {
		var id uint32
		if binary.Read(c, binary.BigEndian, &id) == nil { // otherwise a health check
			c.SetDeadline(time.Now().Add(time.Minute))
			begun.Done()
			talk(c, id, 1)
		}
	}))
	for id := range uint32(connections) {
		c := r.dial(allNodes[id%3])
		binary.Write(c, binary.BigEndian, id)
		go talk(c, id, 0)
	}
	begun.Wait()
	for _, nodes := range [][]ids.Node{{1}, {2}, {1, 2}, {3}, {1}, {1, 2, 3}, {2}, {1}} {
		r.restart(nodes...)
		c := r.dial(nodes[0]) // gives the others time to move some bytes
		c.CloseWrite()
		if _, err := io.ReadAll(c); err != nil {
			t.Errorf("a new connection after the restart of %v: %v", nodes, err)
		}
	}
	close(over)
	wg.Wait()
	for id := range connections {
		if sent[id][0] != received[id][1] || sent[id][1] != received[id][0] {
			t.Errorf("connection %d: sent %v, received %v", id, sent[id], received[id])
		}
	}
	for _, n := range allNodes {
		r.awaitConnections(n, 0)
		if held := r.nodes[n].backlog.Load(); held != 0 {
			t.Errorf("%v still counts a backlog of %d bytes", n, held)
		}
	}
}

func (r *rig) echoes(c net.Conn, what string) {
	r.Helper()
	if io.WriteString(c, "x"); r.letter(c) != "x" {
		r.Errorf("%s: no echo", what)
	}
}

// delaySuspension keeps a node from answering the suspension of its connections, as an overloaded machine would.
func (r *rig) delaySuspension(id ids.Node) (proceed func()) {
	var held []*resumable
	for _, value := range r.nodes[id].resumables.Range {
		held = append(held, value.(*resumable))
	}
	if len(held) == 0 {
		r.Fatalf("%v has no connection to another node", id)
	}
	for _, c := range held {
		c.switching.Lock()
	}
	return func() {
		for _, c := range held {
			c.switching.Unlock()
		}
	}
}

func TestRestartWaitsForASlowNode(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	r := newRig(t)
	r.healthy(1, greeter("a"))
	c := r.dial(2)
	r.letter(c)
	time.AfterFunc(3*time.Second, r.delaySuspension(1))
	r.restart(2)
	r.echoes(c, "after the restart")
}

func TestRestartResetsConnectionsToANodeThatIsDown(t *testing.T) {
	r := newRig(t)
	var down atomic.Bool
	r.adjust = append(r.adjust, func(p *Proxy) { p.cfg.Down = func(ids.Node) bool { return down.Load() } })
	r.restart(2)
	r.healthy(1, greeter("a"))
	c := r.dial(2)
	r.letter(c)
	defer r.delaySuspension(1)()
	down.Store(true)
	began := time.Now()
	if lost := r.nodes[2].HandOver(); lost != 1 || time.Since(began) >= suspendLimit {
		t.Errorf("the hand-over has lost %d connections after %v", lost, time.Since(began))
	}
}

func TestClientsWaitDuringARestart(t *testing.T) {
	r := newRig(t)
	waiting := r.dial(1)
	r.awaitConnections(1, 1)
	next := r.exit(1)
	queued := r.dial(1)
	next()
	r.healthy(1, greeter("a"))
	if got := r.letter(waiting) + r.letter(queued); got != "aa" {
		t.Errorf("%q", got)
	}
}

// TestRestartDuringAdoption ends each daemon as soon as it has adopted its first connection.
func TestRestartDuringAdoption(t *testing.T) {
	r := newRig(t)
	r.healthy(1, greeter("a"))
	clients := make([]net.Conn, 200)
	for i := range clients {
		clients[i] = r.dial(1)
		r.letter(clients[i])
	}
	for range 5 {
		r.handOver(1)()
		for n := r.nodes[1].Proxy; n.limits.inUse() == 0 && !n.adopted.Load(); {
			runtime.Gosched() // a sleep would outlast the adoption
		}
	}
	r.restart(1)
	for _, c := range clients {
		r.echoes(c, "after the restarts")
	}
}

// TestNoPortOpensAfterHandOver: the process exits next, and would reset whatever such a port has accepted.
func TestNoPortOpensAfterHandOver(t *testing.T) {
	r := newRig(t)
	r.nodes[1].HandOver()
	r.public = netip.MustParseAddrPort(testenv.Address(t)).Port()
	r.service.Ports = []servicestate.Binding{{Port: r.public}}
	r.publish()
	if _, err := r.tryDial(1); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a connection to the new port: %v", err)
	}
}

func TestPeersAndHostsOutlastARestart(t *testing.T) {
	r := newRig(t)
	r.join()
	in := r.healthy(1, greeter("a"))
	replica := &r.service.Replicas[in.Job-1]
	port := replica.Ports[0].Target
	replica.AnyPort, replica.Hosts, r.service.Hosts = true, []servicestate.Host{{Name: "web.example", Port: port}}, []string{"web.example"}
	for i := range r.others { // a peer on an unreachable node is disconnected unless it still has a replica there
		if r.others[i].Name == fmt.Sprint("s", inside) {
			r.others[i].Replicas = []endpoints.Replica{{Instance: endpoints.Instance{Job: inside, Node: 2}, Service: r.others[i].Name}}
		}
	}
	r.table.Set(append(r.others, r.service)...)
	testenv.Await(t, "the host has a service", func() bool { return r.table.Table().ByHost["web.example"] != nil })
	host := must(r.nodes[3].DialHost(t.Context(), "web.example", netip.MustParseAddr("192.0.2.1"), func() {}))
	defer host.Close()
	all := map[string]net.Conn{"local peer": r.peer(1, inside, port), "remote peer": r.peer(2, inside, port), "host name": host}
	for _, c := range all {
		r.letter(c)
	}
	for _, n := range []ids.Node{1, 2} {
		next := r.exit(n)
		other := r.nodes[3-n].Proxy
		testenv.Await(t, "the other node misses the daemon", func() bool {
			other.cfg.RPC.Call(t.Context(), n, methodBlocked, nil, nil, nil)
			return other.unreachable(n)
		})
		other.checkOutages()
		next()
		for what, c := range all {
			r.echoes(c, what)
		}
	}
}

// TestAdoptedConnectionsStillRetire checks that the next daemon counts them, and can move the idle ones.
func TestAdoptedConnectionsStillRetire(t *testing.T) {
	r := newRig(t)
	old := r.healthy(1, web("a", nil).Serve)
	clients := []net.Conn{r.dial(1), r.dial(2)}
	for _, c := range clients {
		post(c, "")
	}
	r.restart(1, 2)
	if n := r.nodes[1].local.count(old.Job); n != len(clients) {
		t.Errorf("the replica has %d connections", n)
	}
	r.healthy(3, web("b", nil).Serve)
	r.retire(old)
	if err := r.nodes[1].Drain(t.Context(), old.Node, old.Job); err != nil {
		t.Fatal(err)
	}
	for _, c := range clients {
		if got, _, err := post(c, "1"); got != "b1" {
			t.Errorf("%q, %v", got, err)
		}
	}
}

func TestSuccessorWithoutTheConnection(t *testing.T) {
	r := newRig(t)
	r.healthy(1, greeter("a"))
	c := r.dial(2)
	r.letter(c)
	r.exit(1)()
	r.echoes(c, "with the store")
	r.adjust = append(r.adjust, func(p *Proxy) {
		for _, it := range p.cfg.Store.Claim(parkedKey) {
			it.Close()
		}
	})
	r.restart(1)
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client: %v", err)
	}
}

// TestLostAnswerToAResumption has the replica's node send into a tunnel that the client's node has given up. The client
// has closed its direction, so the replica's node expects no marker there, and cannot notice the loss itself.
func TestLostAnswerToAResumption(t *testing.T) {
	r := newRig(t)
	halfClosed, letters := make(chan struct{}), make(chan string, 2)
	r.healthy(1, each(func(c *net.TCPConn) {
		if request, _ := io.ReadAll(c); len(request) > 0 { // otherwise a health check
			close(halfClosed)
			for letter := range letters {
				io.WriteString(c, letter)
			}
		}
	}))
	c := r.dial(2)
	io.WriteString(c, "?")
	c.CloseWrite()
	<-halfClosed
	next := r.exit(2)

	req := request{resume: true}
	for key := range r.nodes[1].resumables.Range {
		req.Client = netip.AddrFrom16(key.(resumeKey).id)
	}
	abandoned, served := net.Pipe()
	defer abandoned.Close()
	go r.nodes[1].serveResume(2, served, req)
	if a, _, err := readAnswer(abandoned); a != accepted || err != nil {
		t.Fatalf("answer %d, %v", a, err)
	}
	letters <- "a"
	r.letter(&tunnel{Conn: abandoned})
	go io.Copy(io.Discard, abandoned)

	next()
	testenv.Await(t, "the connection is no longer suspended", func() bool {
		for _, value := range r.nodes[2].resumables.Range {
			tunnel, closed := value.(*resumable).state()
			return tunnel != nil || closed
		}
		return true
	})
	letters <- "b"
	close(letters)
	if got, err := io.ReadAll(c); len(got) > 0 || !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client has read %q, and then the error %v", got, err)
	}
}

func TestParkedFormat(t *testing.T) {
	const golden = "a6016377656202a30142686902f504500000000000000000000000000000000003a3030204500700000000000000000000000000000005f50444ac11c802050907a5011903e80240031850050106f5"
	record := parked{Service: "web", From: clientAddr, Job: 9, Client: parkedEnd{Unsent: []byte("hi"), Finished: true},
		Replica: &parkedEnd{Node: 2, ID: resumeID{7}, GotEOF: true}, Session: &parkedPort{Owner: 1000, Public: 80, Incarnation: 1, HTTPIdle: true}}
	if got := fmt.Sprintf("%x", wire.MustMarshal(record)); got != golden {
		t.Errorf("the format has changed to %s", got)
	}
}
