package archive

import (
	"maps"
	"slices"
	"strings"
)

// ValidPath reports whether p is relative, clean and stays below its starting point, which is "".
func ValidPath(p string) bool {
	_, err := split(p)
	return err == nil
}

// history follows files through the renames and links of a chain, so that each entry can be written
// straight to the path that its file has at the end, or be skipped.
//
// It has nodes only for names that were moved, linked or removed, and their ancestors. Any other file
// stays where it is below the nearest node.
type history struct {
	root  node
	held  map[uint64]*node // files that the current archive has set aside
	moves []move
	// baseless says that the current archive has a gap, so it may put a file that nobody has seen taken.
	baseless bool
}

// node is a file.
type node struct {
	children map[string]*node
	paths    []string // where it is extracted; none if it is not wanted
	attrs    *File    // of a directory: the latest

	origin string // its path when the history began
	moved  bool   // it has lost or gained a name
}

// move changes one name. It exchanges the name's file with other, so applying it again undoes it.
type move struct {
	dir   *node
	name  string
	other *node
}

func (m *move) apply() {
	if m.dir.children == nil {
		m.dir.children = map[string]*node{}
	}
	m.dir.children[m.name], m.other = m.other, m.dir.children[m.name]
}

// at returns the node of a path, which it adds if necessary.
func (h *history) at(path string) *node {
	n := &h.root
	for name := range strings.FieldsFuncSeq(path, func(r rune) bool { return r == '/' }) {
		if n.children[name] == nil {
			(&move{n, name, &node{origin: join(n.origin, name)}}).apply()
		}
		n = n.children[name]
	}
	return n
}

// set records that a path now leads to a file, or to none.
func (h *history) set(path string, to *node) {
	i := strings.LastIndexByte(path, '/')
	m := move{h.at(path[:i+1]), path[i+1:], to}
	m.apply()
	h.moves = append(h.moves, m)
}

// record adds a move of an archive.
func (h *history) record(r *indexRecord) error {
	switch s := &r.Step; {
	case r.Link != "":
		n := h.at(r.Link)
		n.moved = true
		h.set(s.Path, n)
	case s.Act == actPut:
		if h.held[s.Number] == nil && !h.baseless {
			return errBad
		} else if h.held[s.Number] == nil {
			h.held[s.Number] = &node{origin: s.Path, moved: true}
		}
		h.set(s.Path, h.held[s.Number])
	default:
		n := h.at(s.Path) // a removed file needs a node too, or it would count as its successor
		if s.Act != actRemove && h.held[s.Number] == nil {
			h.held[s.Number] = n
		}
		if n.moved = true; s.Act != actHold {
			h.set(s.Path, nil)
		}
	}
	return nil
}

// want assigns paths to n and the nodes below it, and appends those nodes to all, parents first.
func (n *node) want(path string, all []*node) ([]*node, error) {
	if n.paths = append(n.paths, path); len(n.paths) > 1 {
		if len(n.children) > 0 { // a directory with two names, perhaps a cycle
			return nil, errBad
		}
		return all, nil
	}
	all = append(all, n)
	for _, name := range slices.Sorted(maps.Keys(n.children)) {
		if child := n.children[name]; child != nil {
			var err error
			if all, err = child.want(path+"/"+name, all); err != nil {
				return nil, err
			}
		}
	}
	return all, nil
}

// rewind returns to the beginning of the chain.
func (h *history) rewind() {
	for i := range slices.Backward(h.moves) {
		h.moves[i].apply()
	}
}

// advance repeats the next n recorded moves.
func (h *history) advance(n int) {
	for i := range h.moves[:n] {
		h.moves[i].apply()
	}
	h.moves = h.moves[n:]
}

// wantedTrees returns, in walk order, the present paths below which all wanted files lie. With topOnly, it returns the
// paths of the file whose final path is top.
func (h *history) wantedTrees(topOnly bool, top string) (trees []string) {
	seen := map[*node]bool{} // a forged chain can have a cycle
	var visit func(n *node, path string)
	visit = func(n *node, path string) {
		if len(n.paths) > 0 && (!topOnly || n.paths[0] == top) {
			trees = append(trees, path)
		} else if len(n.children) > 0 && !seen[n] {
			seen[n] = true
			for name, child := range n.children {
				if child != nil {
					visit(child, join(path, name))
				}
			}
		}
	}
	visit(&h.root, "")
	slices.SortFunc(trees, walkOrder)
	return trees
}

// origin returns the first path of the file that now has a path, and whether it or a directory above it is ever moved.
func (h *history) origin(path string) (origin string, moved bool) {
	n := &h.root
	for path != "" {
		name, rest, _ := strings.Cut(path, "/")
		if n.children[name] == nil {
			return join(n.origin, path), moved
		}
		n, path = n.children[name], rest
		moved = moved || n.moved
	}
	return n.origin, moved
}

// final returns where the file that now has a path is extracted, or "", and its node if it has one.
func (h *history) final(path string) (string, *node) {
	n := &h.root
	for path != "" {
		name, rest, _ := strings.Cut(path, "/")
		if n.children[name] == nil {
			break
		}
		n, path = n.children[name], rest
	}
	switch {
	case len(n.paths) == 0:
		return "", nil
	case path == "":
		return n.paths[0], n
	}
	return n.paths[0] + "/" + path, nil
}
