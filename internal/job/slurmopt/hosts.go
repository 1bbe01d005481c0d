package slurmopt

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
)

const (
	// maxHosts bounds the names that one host list stands for, as in Slurm.
	maxHosts = 1 << 16
	// maxHostName is the longest host name, in bytes, that DNS allows.
	maxHostName = 255
)

// ParseHosts expands a host list such as "alpha,node[01-03,7],rack[1-2]-[1-4]", keeping its order. Commas or white space
// separate the names.
func ParseHosts(text string) ([]string, error) {
	var hosts []string
	inside := false
	separates := func(r rune) bool {
		inside = r == '[' || inside && r != ']'
		return !inside && (r == ',' || unicode.IsSpace(r))
	}
	for pattern := range strings.FieldsFuncSeq(text, separates) {
		var err error
		if hosts, err = expand(hosts, "", pattern); err != nil {
			return nil, fmt.Errorf("host list %q: %w", text, err)
		}
	}
	if len(hosts) == 0 {
		return nil, fmt.Errorf("host list %q is empty", text)
	}
	return hosts, nil
}

// expand appends the names that begin with done and continue as pattern says.
func expand(hosts []string, done, pattern string) ([]string, error) {
	literal, rest, opened := strings.Cut(pattern, "[")
	ranges, rest, closed := strings.Cut(rest, "]")
	switch done += literal; {
	case opened != closed || strings.Contains(literal, "]"):
		return nil, fmt.Errorf("its brackets do not match")
	case len(done) > maxHostName:
		return nil, fmt.Errorf("a name is longer than %d bytes", maxHostName)
	case len(hosts) == maxHosts:
		return nil, fmt.Errorf("it has more than %d names", maxHosts)
	case !opened:
		return append(hosts, done), nil
	}
	for r := range strings.SplitSeq(ranges, ",") {
		from, to, isRange := strings.Cut(r, "-")
		if !isRange {
			to = from
		}
		first, err1 := strconv.ParseUint(from, 10, 32)
		last, err2 := strconv.ParseUint(to, 10, 32)
		if err1 != nil || err2 != nil || last < first {
			return nil, fmt.Errorf("%q: want a number or a range such as 1-4", r)
		}
		for n := first; n <= last; n++ {
			var err error
			if hosts, err = expand(hosts, fmt.Sprintf("%s%0*d", done, len(from), n), rest); err != nil {
				return nil, err
			}
		}
	}
	return hosts, nil
}
