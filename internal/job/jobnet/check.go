package jobnet

import (
	"bytes"
	"cmp"
	"fmt"
	"net"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/sys/netns"
)

// CheckKernel tries what each mode needs, in a temporary namespace.
func CheckKernel() (private, lan error) {
	ns, err := netns.New()
	if err != nil {
		return err, err
	}
	defer ns.Close()
	err = ns.Do(func() error {
		veth, err := addVeth(ns, privatePrefix, nodeLink, jobstate.DefaultSubnet.Addr())
		if err != nil {
			return err
		}
		_, private = syncRouting()
		member := &Network{addr: jobstate.DefaultSubnet.Addr(), spec: jobstate.Network{Member: &jobstate.Member{Address: ServiceSubnet.Addr().String()}}}
		private = cmp.Or(private, errs.Wrap(member.installSteering(), "install the nftables rules for applications", ""))
		up := Uplink{Interface: &net.Interface{Index: veth.Attrs().Index}}
		_, diag := netlink.SocketDiagTCP(unix.AF_INET)
		lan = cmp.Or(errs.Wrap(netlink.LinkAdd(up.macvlan(ns, NewMAC())), "add a macvlan", ""), installGate(mainLink), errs.Wrap(diag, "list TCP sockets", ""))
		return nil
	})
	return cmp.Or(err, private), cmp.Or(err, lan)
}

// BlockingFirewall names the nftables chains that refuse packets by default without mentioning the links of private
// networks: one for forwarded packets, and one for those to the node. Each is "" if there is none.
func BlockingFirewall() (forward, input string, _ error) {
	chains, err := new(nftables.Conn).ListChains()
	find := func(hook *nftables.ChainHook) string {
		for _, chain := range chains {
			t := chain.Table
			ipv4 := t.Family == nftables.TableFamilyIPv4 || t.Family == nftables.TableFamilyINet
			if ipv4 && chain.Hooknum != nil && *chain.Hooknum == *hook && refuses(chain) && !mentionsJobs(chain, map[string]bool{}) {
				return fmt.Sprintf("chain %s of table %s", chain.Name, t.Name)
			}
		}
		return ""
	}
	return find(nftables.ChainHookForward), find(nftables.ChainHookInput), errs.Wrap(err, "list the nftables chains", "")
}

func rulesOf(chain *nftables.Chain) []*nftables.Rule {
	rules, _ := new(nftables.Conn).GetRules(chain.Table, chain) // an unreadable chain proves nothing
	return rules
}

func refuses(chain *nftables.Chain) bool {
	return chain.Policy != nil && *chain.Policy == nftables.ChainPolicyDrop || chain.Table.Name == "firewalld" ||
		slices.ContainsFunc(rulesOf(chain), refusesAll)
}

func refusesAll(r *nftables.Rule) bool {
	for _, e := range r.Exprs {
		switch e := e.(type) {
		case *expr.Counter, *expr.Log:
			continue
		case *expr.Verdict:
			return e.Kind == expr.VerdictDrop
		case *expr.Reject:
			return true
		case *expr.Target:
			return e.Name == "REJECT"
		}
		break // a condition
	}
	return false
}

// mentionsJobs also searches the chains to which this one jumps.
func mentionsJobs(chain *nftables.Chain, seen map[string]bool) bool {
	seen[chain.Name] = true
	for _, r := range rulesOf(chain) {
		for _, e := range r.Exprs {
			if match, ok := e.(*expr.Cmp); ok && bytes.HasPrefix(match.Data, []byte(privatePrefix)) {
				return true
			}
			if jump, ok := e.(*expr.Verdict); ok && jump.Chain != "" && !seen[jump.Chain] && mentionsJobs(&nftables.Chain{Table: chain.Table, Name: jump.Chain}, seen) {
				return true
			}
		}
		if refusesAll(r) {
			break
		}
	}
	return false
}
