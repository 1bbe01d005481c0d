package txfs

import (
	"bytes"
	"fmt"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
)

func filled(t *testing.T) *rig {
	r := newRig(t)
	r.begin().script("mkdir d; mkdir empty; open d/f; write; open g; write; open h").commit()
	return r
}

func TestReadSet(t *testing.T) {
	for _, c := range []struct {
		own, rival string
		commits    bool
	}{
		{"open d/new", "open d/other", true},
		{"look d", "open d/f; write", true},
		{"rename d e", "open d/other", true},
		{"open d/new", "open d/new", false},
		{"open d/new", "chmod /", false},
		{"look d", "open d/other", false},
		{"stat d/f", "open d/f; write", false},
		{"stat d/absent", "open d/absent", false},
		{"look d/f", "rename d e", false},
		{"rmdir empty", "open empty/f", false},
		{"open empty/f", "rmdir empty", false},
		{"rename d empty/d", "rename empty d/empty", false},
	} {
		r := filled(t)
		x := r.begin().script(c.own)
		if !r.begin().script(c.rival).commit() || x.commit() != c.commits {
			t.Errorf("wrong outcome: %+v", c)
		}
	}
}

func TestOutsideLocks(t *testing.T) {
	for script, commits := range map[string]bool{"look g": true, "open g; lock": false, "open g; write": false, "unlink g": false, "rename h g": false} {
		r := filled(t)
		x, other := r.begin().script(script), r.begin()
		_, a, _ := other.walk("g")
		r.apply(meta.Command{Session: other.session, Ops: []meta.Op{{Kind: meta.OpSetLock, Ino: a.Ino, Lock: &meta.Lock{Kind: meta.LockFlock, Type: syscall.F_RDLCK}}}})
		if x.commit() != commits {
			t.Errorf("%s: committed: %v", script, !commits)
		}
	}
}

// Changes made under a shared lock must not appear while another process holds that lock exclusively.
func TestSharedLock(t *testing.T) {
	for script, commits := range map[string]bool{"open g; share; look h": true, "open g; share; open h; write": false, "open g; mkdir n": true} {
		r := filled(t)
		x, other := r.begin().script(script), r.begin()
		_, a, _ := other.walk("g")
		r.apply(meta.Command{Session: other.session, Ops: []meta.Op{{Kind: meta.OpSetLock, Ino: a.Ino, Lock: &meta.Lock{Kind: meta.LockFlock, Type: syscall.F_WRLCK}}}})
		if x.commit() != commits {
			t.Errorf("%s: committed: %v", script, !commits)
		}
	}
}

func TestChanges(t *testing.T) {
	for script, want := range map[string]string{
		"look g; open t; write; unlink t":   "",
		"rename g t; rename t g":            "",
		"open t; write; rename t g":         "{modified /g }",
		"rename d e; open e/f; write":       "{renamed /e /d}{modified /e/f }",
		"unlink d/f; rmdir d":               "{deleted /d/f }{deleted /d }",
		"mkdir n; open n/f; write; chmod /": "{modified / }{added /n }{added /n/f }",
		"rename g h; open g":                "{deleted /h }{renamed /h /g}{added /g }",
		"rename h i; rename g h; open g":    "{renamed /i /h}{renamed /h /g}{added /g }",
		"rename d/f z; rmdir d":             "{renamed /z /d/f}{deleted /d }",

		"rename d o; mkdir d; open d/f; unlink o/f; rmdir o":     "{modified /d }{modified /d/f }",
		"rename d o; mkdir d; rename o/f d/f; rmdir o":           "{modified /d }",
		"rename d o; mkdir d; rename g d/f; unlink o/f; rmdir o": "{modified /d }{deleted /d/f }{renamed /d/f /g}",
	} {
		x, got := filled(t).begin().script(script), ""
		x.release(0)
		check(t, x.view.Freeze())
		check(t, x.view.Changes(func(c Change) error { got += fmt.Sprint(c); return nil }))
		if got != want {
			t.Errorf("%s: %s, want %s", script, got, want)
		}
	}
}

func TestIgnoredErrorsDoom(t *testing.T) {
	for class, cause := range map[errs.Class]func(*transaction){
		errs.NoQuorum: func(x *transaction) { x.broken = errs.NoQuorum.Err(); x.script("write") },
		errs.NotFound: func(x *transaction) { x.broken = errs.NotFound.Err(); x.do(action{verb: "read", n: 1}) },
		errs.TooLarge: func(x *transaction) { x.do(action{verb: "write", off: meta.MaxFile, data: []byte{1}}) },
		errs.NoSpace: func(x *transaction) {
			x.limit = 10_000
			for i := range 200 {
				x.walk(fmt.Sprint("absent", i))
			}
		},
	} {
		x := filled(t).begin().script("open g")
		cause(x)
		x.release(0)
		if err := x.view.Freeze(); !errs.Has(err, class) {
			t.Errorf("%v, want %v", err, class)
		}
	}
}

func TestFragmentedFile(t *testing.T) {
	r, want := newRig(t), bytes.Repeat([]byte{0, 7}, 2*opExtents+1)
	x := r.begin().script("open f")
	for off := 1; off < len(want); off += 2 {
		x.do(action{verb: "write", off: uint64(off) << 16, data: want[off:][:1]})
	}
	x.commit()
	x = r.begin().script("open f")
	for _, size := range []uint64{uint64(len(want)), 100} {
		x.do(action{verb: "truncate", off: size << 16})
		x.do(action{verb: "truncate", off: 1 << 40})
		clear(want[size:])
		for off := range want {
			if uint64(off) > 2*size && off%31 != 0 && !testenv.Runs(testenv.Torture) { // these reads skip many deleted extents
				continue
			}
			if got, err := x.read(x.slots[0].ino, uint64(off)<<16, 1); err != nil || got != digest(want[off:][:1]) {
				t.Fatalf("size %d, piece %d: %s, %v", size, off, got, err)
			}
		}
	}
}

func TestUseIsReportedOnce(t *testing.T) {
	if x := filled(t).begin().script("stat h; open new; write; open g; write; open g; unlink d/f"); len(x.used) != 2 {
		t.Errorf("reported %v, want g and d/f", x.used)
	}
}

// The documented number of files must fit a user's 512 MiB.
func TestMemoryPerFile(t *testing.T) {
	const files = 200
	x := newRig(t).begin()
	x.limit = files * (512 << 20 / 500_000)
	for i := range files {
		x.script(fmt.Sprintf("open %020d; write; touch; chmod %020[1]d", i))
	}
	x.release(0)
	check(t, x.view.Freeze())
	parts, err := x.view.Parts()
	check(t, err)
	check(t, parts[0].Memory(files*400)) // see TestDryRunMemory in package tx
	if parts[0].Memory(x.limit-files) == nil {
		t.Error("the dry run and the log do not share the limit")
	}
}
