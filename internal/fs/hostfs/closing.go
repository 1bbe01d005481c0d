package hostfs

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// The kernel does not wait for the release of a file, so a job can end while the other node still has the file open. Until
// then, that node cannot execute a program that the job has written, or take a lock that the job has held.

// openers has the jobs of a view's handles that write or lock, until the other node has closed those.
type openers struct {
	closed notify.Broadcast

	mu sync.Mutex
	of map[uint64]string // PID namespaces, by handle
}

func (o *openers) add(fh uint64, req vfs.Request) {
	namespace := procinfo.Namespace(int(req.Pid), "pid")
	if namespace == "" { // the process is outside this one's view
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.of == nil {
		o.of = map[uint64]string{}
	}
	o.of[fh] = namespace
}

func (o *openers) remove(fh uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if _, has := o.of[fh]; has {
		delete(o.of, fh)
		o.closed.Notify()
	}
}

func (o *openers) has(namespace string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Contains(slices.Collect(maps.Values(o.of)), namespace)
}

// AwaitClosed returns when the view's node has closed all that the processes of a PID namespace have written or locked,
// or when ctx ends. Those processes must be gone.
func (v *View) AwaitClosed(ctx context.Context, namespace string) {
	o := &v.view.openers
	for closed := o.closed.Wait(); o.has(namespace); closed = o.closed.Wait() {
		select {
		case <-closed:
		case <-ctx.Done():
			return
		}
	}
}
