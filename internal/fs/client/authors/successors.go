package authors

import (
	"cmp"
	"math/rand/v2"
	"os"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// Replaces returns the job whose fence lets a thread take an unresponsive node's files, or 0. For a job's thread, that is
// the job. The daemon, and programs such as runc and CRIU, may be working for any job that has restarted here, so they name
// another one in each attempt.
func (r *Registry) Replaces(thread uint32) ids.Job {
	a := r.Of(thread)
	running, err := r.Running()
	if j := a.Job(); j != nil {
		return cmp.Or(j.Root, j.ID)
	}
	running = slices.DeleteFunc(running, func(b *Author) bool { return b.Job().Incarnation <= 1 })
	if err != nil || len(running) == 0 || thread != 0 && !procinfo.DescendsFrom(int(thread), os.Getpid()) {
		return 0
	}
	if starting := slices.DeleteFunc(slices.Clone(running), func(b *Author) bool { return !b.Job().Unstarted }); len(starting) > 0 {
		running = starting
	}
	return running[rand.IntN(len(running))].Job().ID
}
