package jobnet

import (
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

// gateMargin is how long before a lease's end the gate closes. It covers the time that the kernel takes to apply a timeout.
const gateMargin = 50 * time.Millisecond

// gate is the filter on the links of a LAN job. It drops frames silently, so peers retransmit them.
type gate struct {
	conn    *nftables.Conn
	passed  *nftables.Set // the Ethernet types that pass, until they time out
	delayed *nftables.Set // has TCP while new connections must wait
}

// openGate connects to the gate of the thread's namespace.
func openGate() (*gate, error) {
	conn, err := nftables.New(nftables.AsLasting()) // closing a connection after a change takes milliseconds
	table := &nftables.Table{Family: nftables.TableFamilyNetdev, Name: "unum"}
	return &gate{conn,
		&nftables.Set{Table: table, ID: 1, Name: "passed", KeyType: nftables.TypeEtherType, HasTimeout: true},
		&nftables.Set{Table: table, ID: 2, Name: "delayed", KeyType: nftables.TypeInetProto}}, errs.Wrap(err, "connect to nftables", "")
}

// installGate puts a closed gate on links of the thread's namespace.
func installGate(links ...string) error {
	g, err := openGate()
	if err != nil {
		return err
	}
	c := g.conn
	defer c.CloseLasting()
	table := c.AddTable(g.passed.Table)
	for _, set := range []*nftables.Set{g.passed, g.delayed} {
		if err := c.AddSet(set, nil); err != nil {
			return err
		}
	}
	in := func(key expr.MetaKey, set *nftables.Set) clause {
		return clause{&expr.Meta{Key: key, Register: 1}, &expr.Lookup{SourceRegister: 1, SetName: set.Name, SetID: set.ID}}
	}
	const flagsOffset, syn, ack = 13, 0x02, 0x10
	opens := masked(&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: flagsOffset, Len: 1}, []byte{syn | ack}, expr.CmpOpEq, []byte{syn})
	for _, link := range links {
		chain := func(name string, hook *nftables.ChainHook) *nftables.Chain {
			return c.AddChain(&nftables.Chain{Table: table, Name: name + "-" + link, Device: link, Type: nftables.ChainTypeFilter,
				Hooknum: hook, Priority: nftables.ChainPriorityFilter, Policy: new(nftables.ChainPolicyDrop)})
		}
		ingress := chain("in", nftables.ChainHookIngress)
		addRule(c, ingress, in(expr.MetaKeyL4PROTO, g.delayed), opens, drop)
		addRule(c, ingress, in(expr.MetaKeyPROTOCOL, g.passed), accept)
		addRule(c, chain("out", nftables.ChainHookEgress), in(expr.MetaKeyPROTOCOL, g.passed), accept)
	}
	return errs.Wrap(c.Flush(), "install the nftables filter, which needs Linux 5.16", "")
}

func etherTypes(timeout time.Duration) []nftables.SetElement {
	return []nftables.SetElement{{Key: be16(unix.ETH_P_IP), Timeout: timeout}, {Key: be16(unix.ETH_P_ARP), Timeout: timeout}}
}

// open passes everything until a lease ends; 0: forever.
func (g *gate) open(until clock.Instant) error {
	g.conn.FlushSet(g.delayed)
	g.conn.FlushSet(g.passed)
	return g.pass(until)
}

// extend fails if the gate has closed, so a daemon that was stopped within the call cannot apply an outdated timeout.
func (g *gate) extend(until clock.Instant) error {
	if err := g.conn.SetDeleteElements(g.passed, etherTypes(0)); err != nil {
		return err
	}
	return g.pass(until)
}

func (g *gate) pass(until clock.Instant) error {
	var timeout time.Duration
	if until != 0 {
		if timeout = until.Sub(clock.Now()) - gateMargin; timeout < gateMargin { // less than a jiffy would mean forever
			return g.conn.Flush()
		}
	}
	if err := g.conn.SetAddElements(g.passed, etherTypes(timeout)); err != nil {
		return err
	}
	return g.conn.Flush()
}

// delay drops requests for new TCP connections, until open.
func (g *gate) delay() error {
	if err := g.conn.SetAddElements(g.delayed, []nftables.SetElement{{Key: []byte{unix.IPPROTO_TCP}}}); err != nil {
		return err
	}
	return g.conn.Flush()
}

func (g *gate) shut() error {
	g.conn.FlushSet(g.passed)
	return g.conn.Flush()
}
