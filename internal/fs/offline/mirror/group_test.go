package mirror

import (
	"context"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// unlistable is a volume that refuses to list one directory.
type unlistable struct {
	Remote
	dir ids.Inode
}

func (u unlistable) Entries(ctx context.Context, dir ids.Inode) ([]meta.Dirent, error) {
	if dir == u.dir {
		return nil, errs.Permission.Err()
	}
	return u.Remote.Entries(ctx, dir)
}

// A database that cannot be compared as a whole stays pending as a whole.
func TestUndecidedDatabaseIsNotMixed(t *testing.T) {
	cluster, l := away(t, "write db 0; write db-wal 0; mkdir x; link db x/b")
	script(t, l, "write db L; write db-wal L; write other L")
	script(t, cluster, "write db-wal C")
	remote := l.cfg.Remote
	l.cfg.Remote = unlistable{remote, inode(cluster, "x")}
	for range 2 {
		if err := l.Reintegrate(t.Context(), false); err == nil {
			t.Error("the reintegration reports no error")
		}
		expect(t, cluster, "db=0 db-wal=C other=L x/ x/b=0")
	}
	l.cfg.Remote = remote
	l.comeHome()
	expect(t, cluster, "db=0 db-wal=C db!=L db!-wal=L other=L x/ x/b=L")
}
