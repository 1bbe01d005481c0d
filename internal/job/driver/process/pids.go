package process

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/shim"
)

// PIDs is the cluster's supply of pages of PIDs.
type PIDs interface {
	// GrantPIDs makes this node own that many pages, new ones below the given page. It returns all that the node
	// owns, in order.
	GrantPIDs(ctx context.Context, pages, below uint32) ([]uint32, error)
	// ReturnPIDs gives pages up.
	ReturnPIDs(ctx context.Context, pages []uint32) error
	// PIDShare returns how many pages a node keeps while it has no jobs, at least 1.
	PIDShare() int
}

// pidPool manages the PIDs of this node's jobs (see shim.Numbers). The ranges in use are locked in a file, so a
// daemon need not know what its predecessor gave out.
type pidPool struct {
	grant PIDs // nil: this node gets none
	log   *slog.Logger
	wg    *sync.WaitGroup // the driver's
	file  *os.File        // in which they are locked

	mu     sync.Mutex // guards what follows
	pages  []uint32
	spare  []uint32 // pages whose return is unconfirmed; it may yet happen, so they must not be used
	turn   uint32
	asked  time.Time     // when the record was asked for more last
	heard  chan struct{} // closed when it has answered; nil: it was not asked, or has
	scarce time.Time     // when it had fewer than wanted

	lent map[ids.Job]*os.File // what keeps the numbers of jobs that have moved away
}

// numbersFile is its name in the data directory.
const numbersFile = "numbers"

const (
	// numbersWait is how long a job waits for the record to grant process numbers, when its
	// node has none left. Then it runs with some that others may have.
	numbersWait = time.Second
	// numbersAgain is how soon a record that had no more is asked again.
	numbersAgain = time.Minute
	// pageJobs is for how many jobs a page of process numbers is: half of its ranges are for
	// those that need many.
	pageJobs = shim.PageSize / shim.RangeSize / 2
)

// open opens the file in the node's data directory, and finds out whether the kernel lets
// processes have the numbers that the record would grant.
func (n *pidPool) open(path string) (err error) {
	if n.file, err = os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600); err != nil {
		return errs.Wrap(err, "open the PID allocation file", path)
	}
	if err := raisePIDLimit(pidLimitFile(), n.log); err != nil {
		n.log.Error("this node refuses jobs", "why", err)
	}
	if err := checkChosenPIDs(); err != nil {
		// Without pages, the turn alone decides a job's first PID, so nodes must not count alike.
		n.grant, n.turn = nil, rand.Uint32()
		n.log.Warn("processes of different jobs on this node may have the same PID", "why", err)
	}
	return nil
}

// CheckPIDs returns why this machine cannot give jobs PIDs that are unique in the cluster, or nil.
func CheckPIDs() error {
	return cmp.Or(checkPIDLimit(pidLimitFile()), checkChosenPIDs())
}

// checkChosenPIDs returns why a shim cannot choose its job's PIDs, or nil.
func checkChosenPIDs() error {
	if _, err := os.Stat("/proc/sys/kernel/ns_last_pid"); err != nil {
		return errs.E(errs.NotSupported, "", "", "the kernel was built without CONFIG_CHECKPOINT_RESTORE").WithRemedy("install a kernel with that option")
	}
	return nil
}

// holder returns the file opened anew: what is locked through that is one shim's, as long as
// it or this process has it.
func (n *pidPool) holder() (*os.File, error) {
	return os.OpenFile("/proc/self/fd/"+strconv.Itoa(int(n.file.Fd())), os.O_RDWR, 0)
}

// holderOf returns that of a shim which an earlier daemon has started; nil if it has none.
func (n *pidPool) holderOf(pid int) *os.File {
	p, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(p)
	fd, err := unix.PidfdGetfd(p, shim.NumbersFD, 0)
	if err != nil {
		return nil
	}
	f := os.NewFile(uintptr(fd), "numbers")
	if mine, err := n.file.Stat(); err == nil {
		if its, err := f.Stat(); err == nil && os.SameFile(mine, its) {
			return f
		}
	}
	f.Close() // one of before there were any
	return nil
}

// lend keeps the ranges taken in which a job that has left has processes: they have their numbers still.
func (n *pidPool) lend(job ids.Job, pids []int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lent[job].Close()
	delete(n.lent, job)
	for _, pid := range pids {
		if !slices.Contains(n.pages, uint32(pid/shim.PageSize)) {
			continue
		}
		if n.lent[job] == nil {
			f, err := n.holder()
			if err != nil {
				return
			}
			n.lent[job] = f
		}
		unix.FcntlFlock(n.lent[job].Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: int64(pid - pid%shim.RangeSize), Len: shim.RangeSize})
	}
}

// reclaim releases the PIDs of the jobs that have ended.
func (n *pidPool) reclaim(ctx context.Context, ended func(context.Context, ids.Job) bool) {
	n.mu.Lock()
	jobs := slices.Collect(maps.Keys(n.lent))
	n.mu.Unlock()
	for _, job := range jobs {
		if ended(ctx, job) {
			n.lend(job, nil)
		}
	}
}

// trim returns the pages beyond the node's share if no job can use them, so that a growing cluster has some for its
// new nodes. A running job may take a range from any page that the node had at its start.
func (n *pidPool) trim(ctx context.Context, jobs func() int) {
	n.mu.Lock()
	turn, surplus := n.turn, 0
	if n.grant != nil {
		surplus = len(n.pages) - n.grant.PIDShare()
	}
	surplus = max(surplus, 0)
	due := surplus > 0 || len(n.spare) > 0
	n.mu.Unlock()
	if !due || jobs() > 0 {
		return
	}
	n.mu.Lock()
	lock := unix.Flock_t{Type: unix.F_WRLCK}
	if n.turn != turn || n.heard != nil || unix.FcntlFlock(n.file.Fd(), unix.F_OFD_GETLK, &lock) != nil || lock.Type != unix.F_UNLCK {
		n.mu.Unlock()
		return
	}
	n.spare = slices.Concat(n.spare, n.pages[:surplus]) // a node with a low pid_max needs the low ones
	spare, heard := n.spare, make(chan struct{})
	n.pages, n.heard, n.asked = n.pages[surplus:], heard, time.Now()
	n.mu.Unlock()
	err := n.grant.ReturnPIDs(ctx, spare)
	n.mu.Lock()
	defer n.mu.Unlock()
	if err == nil {
		n.spare = nil
	} else if ctx.Err() == nil {
		n.log.Debug("cannot return unused PIDs yet", "err", err)
	}
	n.heard = nil
	close(heard)
}

func (n *pidPool) close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, f := range n.lent {
		f.Close()
	}
	n.file.Close()
}

// next returns where a job finds its numbers. So many run here, with it.
func (n *pidPool) next(ctx context.Context, jobs int) shim.Numbers {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.turn++
	if jobs > len(n.pages)*pageJobs {
		n.moreLocked(ctx, (jobs+pageJobs-1)/pageJobs)
	}
	if heard := n.heard; heard != nil && jobs > 2*len(n.pages)*pageJobs {
		t := time.NewTimer(time.Until(n.asked.Add(numbersWait)))
		defer t.Stop()
		n.mu.Unlock()
		select {
		case <-heard:
		case <-t.C:
		}
		n.mu.Lock()
	}
	return shim.Numbers{Pages: n.pages, Turn: n.turn}
}

// more asks for further pages.
func (n *pidPool) more(ctx context.Context) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.moreLocked(ctx, len(n.pages)+1)
}

// moreLocked asks the record to see to it that the node has so many pages, in whole shares, and does not
// wait for the answer. n.wg is not at zero.
func (n *pidPool) moreLocked(ctx context.Context, pages int) {
	if n.grant == nil || n.heard != nil || time.Since(n.scarce) < numbersAgain {
		return
	}
	share := n.grant.PIDShare()
	pages = (pages+share-1)/share*share + len(n.spare)
	heard := make(chan struct{})
	n.heard, n.asked = heard, time.Now()
	n.wg.Go(func() {
		own, err := n.grant.GrantPIDs(ctx, uint32(pages), highestPage(pidLimitFile()))
		n.mu.Lock()
		defer n.mu.Unlock()
		if err == nil {
			n.pages = slices.DeleteFunc(slices.Clone(own), func(page uint32) bool { return slices.Contains(n.spare, page) })
		} else if ctx.Err() == nil {
			n.log.Warn("cannot reserve PIDs in the cluster state; jobs on this node may reuse the PIDs of other jobs", "err", err)
		}
		if err == nil && len(own) < pages {
			n.scarce = time.Now()
			n.log.Warn("the cluster has no free PIDs; jobs on this node may reuse the PIDs of other jobs", "pages", len(own), "wanted", pages)
		}
		n.heard = nil
		close(heard)
	})
}

// NextPIDs returns where the next job finds its PIDs.
func (d *Driver) NextPIDs() shim.Numbers {
	ctx := d.serving()
	if ctx == nil { // the job ends with the daemon
		return shim.Numbers{}
	}
	return d.pids.next(ctx, d.cfg.Jobs())
}

// morePIDs is called when a job has found most of this node's PIDs taken.
func (d *Driver) morePIDs() {
	if ctx := d.serving(); ctx != nil {
		d.pids.more(ctx)
	}
}
