package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// labelKeys are what can be said of a node. They are few and fixed: one that is
// misspelt would be believed to be missing.
var labelKeys = []string{"owner", "place", "trust", "failure-domain"}

// maxLabel bounds a label's value in bytes: it is a name, and all nodes keep it.
const maxLabel = 128

// Labels are what is said of a node, by key.
type Labels map[string]string

// ParseLabels reads "owner=ana,place=attic"; nothing between commas is nothing.
func ParseLabels(text string) (Labels, error) {
	ls := Labels{}
	for part := range strings.SplitSeq(text, ",") {
		if part = strings.TrimSpace(part); part == "" {
			continue
		}
		k, v, ok := strings.Cut(part, "=")
		k, v = strings.TrimSpace(k), strings.TrimSpace(v)
		switch {
		case !ok || k == "" || v == "":
			return nil, fmt.Errorf("%q is not key=value", part)
		case !slices.Contains(labelKeys, k):
			return nil, fmt.Errorf("unknown label %q%s", k, meant(k, labelKeys))
		case ls[k] != "":
			return nil, fmt.Errorf("label %s is given twice", k)
		case len(v) > maxLabel || strings.ContainsFunc(v, func(r rune) bool { return r < ' ' || r == 0x7f }):
			return nil, fmt.Errorf("label %s: expected at most %d bytes of printable text", k, maxLabel)
		}
		ls[k] = v
	}
	if len(ls) == 0 {
		return nil, nil
	}
	return ls, nil
}

// String is what ParseLabels reads, in the order of the keys.
func (l Labels) String() string {
	var parts []string
	for _, k := range slices.Sorted(maps.Keys(l)) {
		parts = append(parts, k+"="+l[k])
	}
	return strings.Join(parts, ",")
}
