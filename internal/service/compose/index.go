package compose

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"go.yaml.in/yaml/v4"
)

const (
	// maxEntries and maxDepth bound the files once their aliases are expanded.
	maxEntries = 100_000
	maxDepth   = 32
)

// place is a line of a file, or with line 0 the whole file.
type place struct {
	file string
	line int
}

func (p place) String() string { return strings.TrimSuffix(fmt.Sprintf("%s:%d", p.file, p.line), ":0") }

// entry is a key or a scalar as it is written.
type entry struct {
	place
	path  string // keys joined by dots, without positions in lists
	value string // empty for a key
}

// index finds the lines of keys, which the parser's result does not have.
type index struct {
	entries []entry // later ones override earlier ones
	visits  int
}

func (x *index) add(file, text string) error {
	for d := yaml.NewDecoder(strings.NewReader(text)); ; {
		var document yaml.Node
		if err := d.Decode(&document); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if err := x.walk(file, "", &document, 0); err != nil {
			return err
		}
	}
}

func (x *index) walk(file, path string, n *yaml.Node, depth int) error {
	if x.visits++; x.visits > maxEntries || depth > maxDepth {
		return errors.New("the file is too large or too deep once its aliases are expanded")
	}
	switch n.Kind {
	case yaml.AliasNode:
		return x.walk(file, path, n.Alias, depth+1)
	case yaml.MappingNode:
		return x.walkMapping(file, path, n, depth)
	case yaml.ScalarNode:
		x.entries = append(x.entries, entry{place{file, n.Line}, path, n.Value})
	}
	for _, child := range n.Content {
		if err := x.walk(file, path, child, depth+1); err != nil {
			return err
		}
	}
	return nil
}

func (x *index) walkMapping(file, path string, n *yaml.Node, depth int) error {
	seen := map[string]bool{}
	for pair := range slices.Chunk(n.Content, 2) {
		key, below := pair[0], path
		switch {
		case seen[key.Value]:
			return fmt.Errorf("line %d: the key %q is given twice", key.Line, key.Value)
		case strings.HasPrefix(key.Value, "\u00a0"): // pasted from a web page
			return fmt.Errorf("line %d: the key begins with a no-break space", key.Line)
		case key.Value != "<<":
			below = join(path, key.Value)
			x.entries = append(x.entries, entry{place: place{file, key.Line}, path: below})
		}
		seen[key.Value] = true
		if err := x.walk(file, below, pair[1], depth+1); err != nil {
			return err
		}
	}
	return nil
}

func join(path, key string) string { return strings.TrimPrefix(path+"."+key, ".") }

func within(path, parent string) bool { return strings.HasPrefix(path+".", parent+".") }

func (x *index) last(match func(entry) bool) (entry, bool) {
	for _, e := range slices.Backward(x.entries) {
		if match(e) {
			return e, true
		}
	}
	return entry{}, false
}

// find returns the line of a key, or else of its nearest parent. It prefers a value below the key that contains hint.
func (x *index) find(path, hint string) (place, bool) {
	for ; path != ""; path = path[:max(strings.LastIndex(path, "."), 0)] {
		for p, hops := path, 0; p != "" && hops < maxDepth; p, hops = x.inherited(p), hops+1 {
			if e, ok := x.last(func(e entry) bool { return hint != "" && strings.Contains(e.value, hint) && within(e.path, p) }); ok {
				return e.place, true
			}
			if e, ok := x.last(func(e entry) bool { return e.path == p && e.value == "" }); ok {
				return e.place, true
			}
		}
	}
	return place{}, false
}

// has reports whether a file states a key, also in a service that this one extends.
func (x *index) has(path string) bool {
	for hops := 0; path != "" && hops < maxDepth; path, hops = x.inherited(path), hops+1 {
		if _, ok := x.last(func(e entry) bool { return e.path == path }); ok {
			return true
		}
	}
	return false
}

// inherited returns the same key in the service that this one extends, or "".
func (x *index) inherited(path string) string {
	for _, e := range x.entries {
		if service, ok := strings.CutSuffix(strings.TrimSuffix(e.path, ".service"), ".extends"); ok && e.value != "" && within(path, service) {
			return "services." + e.value + path[len(service):]
		}
	}
	return ""
}
