package localcopy

import (
	"context"
	"testing"
)

// catchUp does what the layer does before a program creates a file.
func (l *laptop) catchUp(ctx context.Context, dir, name string) (incomplete bool) {
	c := l.Hoard.CatchUpFor(Link{inode(l, dir), name})
	return c != nil && c.Run(ctx)
}

// The laptop works after the cluster, but has not examined everything that the cluster has changed.
func TestTakingTurnsInARepositoryIsNoConflict(t *testing.T) {
	for _, kept := range []bool{true, false} {
		cluster, l := away(t, "mkdir .hg; mkdir .hg/store; write .hg/store/00log 0; write .hg/dirstate 0")
		if !kept {
			l.Hoard.Unkeep("/")
		}
		script(t, cluster, "append .hg/store/00log C; replace .hg/dirstate C")
		l.catchUp(t.Context(), ".hg", "wlock")
		script(t, l, "write .hg/bookmarks L")
		must(t, l.Reintegrator.Run(t.Context(), true))
		expect(t, cluster, ".hg/ .hg/bookmarks=L .hg/dirstate=C .hg/store/ .hg/store/00log=0C")
	}
}

func behindInGit(t *testing.T) *laptop {
	cluster, l := away(t, "mkdir p; mkdir p/.git; mkdir p/.git/objects; mkdir p/.git/refs; write p/.git/HEAD 0; write p/f 0; write other 0")
	script(t, cluster, "write p/.git/objects/c C; replace p/.git/HEAD C; write p/f C; write other C")
	l.examine("p/.git/HEAD", true)
	return l
}

func TestPendingRefKeepsItsObjects(t *testing.T) {
	l := behindInGit(t)
	if l.catchUp(t.Context(), "p/.git/refs", "b.lock") {
		t.Error("it is incomplete")
	}
	script(t, l, "write p/.git/refs/b C")
	l.loseLink()
	expect(t, l, "other=0 p/ p/.git/ p/.git/HEAD=C p/.git/objects/ p/.git/objects/c=C p/.git/refs/ p/.git/refs/b=C p/f=C")
}

func TestOnlyOneLockWaitsForTheDeadline(t *testing.T) {
	l := behindInGit(t)
	ctx, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	if first, second := l.catchUp(ctx, "p/.git", "index.lock"), l.catchUp(ctx, "p/.git", "HEAD.lock"); !first || second {
		t.Errorf("incomplete: %v, then %v", first, second)
	}
}
