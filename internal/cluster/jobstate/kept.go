package jobstate

import (
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
)

// Kept completes the Root of a job that an automatic move has taken from its first node, which is Root.Node. The job
// sees all of that node's files except those in /dev, /proc, /run and /sys.
type Kept struct {
	// Boot identifies the first node's boot. A reboot empties /tmp and loses unsynced writes, so the job must not outlive it.
	Boot uint64 `cbor:"1,keyasint"`
	// Areas are those of /tmp and /dev/shm that the job sees on its first node. Of the others it has a private copy.
	Areas []string `cbor:"2,keyasint,omitempty"`
	// Mounts are the first node's network mounts. Each later node provides its own mount of the same file system.
	Mounts []SharedMount `cbor:"3,keyasint,omitempty"`
	// Implicit says that the job had no Root on its first node, and has none again if it returns there.
	Implicit bool `cbor:"4,keyasint,omitempty"`
}

// SharedMount identifies a mount that shows the same files on every machine that has it.
type SharedMount struct {
	At     string `cbor:"1,keyasint"`
	Type   string `cbor:"2,keyasint"`
	Source string `cbor:"3,keyasint,omitempty"`
	Root   string `cbor:"4,keyasint"` // the directory of the file system that is mounted

	ReadOnly bool `cbor:"5,keyasint,omitempty"`
}

// InArea reports whether a clean, absolute path lies in one of the areas.
func (k *Kept) InArea(path string) bool {
	return slices.ContainsFunc(k.Areas, func(area string) bool { return strings.HasPrefix(path+"/", area+"/") })
}

// InMount reports whether a clean, absolute path lies in one of the mounts.
func (k *Kept) InMount(path string) bool {
	return slices.ContainsFunc(k.Mounts, func(m SharedMount) bool { return strings.HasPrefix(path+"/", m.At+"/") })
}

// FirstNode returns the node whose files a job has kept in an automatic move, or 0. r may be nil.
func (r *Root) FirstNode() ids.Node {
	if r == nil || r.Kept == nil {
		return 0
	}
	return r.Node
}

// WithoutKept returns a copy of the root that has only what --root home has.
func (r *Root) WithoutKept() *Root {
	plain := *r
	plain.Kept = nil
	return &plain
}
