package rpc

import (
	"errors"
	"net"

	"github.com/unum-os/unum/internal/base/errs"
)

// unresolved explains a host name that was not found, and returns nil for any other error.
// Without cgo the resolver knows fewer sources than other programs on the machine do.
func unresolved(err error, op, addr string) error {
	var dns *net.DNSError
	if !errors.As(err, &dns) {
		return nil
	}
	return errs.E(errs.Unavailable, op, addr, "%w", err).
		WithRemedy("unum looks names up only in /etc/hosts and DNS, not through mDNS (.local) or other NSS modules, so ping may find a name that unum does not: "+
			"give the IP address (getent hosts %s), or add the name to /etc/hosts", dns.Name)
}
