package nfs

import (
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/fs/vfs"
)

func TestRunningProgramIsNotWritten(t *testing.T) {
	inVersions(t, func(t *testing.T, r *rig, _ *testServer, c *testClient) {
		f := c.open(ok, "owner", "program", accessWrite, 0, unchecked(0o755))
		f.write(ok, 0, unstable, "code")
		f.close()
		for i, node := range r.cluster.Nodes {
			_, file := r.direct(i, "program")
			run := must(node.Client.Open(t.Context(), vfs.Request{}, file.ID.Inode, syscall.O_RDONLY|vfs.OpenExec, false))
			c.open(errAccess, "owner", "program", accessWrite, 0, existing)
			node.Client.Release(file.ID.Inode, run.Handle, 0, false)
			c.open(ok, "owner", "program", accessWrite, 0, existing).close()
		}
	})
}
