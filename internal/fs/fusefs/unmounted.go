package fusefs

import "github.com/unum-os/unum/internal/fs/vfs"

// Tests and simulations serve a Tree without a kernel, and pass its Memory from one process to the next themselves.

// WithoutMount returns a Keep that has only memory.
func WithoutMount(m *Memory) *Keep { return &Keep{Memory: m, fuse: -1} }

// Request returns a request of root that records its progress in m. If it is resent, it has the progress that previous
// processes have recorded. The caller calls answered after the reply.
func (m *Memory) Request(unique uint64, resent bool) (req vfs.Request, answered func()) {
	r := &request{head: head{unique: unique}, resent: resent, memory: m}
	if resent {
		for _, s := range m.Requests() {
			if s[1].Load() == unique {
				r.slot, r.begun = s, true
			}
		}
	}
	return r.forTree(), r.finish
}
