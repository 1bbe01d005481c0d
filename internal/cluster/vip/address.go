package vip

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/restarts"
	"github.com/unum-os/unum/internal/sys/ifaddr"
)

const subject = "floating address"

// Validate checks that addr is of a kind that can float.
func Validate(addr netip.Addr) error {
	switch {
	case addr.Is6():
		return errs.E(errs.NotSupported, subject, addr.String(), "IPv6 addresses cannot float; give an IPv4 address")
	case !addr.IsGlobalUnicast():
		return errs.E(errs.Invalid, subject, addr.String(), "expected a unicast address in the nodes' subnet")
	}
	return nil
}

// Check reports whether addr can become a floating address: this node is in its subnet, and no machine there uses
// it. That includes a node that already holds it.
func Check(ctx context.Context, addr netip.Addr) error {
	if err := Validate(addr); err != nil {
		return err
	}
	ifi, err := carrier(addr)
	if err != nil {
		return err
	}
	if own, _ := ifaddr.List(); slices.ContainsFunc(own, func(a ifaddr.Addr) bool { return a.Prefix.Addr() == addr }) { // it ignores its own probes
		return errs.E(errs.Exists, subject, addr.String(), "a share or a service uses it; choose a free address")
	}
	arp, err := ifaddr.OpenARP(ifi)
	if err != nil {
		return err
	}
	defer arp.Close()
	user, err := arp.Probe(ctx, addr)
	if user != nil {
		return errs.E(errs.Exists, subject, addr.String(), "the machine with the hardware address %v uses it; choose a free address", user)
	}
	return err
}

// Floats reports whether an address of this machine is a floating one, whichever daemon has added it.
func Floats(a ifaddr.Addr) bool { return a.Prefix.IsSingleIP() && a.Lifetime <= restarts.Grace }

// removeLeftovers takes addr off all interfaces. The previous daemon may have left it on another one than this daemon
// has chosen, with a lifetime that a release would not wait for.
func removeLeftovers(addr netip.Addr) error {
	list, err := ifaddr.List()
	for _, a := range list {
		if Floats(a) && a.Prefix.Addr() == addr {
			err = errors.Join(err, ifaddr.Remove(a.Index, addr))
		}
	}
	return err
}

// carrier returns the interface on which this node would hold addr.
func carrier(addr netip.Addr) (*net.Interface, error) {
	list, err := ifaddr.List()
	if err != nil {
		return nil, err
	}
	indexes, err := subnets(list, addr)
	if err != nil {
		return nil, err
	}
	for _, index := range indexes {
		const working = net.FlagUp | net.FlagRunning | net.FlagBroadcast
		if ifi, err := net.InterfaceByIndex(index); err == nil && ifi.Flags&working == working && len(ifi.HardwareAddr) == 6 {
			return ifi, nil
		}
	}
	return nil, errs.E(errs.Invalid, subject, addr.String(), "this node has no connected Ethernet interface in its subnet").WithRemedy("ip -4 address")
}

// subnets returns the interfaces whose subnet contains addr, unless addr has another meaning on this machine.
func subnets(list []ifaddr.Addr, addr netip.Addr) (indexes []int, err error) {
	for _, a := range list {
		switch {
		case Floats(a) || !a.Prefix.Contains(addr):
		case a.Prefix.Addr() == addr:
			return nil, errs.E(errs.Exists, subject, addr.String(), "it is this node's own address; choose a free address")
		case !a.Prefix.Contains(addr.Prev()) || !a.Prefix.Contains(addr.Next()):
			return nil, errs.E(errs.Invalid, subject, addr.String(), "it is the network or broadcast address of %v", a.Prefix.Masked())
		default:
			indexes = append(indexes, a.Index)
		}
	}
	return indexes, nil
}
