package archive

import (
	"bytes"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// maxPath bounds a path in a backup, in bytes.
	maxPath = 2 << 20
	// maxDepth bounds the levels of a tree, and thereby the sender's stack.
	maxDepth = 1 << 17
	// maxNesting bounds a path's length times its depth for a Shallow source. That is about the size, in
	// bytes, of its ancestors' paths, all of which the archive contains and a receiver holds in memory.
	maxNesting = 64 << 20
)

// walkPath is the current path of a depth-first walk. It shares memory with its ancestors' paths,
// which would otherwise grow with the square of the depth.
type walkPath []byte

// child returns the path of a name in p. It is valid until the next call on p or on an ancestor.
func (p walkPath) child(name string) walkPath {
	if len(p) > 0 {
		p = append(p, '/')
	}
	return append(p, name...)
}

func (s *sender) checkNesting(path walkPath) error {
	if depth := bytes.Count(path, []byte("/")); len(path) > maxPath || depth > maxDepth || s.src.Shallow && len(path)*depth > maxNesting {
		return errs.E(errs.TooLong, "", "", "directories are nested over %d levels deep, beginning with %.200q", depth, string(path)).
			WithRemedy("move or remove them, and make a full backup")
	}
	return nil
}
