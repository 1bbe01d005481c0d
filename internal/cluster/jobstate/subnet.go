package jobstate

import (
	"fmt"
	"net/netip"
)

// DefaultSubnet has the addresses of private networks. It avoids the defaults of Docker, Podman, k3s and labs.
var DefaultSubnet = netip.MustParsePrefix("10.213.0.0/16")

// ParseSubnet reads the subnet of private networks.
func ParseSubnet(text string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(text)
	if err != nil || !p.Addr().Is4() || !p.Addr().IsGlobalUnicast() || p != p.Masked() || p.Bits() < 8 || p.Bits() > 29 {
		return netip.Prefix{}, fmt.Errorf("%q is not an IPv4 subnet of /8 to /29, such as %v", text, DefaultSubnet)
	}
	return p, nil
}
