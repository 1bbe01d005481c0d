package txfs

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func (x *transaction) digests() []Digest {
	x.t.Helper()
	for i := range x.slots {
		x.release(i)
	}
	check(x.t, x.view.Freeze())
	digests, err := x.view.Digests()
	check(x.t, err)
	return digests
}

// edit is script with more verbs. "put OFFSET TEXT" writes to the open file, in which "_" stands for a zero byte.
func (x *transaction) edit(text string) *transaction {
	x.t.Helper()
	for line := range strings.SplitSeq(text, ";") {
		var n uint64
		var err error
		f := append(strings.Fields(line), "", "")
		fmt.Sscan(f[1], &n)
		switch ctx := x.t.Context(); f[0] {
		case "put":
			_, err = x.do(action{verb: "write", off: n, data: []byte(strings.ReplaceAll(f[2], "_", "\x00"))})
		case "truncate", "touch", "setxattr":
			_, err = x.do(action{verb: f[0], off: n, n: n})
		case "mode":
			_, err = x.do(action{verb: "chmod", path: f[2], n: n})
		case "owner":
			_, err = x.view.SetAttr(ctx, root, x.slots[0].ino, 0, vfs.SetAttr{Mask: meta.SetUid, Uid: uint32(n)})
		case "symlink":
			_, err = x.view.Symlink(ctx, root, ids.RootInode, f[2], f[1])
		case "link":
			_, err = x.do(action{verb: "link", to: f[1]})
		default:
			x.script(line)
		}
		check(x.t, err)
	}
	return x
}

func differing(a, b []Digest) (paths []string) {
	for _, d := range slices.Concat(a, b) {
		if !slices.Contains(a, d) || !slices.Contains(b, d) {
			paths = append(paths, d.Path)
		}
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

func TestDigests(t *testing.T) {
	r := filled(t)
	r.begin().edit("open big; put 0 one; put 5000000 two; open h; link twin").commit()
	for _, c := range []struct{ a, b, differ string }{
		{"open x; put 0 abc; open y", "open y; open x; put 2 c; put 0 zb; put 0 a", ""},
		{"open tmp1; put 0 a; rename tmp1 g", "open tmp2; put 0 a; rename tmp2 g", ""},
		{"open x; touch 1", "tmpfile /; link x; touch 2", ""},
		{"open x; truncate 3000000", "open x; put 1500000 __; truncate 3000000", ""},
		{"mkdir n; mode 1 n; open n/f; unlink n/f; rmdir n; open g; touch 5", "look g", ""},
		{"open big; put 1 n", "look d", ""},
		{"open x; put 0 a", "open x; put 0 b", "/x"},
		{"open x; put 0 a", "open x; put 0 a_", "/x"},
		{"open x; put 0 a; truncate 4000000", "open x; put 1048576 a; truncate 4000000", "/x"},
		{"open big; put 5000001 a", "open big; put 5000001 b", "/big"},
		{"open big; truncate 3; truncate 5000003", "look d", "/big"},
		{"open x", "open y", "/x /y"},
		{"open x", "mkdir x", "/x"},
		{"unlink d/f", "look d/f", "/d/f"},
		{"mode 1 d", "mode 2 d", "/d"},
		{"mode 1 /", "mode 2 /", "/"},
		{"open x; owner 1", "open x; owner 2", "/x"},
		{"open g; setxattr 1", "open g; setxattr 2", "/g"},
		{"symlink a l", "symlink b l", "/l"},
		{"open x; link y", "open x; open y", "/y"},
		{"rename d e", "rename empty e", "/d /e /empty"},
		{"open h; put 0 a; unlink h", "open h; put 0 b; unlink h", "/h"}, // twin shows it
	} {
		if got := strings.Join(differing(r.begin().edit(c.a).digests(), r.begin().edit(c.b).digests()), " "); got != c.differ {
			t.Errorf("%q and %q differ in %q, want %q", c.a, c.b, got, c.differ)
		}
	}
}

// A block that was damaged on its way to the store must change the digest.
func TestDigestsReadStoredBlocks(t *testing.T) {
	r := filled(t)
	want := r.begin().edit("open x; put 0 abc").digests()
	x := r.begin().edit("open x; put 0 abc")
	x.release(0)
	check(t, x.view.Freeze())
	r.blocks.Store(x.view.blocks[0].name, []byte("abd"))
	if got := differing(x.digests(), want); !slices.Equal(got, []string{"/x"}) {
		t.Fatal(got)
	}
}

// Random transactions run twice, the second time sometimes without one action. Equal actions must give equal digests, and
// equal digests equal files.
func TestDigestsOfRandomRuns(t *testing.T) {
	random, noise := rand.New(rand.NewPCG(uint64(testenv.Seed(t)), 0)), make([]byte, 2*ids.MaxBlock)
	rand.NewChaCha8([32]byte{}).Read(noise)
	for range testenv.Pick(1, 1, 30) { // each run reads the whole volume, which keeps growing
		t.Run("volume", func(t *testing.T) { compareRandomRuns(t, random, noise) })
	}
}

func compareRandomRuns(t *testing.T, random *rand.Rand, noise []byte) {
	r, differed := newRig(t), 0
	for range testenv.Pick(30, 80, 100) {
		actions := randomActions(random, noise, 25)
		skip := random.IntN(len(actions) + 5)
		var digests [2][]Digest
		var files [2][]string
		var x *transaction
		for i := range 2 {
			x = r.begin()
			if i == 1 && skip < len(actions) {
				actions = slices.Delete(actions, skip, skip+1)
				skip = -1
			}
			trace(actions, x.do)
			looks, _ := x.survey("/")
			files[i], digests[i] = trace(looks, x.do), x.digests()
		}
		if reflect.DeepEqual(digests[0], digests[1]) {
			equal(t, "files with equal digests", files[0], files[1])
		} else if differed++; skip != -1 {
			t.Fatalf("equal runs differ in %v", differing(digests[0], digests[1]))
		}
		if !x.commit() {
			t.Fatal("a conflict without a rival")
		}
	}
	if differed == 0 {
		t.Error("no runs have differed")
	}
}
