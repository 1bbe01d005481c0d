package hostfs

import (
	"context"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// slowClose delays each close by a second.
type slowClose struct{ *lossy }

func (l slowClose) Call(ctx context.Context, n ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	if req.(request).Op == opClose {
		time.Sleep(time.Second)
	}
	return l.lossy.Call(ctx, n, method, req, data, resp)
}

func TestJobWaitsUntilItsFilesAreClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := serve(t)
		disks := New(Config{RPC: slowClose{&lossy{s: s}}, Down: func(ids.Node) bool { return false }, Patience: func() time.Duration { return 0 }})
		v := &View{view: newView(disks, 1, Person{}, nil, (*fusefs.Memory)(nil).Log(0))}
		e, o, err := v.view.Create(t.Context(), vfs.Request{Pid: uint32(os.Getpid())}, ids.RootInode, "program", 0o700, syscall.O_WRONLY)
		if err != nil {
			t.Fatal(err)
		}
		v.AwaitClosed(t.Context(), "another job's namespace")
		go v.view.Release(e.Attr.Ino, o.Handle, 0, false)
		v.AwaitClosed(t.Context(), procinfo.Namespace(os.Getpid(), "pid"))
		if s.take(s.guest(2, disks.guest), o.Handle) != nil {
			t.Error("the other node still has the file open for writing")
		}
	})
}
