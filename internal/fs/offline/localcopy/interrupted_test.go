package localcopy

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// interrupted is a laptop that is disconnected during its next change, and repeats it.
type interrupted struct {
	*laptop
	arrives bool
	reply   error
}

func (l interrupted) change(op meta.Op) (ids.Inode, error) {
	if l.Disconnected() {
		return l.laptop.change(op)
	}
	err := l.Follower.Follow(l.t.Context(), op, false, func() (meta.Attr, error) {
		if l.arrives {
			_, err := l.link.do(op)
			must(l.t, err)
		}
		l.Disconnect()
		return meta.Attr{}, l.reply
	})
	if err == nil {
		l.t.Fatal("the interrupted change succeeded")
	}
	return l.laptop.change(op)
}

func TestInterruptedChange(t *testing.T) {
	for _, c := range []struct {
		before, change, after, there, want string
		conflicts                          int
	}{
		{"write b 1", "rename b a", "", "", "a=1", 0},
		{"write b 1", "rename b a", "replace a 2", "", "a=2", 0},
		{"write b 1", "rename b a", "append a 2", "", "a=12", 0},
		{"", "rename a b", "rename b a", "", "a=0", 0},
		{"", "remove a", "write a 2", "", "a=2", 0},
		{"", "link a b", "remove b", "", "a=0", 0},
		{"append a 1", "chmod a 600", "append a 2", "", "a=012:600", 0},
		{"write b 1", "rename b a", "replace a 2", "write a C", "a=C a!=2", 1},
		{"", "write b 1", "", "", "a=0 b=1", 0},
		{"", "write b 1", "rename b a", "", "a=1", 0},
		{"", "write b 1", "remove b", "", "a=0", 0},
		{"", "write b 1", "rename a b", "", "b=0", 0},
		{"", "write b 1", "remove b; mkdir b", "", "a=0 b/", 0},
		{"", "write b 1", "remove b", "write b C", "a=0 b=C", 0},
		{"", "mkdir d", "write d/f 1", "", "a=0 d/ d/f=1", 0},
		{"", "mkdir d", "write d/f 1; rename d e", "", "a=0 e/ e/f=1", 0},
		{"", "mkdir d", "remove d", "", "a=0", 0},
		{"", "mkdir d", "remove d", "remove d; mkdir d", "a=0 d/", 0},
		{"", "symlink s a", "remove s", "", "a=0", 0},
	} {
		for _, i := range []interrupted{{arrives: true}, {arrives: true, reply: errs.Timeout.Err()}, {reply: errs.Timeout.Err()}} {
			t.Run(fmt.Sprint(c, i.arrives, i.reply), func(t *testing.T) {
				cluster, l := away(t, "write a 0")
				l.comeHome()
				i.laptop = l
				script(t, l, c.before)
				script(t, i, c.change)
				script(t, l, c.after)
				script(t, cluster, c.there)
				l.sweep()
				must(t, l.Sync())
				l.reboot(l.disk)
				l.comeHome()
				if got := l.Conflicts.List(); len(got) != c.conflicts {
					t.Errorf("conflicts: %+v", got)
				}
				expect(t, cluster, c.want)
			})
		}
	}
}
