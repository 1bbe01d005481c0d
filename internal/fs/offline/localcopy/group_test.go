package localcopy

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
	remote := l.remote.Remote
	l.remote.Remote = unlistable{remote, inode(cluster, "x")}
	for range 2 {
		if err := l.Reintegrator.Run(t.Context(), false); err == nil {
			t.Error("the reintegration reports no error")
		}
		expect(t, cluster, "db=0 db-wal=C other=L x/ x/b=0")
	}
	l.remote.Remote = remote
	l.comeHome()
	expect(t, cluster, "db=0 db-wal=C db!=L db!-wal=L other=L x/ x/b=L")
}

// Whatever both sides did to a database, an unlistable directory only delays the result.
func TestUnlistableDirectoryDelaysDatabase(t *testing.T) {
	const alone, logged = "mkdir d; write d/db 0; mkdir x; link d/db x/b", "; write d/db-wal 0"
	for _, c := range []struct{ name, base, here, there string }{
		{"new log there", alone, "write d/db L", "write d/db-wal C"},
		{"new log here", alone, "write d/db-wal L", "write d/db C"},
		{"two new logs", alone, "write d/db L; write d/db-wal L", "write d/db-journal C"},
		{"log removed there", alone + logged, "write d/db L", "remove d/db-wal"},
		{"log removed here", alone + logged, "write d/db L; remove d/db-wal", "write d/db-wal C"},
		{"log changed there", alone + logged, "write d/db L", "write d/db-wal C"},
	} {
		for _, dir := range []string{"d", "x"} {
			t.Run(c.name+" in "+dir, func(t *testing.T) {
				control, twin := away(t, c.base)
				script(t, twin, c.here)
				script(t, control, c.there)
				before := show(control.tree())
				twin.comeHome()
				after := show(control.tree())

				cluster, l := away(t, c.base)
				script(t, l, c.here)
				script(t, cluster, c.there)
				remote := l.remote.Remote
				l.remote.Remote = unlistable{remote, inode(cluster, dir)}
				if err := l.Reintegrator.Run(t.Context(), false); err != nil {
					expect(t, cluster, before)
				} else {
					expect(t, cluster, after)
				}
				l.remote.Remote = remote
				l.comeHome()
				expect(t, cluster, after)
			})
		}
	}
}
