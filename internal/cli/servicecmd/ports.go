package servicecmd

import (
	"cmp"
	"regexp"
	"strconv"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

var portSyntax = regexp.MustCompile(`^(?:(?:(\d+\.[\d.]+):|\[([[:xdigit:]]*:[[:xdigit:]:.]+)\]:)?(\d+)(?:-(\d+))?:)?(\d+)(?:-(\d+))?(?:/tcp|(/udp))?$`)

// ParsePorts reads values of the form [[ADDRESS:]PUBLIC:]PORT[/udp], in which the ports may be ranges.
func ParsePorts(texts []string) (ports []*api.ServicePort, _ error) {
	for _, text := range texts {
		var public, target, count, targets uint32
		m := portSyntax.FindStringSubmatch(text)
		if m != nil {
			target, targets = portRange(m[5], m[6])
			if public, count = target, targets; m[3] != "" {
				public, count = portRange(m[3], m[4])
			}
		}
		if count == 0 || targets == 0 {
			return nil, errs.E(errs.Invalid, "", "", "invalid port %q: want PUBLIC:PORT or one port, from 1 to 65535, as in 8080:80, 53/udp, 127.0.0.1:8080:80 or 7000-7009", text)
		} else if count != targets {
			return nil, errs.E(errs.Invalid, "", "", "invalid port %q: the two ranges differ in length", text)
		}
		for i := range count {
			ports = append(ports, &api.ServicePort{Public: public + i, Target: target + i, Address: m[1] + m[2], Udp: m[7] != ""})
		}
	}
	return ports, nil
}

// portRange returns a count of 0 for an invalid range. to may be empty.
func portRange(from, to string) (first, count uint32) {
	low, err1 := strconv.ParseUint(from, 10, 16)
	high, err2 := strconv.ParseUint(cmp.Or(to, from), 10, 16)
	if err1 != nil || err2 != nil || low == 0 || high < low {
		return 0, 0
	}
	return uint32(low), uint32(high - low + 1)
}
