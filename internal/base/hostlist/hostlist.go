// Package hostlist abbreviates lists of host names in Slurm's notation.
package hostlist

import (
	"fmt"
	"strconv"
	"strings"
)

// Format abbreviates host names as in "alpha,node[01-03,7]", and keeps their order.
func Format(hosts []string) string {
	stem := func(host string) string {
		s := strings.TrimRight(host, "0123456789")
		if _, err := strconv.ParseUint(host[len(s):], 10, 32); err != nil {
			return ""
		}
		return s
	}
	var items []string
	for len(hosts) > 0 {
		prefix, n := stem(hosts[0]), 1
		for prefix != "" && n < len(hosts) && stem(hosts[n]) == prefix {
			n++
		}
		if n == 1 {
			items = append(items, hosts[0])
		} else {
			items = append(items, prefix+"["+numberRanges(hosts[:n], len(prefix))+"]")
		}
		hosts = hosts[n:]
	}
	return strings.Join(items, ",")
}

// numberRanges abbreviates the numbers that begin at offset in each host name.
func numberRanges(hosts []string, offset int) string {
	var ranges []string
	for len(hosts) > 0 {
		text, n := hosts[0][offset:], 1
		first, _ := strconv.Atoi(text)
		for n < len(hosts) && hosts[n][offset:] == fmt.Sprintf("%0*d", len(text), first+n) {
			n++
		}
		if n > 1 {
			text += "-" + hosts[n-1][offset:]
		}
		ranges, hosts = append(ranges, text), hosts[n:]
	}
	return strings.Join(ranges, ",")
}
