package mounts

import (
	"path"

	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// Connect reports whether one of two jobs of a user can change files that the other sees.
func Connect(one, other []jobstate.Mount) bool {
	for _, a := range one {
		for _, b := range other {
			x, y := path.Join(a.Source, a.Subpath), path.Join(b.Source, b.Subpath)
			if a.Kind == b.Kind && (Writes(a) || Writes(b)) && (Within(x, y) || Within(y, x)) {
				return true
			}
		}
	}
	return false
}
