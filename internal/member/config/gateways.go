package config

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
)

// portKey returns the setting for a protocol's TCP port.
func portKey(name, protocol string, field func(*Settings) *uint16) key {
	return key{name, "PORT", "TCP port on which to serve " + protocol + " shares", kindNumber,
		func(s *Settings) string { return strconv.Itoa(int(*field(s))) },
		func(s *Settings, v string) error {
			n, err := strconv.ParseUint(v, 10, 16)
			if err != nil || n == 0 {
				return fmt.Errorf("%q is not a port from 1 to 65535", v)
			}
			*field(s) = uint16(n)
			return nil
		}}
}

func setOptionalPath(p *string, v string) error {
	if v == "" {
		*p = ""
		return nil
	}
	return setPath(p, v)
}

// parseHosts reads host names and addresses that commas separate.
func parseHosts(text string) (hosts []string, err error) {
	for host := range strings.SplitSeq(text, ",") {
		if host = strings.TrimSpace(host); host == "" {
			continue
		}
		if _, err := netip.ParseAddr(host); err != nil && !pki.ValidHostName(host) {
			return nil, fmt.Errorf("%q is neither a host name nor an address", host)
		}
		hosts = append(hosts, host)
	}
	return hosts, nil
}

// checkFiles refuses settings of files that do not fit the others.
func (l *Loaded) checkFiles() error {
	if strings.HasPrefix(l.Names.HostsFile, l.Mount+"/") {
		return errs.E(errs.Invalid, "read the settings", l.Names.HostsFile, "hosts-file cannot be in the shared file system")
	}
	if strings.HasPrefix(l.MailCommand, l.Mount+"/") { // starting it would make the daemon wait for itself
		return errs.E(errs.Invalid, "read the settings", l.MailCommand, "the program of mail-command cannot be in the shared file system")
	}
	for _, dir := range []string{l.Mount, l.Dir} {
		if strings.Contains(" "+strings.NewReplacer("'", " ", `"`, " ", "<", " ", "=", " ").Replace(l.KeyCommand), " "+dir+"/") {
			return errs.E(errs.Invalid, "read the settings", "key-command", "it names a file in %s, which is unavailable until the node has its key", dir)
		}
	}
	g := &l.Gateways
	if (g.TLSCert == "") != (g.TLSKey == "") {
		return errs.E(errs.Invalid, "read the settings", "", "tls-cert and tls-key must be set together")
	}
	for _, file := range []string{g.TLSCert, g.TLSKey} {
		if strings.HasPrefix(file, l.Mount+"/") {
			return errs.E(errs.Invalid, "read the settings", file, "the daemon cannot read tls-cert or tls-key from the shared file system").
				WithRemedy("copy the files to a local disk")
		}
	}
	return nil
}
