package jobnet

import (
	"encoding/binary"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// nodeTable has the node's filter for private networks.
var nodeTable = &nftables.Table{Family: nftables.TableFamilyIPv4, Name: "unum"}

// firstUnprivileged is the lowest source port that does not prove to an NFS server that its client is root.
const firstUnprivileged = 1024

// clause is a match or an action of a rule.
type clause = []expr.Any

var (
	accept = clause{&expr.Verdict{Kind: expr.VerdictAccept}}
	drop   = clause{&expr.Verdict{Kind: expr.VerdictDrop}}
)

// meta matches the first bytes of a packet's property.
func meta(key expr.MetaKey, value ...byte) clause {
	return clause{&expr.Meta{Key: key, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: value}}
}

func header(base expr.PayloadBase, offset uint32, op expr.CmpOp, value []byte) clause {
	return clause{&expr.Payload{DestRegister: 1, Base: base, Offset: offset, Len: uint32(len(value))}, &expr.Cmp{Op: op, Register: 1, Data: value}}
}

// masked compares some bits of the value that load yields.
func masked(load expr.Any, mask []byte, op expr.CmpOp, value []byte) clause {
	return clause{load, &expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: uint32(len(mask)), Mask: mask, Xor: make([]byte, len(mask))},
		&expr.Cmp{Op: op, Register: 1, Data: value}}
}

func connection(states uint32) clause {
	return masked(&expr.Ct{Key: expr.CtKeySTATE, Register: 1}, binary.NativeEndian.AppendUint32(nil, states), expr.CmpOpNeq, make([]byte, 4))
}

func be16(n uint16) []byte { return binary.BigEndian.AppendUint16(nil, n) }

func addRule(c *nftables.Conn, chain *nftables.Chain, clauses ...clause) {
	c.AddRule(&nftables.Rule{Table: chain.Table, Chain: chain, Exprs: slices.Concat(clauses...)})
}

// clearTable queues the removal of a table, whether or not it exists.
func clearTable(c *nftables.Conn, t *nftables.Table) { c.DelTable(c.AddTable(t)) }

func removeFirewall() error {
	var c nftables.Conn
	clearTable(&c, nodeTable)
	return c.Flush()
}

// ensureFirewall installs nodeTable unless it exists.
func ensureFirewall() error {
	c := new(nftables.Conn)
	if _, err := c.ListChain(nodeTable, "segment-size"); err == nil {
		return nil
	}
	clearTable(c, nodeTable)
	c.AddTable(nodeTable)
	chain := func(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority *nftables.ChainPriority) *nftables.Chain {
		return c.AddChain(&nftables.Chain{Table: nodeTable, Name: name, Type: kind, Hooknum: hook, Priority: priority})
	}
	fromJob, toJob := meta(expr.MetaKeyIIFNAME, []byte(privatePrefix)...), meta(expr.MetaKeyOIFNAME, []byte(privatePrefix)...)

	out := chain("from-jobs", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, nftables.ChainPriorityFilter)
	addRule(c, out, fromJob, connection(expr.CtStateBitINVALID), drop) // it would leave without masquerading
	addRule(c, out, fromJob, meta(expr.MetaKeyL4PROTO, unix.IPPROTO_ICMP), accept)
	// Any user may bind these ports in a private network. Masquerading never maps a higher port to them.
	addRule(c, out, fromJob, header(expr.PayloadBaseTransportHeader, 0, expr.CmpOpLt, be16(firstUnprivileged)), drop)

	in := chain("to-jobs", nftables.ChainTypeFilter, nftables.ChainHookPostrouting, nftables.ChainPriorityFilter)
	addRule(c, in, toJob, connection(expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED), accept)
	addRule(c, in, toJob, drop)

	// A job's link cannot have the MTU of every route, and many paths drop large packets silently.
	const optionMSS = 2
	addRule(c, chain("segment-size", nftables.ChainTypeFilter, nftables.ChainHookForward, nftables.ChainPriorityMangle), fromJob, flags(flagSYN, flagSYN), clause{
		&expr.Rt{Key: expr.RtTCPMSS, Register: 1}, &expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: 2, Size: 2},
		&expr.Exthdr{SourceRegister: 1, Op: expr.ExthdrOpTcpopt, Type: optionMSS, Offset: 2, Len: 2}})

	addRule(c, chain("outbound", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource), fromJob, clause{&expr.Masq{}})
	return errs.Wrap(c.Flush(), "install the nftables rules for private networks", "")
}
