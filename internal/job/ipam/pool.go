package ipam

import (
	"net/netip"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
)

// PoolKey is the cluster setting with the addresses that any user's jobs may get.
const PoolKey = "settings/net-pool"

// maxPool bounds the addresses of the pool, all of which a claim may consider.
const maxPool = 4096

// ParseAddress reads an address that a job could have.
func ParseAddress(text string) (netip.Addr, error) {
	a, err := netip.ParseAddr(text)
	if err != nil || !a.Is4() || !a.IsGlobalUnicast() {
		return netip.Addr{}, errs.E(errs.Invalid, "", "", "%.64q is not an IPv4 unicast address", text)
	}
	return a, nil
}

// ParsePool reads addresses and ranges (FIRST-LAST) that commas separate.
func ParsePool(text string) (pool []netip.Addr, err error) {
	for item := range strings.SplitSeq(text, ",") {
		from, to, isRange := strings.Cut(item, "-")
		first, err := ParseAddress(strings.TrimSpace(from))
		last := first
		if err == nil && isRange {
			last, err = ParseAddress(strings.TrimSpace(to))
		}
		if err != nil || last.Less(first) {
			return nil, errs.E(errs.Invalid, "", PoolKey, "%.64q is neither an IPv4 address nor a range such as 192.168.1.200-192.168.1.219", item)
		}
		for a := first; !last.Less(a); a = a.Next() {
			if pool = append(pool, a); len(pool) > maxPool {
				return nil, errs.E(errs.Invalid, "", PoolKey, "it has more than %d addresses", maxPool)
			}
		}
	}
	return pool, nil
}

// candidates returns the named address, or the pool.
func candidates(v state.View, named string) ([]netip.Addr, error) {
	if named != "" {
		a, err := ParseAddress(named)
		return []netip.Addr{a}, err
	}
	k, err := v.Get(PoolKey)
	if errs.Has(err, errs.NotFound) {
		return nil, errs.E(errs.Invalid, "", "", "the cluster has no pool of addresses for jobs").WithRemedy("sudo unum record put %s FIRST-LAST", PoolKey)
	} else if err != nil {
		return nil, err
	}
	return ParsePool(string(k.Value))
}
