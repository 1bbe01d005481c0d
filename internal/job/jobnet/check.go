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
		veth, err := addVeth(ns, privatePrefix, nodeLink, DefaultSubnet.Addr())
		if err != nil {
			return err
		}
		_, private = syncRouting()
		up := Uplink{Interface: &net.Interface{Index: veth.Attrs().Index}}
		_, diag := netlink.SocketDiagTCP(unix.AF_INET)
		lan = cmp.Or(errs.Wrap(netlink.LinkAdd(up.macvlan(ns, NewMAC())), "add a macvlan", ""), installGate(mainLink), errs.Wrap(diag, "list TCP sockets", ""))
		return nil
	})
	return cmp.Or(err, private), cmp.Or(err, lan)
}

// BlockingFirewall names an nftables chain that refuses forwarded packets by default, in a table that never mentions
// the links of private networks. It returns "" if there is none.
func BlockingFirewall() (string, error) {
	var c nftables.Conn
	chains, err := c.ListChains()
	for _, chain := range chains {
		t := chain.Table
		ipv4 := t.Family == nftables.TableFamilyIPv4 || t.Family == nftables.TableFamilyINet
		if !ipv4 || chain.Hooknum == nil || *chain.Hooknum != *nftables.ChainHookForward {
			continue
		}
		refuses := chain.Policy != nil && *chain.Policy == nftables.ChainPolicyDrop || t.Name == "firewalld" // that ends with a reject
		if refuses && !slices.ContainsFunc(chains, func(o *nftables.Chain) bool { return *o.Table == *t && mentionsJobs(o) }) {
			return fmt.Sprintf("chain %s of table %s", chain.Name, t.Name), nil
		}
	}
	return "", errs.Wrap(err, "list the nftables chains", "")
}

func mentionsJobs(chain *nftables.Chain) bool {
	rules, _ := new(nftables.Conn).GetRules(chain.Table, chain) // an unreadable chain proves nothing
	for _, r := range rules {
		for _, e := range r.Exprs {
			if match, ok := e.(*expr.Cmp); ok && bytes.HasPrefix(match.Data, []byte(privatePrefix)) {
				return true
			}
		}
	}
	return false
}
