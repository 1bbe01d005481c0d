package lab

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// lastAddr is the last address of a lab's network that a node can have. Those between it and hostAddr are free
	// for floating addresses.
	lastAddr = 240
	// hostAddr is the address that Connect gives to the machine.
	hostAddr = 254
)

// Move gives nodes other addresses, all at the same moment as nearly as can be, as
// another router does. Their cables and names stay; connections by the old addresses fall
// silent. A node without power has its new address from its next start on.
func (l *Lab) Move(ctx context.Context, nodes ...string) error {
	return l.change(ctx, func(s *state) error {
		hit, err := s.pick("lab move", nodes)
		if err != nil {
			return err
		}
		was := map[*nodeState]netip.Addr{}
		for _, n := range hit {
			was[n] = n.Addr
		}
		for _, n := range hit {
			if n.Addr, err = s.freeAddr(was); err != nil {
				return err
			}
		}
		if err := s.save(); err != nil {
			return err
		}
		if err := s.writeHosts(s.Nodes...); err != nil {
			return err
		}
		// First all lose what they had: another may get it. With a node's last address the
		// kernel forgets those of the others.
		on := s.powered()
		for _, n := range on {
			if a, moved := was[n]; moved {
				if err := n.inNet(ctx, "", "ip", "addr", "del", fmt.Sprintf("%s/%d", a, s.Subnet.Bits()), "dev", "eth0"); err != nil && n.Proc.alive() {
					return errs.Wrap(err, "lab move", n.Name)
				}
			}
		}
		for _, n := range on {
			var batch strings.Builder
			if _, moved := was[n]; moved {
				fmt.Fprintf(&batch, "addr add %s/%d dev eth0\n", n.Addr, s.Subnet.Bits())
			}
			for _, o := range s.Nodes {
				if o != n {
					batch.WriteString(neighbour(o.Addr.String(), macString(s.mac(o.Index))))
				}
			}
			if err := n.inNet(ctx, batch.String(), "ip", "-batch", "-"); err != nil && n.Proc.alive() {
				return errs.Wrap(err, "lab move", n.Name)
			}
		}
		return nil
	})
}

// freeAddr returns an address that no node has, and none of those that move had; when
// there is no such one left, one that was given up.
func (s *state) freeAddr(was map[*nodeState]netip.Addr) (netip.Addr, error) {
	used, left := map[netip.Addr]bool{}, map[netip.Addr]bool{}
	for _, n := range s.Nodes {
		used[n.Addr] = true
	}
	for _, a := range was {
		left[a] = true
	}
	for _, again := range []bool{false, true} {
		for k := len(s.Nodes) + 1; k < len(s.Nodes)+1+lastAddr; k++ {
			if a := s.addr((k-1)%lastAddr + 1); !used[a] && (again || !left[a]) {
				return a, nil
			}
		}
	}
	return netip.Addr{}, errs.E(errs.NoSpace, "lab", s.Name, "no address is left in %s", s.Subnet)
}

// hostsFile returns what a node has mounted as /etc/hosts. Each has its own, because its daemon adds lines.
func (s *state) hostsFile(n *nodeState) string { return filepath.Join(s.Dir, "hosts."+n.Name) }

// writeHosts writes the nodes' hosts files, in place.
func (s *state) writeHosts(nodes ...*nodeState) error {
	text := "127.0.0.1 localhost\n::1 localhost\n"
	for _, n := range s.Nodes {
		text += fmt.Sprintf("%s %s\n", n.Addr, n.Name)
	}
	for _, n := range nodes {
		if err := os.WriteFile(s.hostsFile(n), []byte(text), 0o644); err != nil {
			return errs.Wrap(err, "lab: write hosts file of", n.Name)
		}
	}
	return nil
}
