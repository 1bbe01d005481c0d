package files

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// filesAt is a worker that does operations on files of one mount.
type filesAt struct {
	name string
	in   *json.Encoder
	out  *json.Decoder
	err  bytes.Buffer
}

func startFiles(t *testing.T, name string, cmd *exec.Cmd) *filesAt {
	t.Helper()
	f := &filesAt{name: name}
	cmd.Stderr = &f.err
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		in.Close()
		if err := cmd.Wait(); err != nil {
			t.Errorf("the worker of %s: %v: %s", name, err, &f.err)
		}
	})
	f.in, f.out = json.NewEncoder(in), json.NewDecoder(out)
	return f
}

// do has an operation done in a directory of the mount.
func (f *filesAt) do(t *rapid.T, dir string, op fileOp) (r fileResult) {
	op.Dir = dir
	err := f.in.Encode(op)
	if err == nil {
		err = f.out.Decode(&r)
	}
	if err != nil {
		t.Fatalf("%s: %v: %v: %s", f.name, op, err, &f.err)
	}
	return r
}

// anyPath is of a few names, so that operations meet: files, directories, links,
// what is below what is no directory.
var anyPath = rapid.SampledFrom([]string{"a", "a", "b", "b", "c", "d", "d", "d/a", "d/a", "d/b", "d/e", "d/e/a", "d/e/b", "l", "l/a", "a/", "d/", "a/b", "d/../b", "."})

var (
	anyOffset = rapid.SampledFrom([]int64{0, 0, 1, 100, 4095, 4096, 5000, 8192, 40000, 65536, 1<<20 - 100, 1 << 20})
	anyLength = rapid.SampledFrom([]int64{1, 10, 100, 4096, 4097, 10000, 33000, 131072, 200000})
	anyUser   = rapid.SampledFrom([]int{0, 0, 0, 1000, 1001})
	anyMode   = rapid.SampledFrom([]uint32{0o644, 0o666, 0o600, 0o755, 0o777, 0o777, 0o1777, 0o2775, 0o4755, 0o6777, 0})
	anyXattr  = rapid.SampledFrom([]string{"user.a", "user.b", "trusted.c"})
)

const slots = 6 // slot i is a descriptor of node i%3

// anyOp is one operation, and by which node it is to be done.
var anyOp = rapid.Custom(func(t *rapid.T) fileOp {
	op := fileOp{Do: rapid.SampledFrom([]string{
		"open", "open", "open", "open", "close", "read", "pread", "pread", "write", "write", "pwrite", "pwrite", "mapped write", "mapped read", "copy",
		"ftruncate", "truncate", "fsync", "fallocate", "holes", "fstat", "fstat", "lstat", "lstat",
		"link", "link descriptor", "symlink", "readlink", "rename", "rename", "rename", "unlink", "unlink", "mkdir", "mkdir", "mkdir", "rmdir", "mknod", "list",
		"chmod", "fchmod", "lchown", "utimens", "setxattr", "removexattr", "getxattr",
	}).Draw(t, "do")}
	path := func() { op.Path, op.Uid = anyPath.Draw(t, "path"), anyUser.Draw(t, "uid") }
	slot := func() { op.Slot = rapid.IntRange(1, slots).Draw(t, "slot") }
	part := func() { op.Off, op.Len = anyOffset.Draw(t, "offset"), anyLength.Draw(t, "length") }
	seed := func() { op.Seed = rapid.Int64Range(1, 250).Draw(t, "seed") }
	switch op.Do {
	case "open":
		path()
		slot()
		op.Flags = rapid.SampledFrom([]int{unix.O_RDONLY, unix.O_RDWR, unix.O_RDWR, unix.O_WRONLY}).Draw(t, "access")
		op.Flags |= rapid.SampledFrom([]int{0, unix.O_CREAT, unix.O_CREAT, unix.O_CREAT, unix.O_CREAT | unix.O_EXCL, unix.O_NOFOLLOW, unix.O_DIRECTORY}).Draw(t, "create")
		op.Flags |= rapid.SampledFrom([]int{0, 0, 0, unix.O_APPEND, unix.O_TRUNC, unix.O_APPEND | unix.O_TRUNC}).Draw(t, "how")
		op.Flags |= unix.O_NONBLOCK // fifos
		if rapid.IntRange(0, 19).Draw(t, "nameless") == 0 {
			op.Flags = op.Flags&^(unix.O_CREAT|unix.O_NOFOLLOW) | unix.O_TMPFILE
		}
		op.Mode = anyMode.Draw(t, "mode")
	case "close", "fsync", "holes", "fstat":
		slot()
	case "read", "pread", "mapped read":
		slot()
		part()
	case "write", "pwrite", "mapped write":
		slot()
		part()
		seed()
		if op.Do == "mapped write" {
			op.Flags = rapid.IntRange(0, 1).Draw(t, "synced")
		}
	case "copy":
		slot()
		part()
		op.Seed = int64((op.Slot+2)%slots + 1) // the other one of the node
	case "ftruncate":
		slot()
		op.Len = anyOffset.Draw(t, "size")
	case "truncate":
		path()
		op.Len = anyOffset.Draw(t, "size")
	case "fallocate":
		slot()
		part()
		op.Mode = rapid.SampledFrom([]uint32{0, unix.FALLOC_FL_KEEP_SIZE, unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE,
			unix.FALLOC_FL_ZERO_RANGE, unix.FALLOC_FL_ZERO_RANGE | unix.FALLOC_FL_KEEP_SIZE}).Draw(t, "mode")
	case "link", "rename":
		path()
		op.To = anyPath.Draw(t, "to")
		if op.Do == "rename" {
			op.Flags = rapid.SampledFrom([]int{0, 0, 0, unix.RENAME_NOREPLACE, unix.RENAME_EXCHANGE}).Draw(t, "flags")
		}
	case "link descriptor":
		slot()
		op.To = anyPath.Draw(t, "to")
	case "symlink":
		path()
		op.To = rapid.SampledFrom([]string{"a", "d", "d/e", "../b", "l", "nowhere"}).Draw(t, "target")
	case "mkdir", "chmod":
		path()
		op.Mode = anyMode.Draw(t, "mode")
	case "fchmod":
		slot()
		op.Mode = anyMode.Draw(t, "mode")
	case "mknod":
		path()
		op.Mode = rapid.SampledFrom([]uint32{unix.S_IFIFO, unix.S_IFSOCK, unix.S_IFCHR, unix.S_IFREG}).Draw(t, "kind") | 0o644
		if op.Mode&unix.S_IFMT == unix.S_IFCHR {
			op.Len = int64(unix.Mkdev(1, 3))
		}
	case "lchown":
		path()
		who := rapid.SampledFrom([]int{-1, 0, 1000, 1001})
		op.Owner = [2]int{who.Draw(t, "owner"), who.Draw(t, "group")}
	case "utimens":
		path()
		op.Off, op.Len = rapid.Int64Range(0, 99).Draw(t, "seconds"), rapid.Int64Range(0, 999_999_999).Draw(t, "nanoseconds")
		op.Flags = rapid.SampledFrom([]int{0, unix.AT_SYMLINK_NOFOLLOW}).Draw(t, "flags")
	case "setxattr":
		path()
		seed()
		op.To, op.Len = anyXattr.Draw(t, "name"), rapid.Int64Range(0, 900).Draw(t, "length")
		op.Flags = rapid.SampledFrom([]int{0, 0, unix.XATTR_CREATE, unix.XATTR_REPLACE}).Draw(t, "flags")
	case "getxattr":
		path()
		op.To, op.Len = anyXattr.Draw(t, "name"), rapid.SampledFrom([]int64{0, 10, 1000}).Draw(t, "length")
	case "removexattr":
		path()
		op.To = anyXattr.Draw(t, "name")
	default:
		path()
	}
	return op
})

// begin is done first, that there is something to do with. Its descriptors are of
// the nodes that open them.
var begin = []fileOp{
	{Do: "mkdir", Path: "d", Mode: 0o777},
	{Do: "open", Path: "a", Slot: 1, Flags: unix.O_CREAT | unix.O_RDWR, Mode: 0o666},
	{Do: "open", Path: "d/a", Slot: 2, Flags: unix.O_CREAT | unix.O_RDWR, Mode: 0o666},
	{Do: "open", Path: "a", Slot: 3, Flags: unix.O_RDWR},
	{Do: "open", Path: "d/a", Slot: 4, Flags: unix.O_RDWR | unix.O_APPEND},
	{Do: "open", Path: "b", Slot: 5, Flags: unix.O_CREAT | unix.O_RDWR, Mode: 0o644},
}

// suiteFiles does random operations on the tree, through the mounts of three
// nodes in turn, and the same ones in a directory of the machine: they have to
// come to the same.
func suiteFiles(t *testing.T, c *harness.Cluster) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self, t.TempDir())
	cmd.Env = append(os.Environ(), "UNUM_TEST_WORKER=files")
	plain := startFiles(t, "the machine", cmd)
	var nodes []*filesAt
	for _, n := range []string{"n1", "n2", "n3"} {
		nodes = append(nodes, startFiles(t, n, c.Worker(n, "files", "/unum/files")))
	}
	if f := flag.Lookup("rapid.checks"); !testenv.Runs(testenv.Torture) && f.Value.String() == f.DefValue {
		// On a quiet machine these take 8 s.
		if err := flag.Set(f.Name, "40"); err != nil {
			t.Fatal(err)
		}
	}
	runs, done, refused := 0, 0, 0
	rapid.Check(t, func(rt *rapid.T) {
		runs++
		dir := fmt.Sprintf("%d/r", runs)
		plain.do(rt, dir, fileOp{Do: "reset"})
		for i, n := range nodes {
			n.do(rt, dir, fileOp{Do: "reset", Flags: i})
		}
		try := func(n *filesAt, op fileOp) {
			want, got := plain.do(rt, dir, op), n.do(rt, dir, op)
			rt.Logf("%s: %v: %v", n.name, op, want)
			if got != want {
				rt.Fatalf("%s: %v: %v, on the machine: %v", n.name, op, got, want)
			}
			if done++; want.Errno != 0 {
				refused++
			}
		}
		for i, op := range begin {
			try(nodes[i%3], op)
		}
		rt.Repeat(map[string]func(*rapid.T){"": func(*rapid.T) {}, "do": func(rt *rapid.T) {
			op := anyOp.Draw(rt, "operation")
			at := op.Slot
			if at == 0 {
				at = rapid.IntRange(0, 2).Draw(rt, "node")
			}
			try(nodes[at%3], op)
		}})
		n := nodes[runs%3]
		if got, want := n.do(rt, dir, fileOp{Do: "tree"}), plain.do(rt, dir, fileOp{Do: "tree"}); got != want {
			rt.Fatalf("%s shows another tree:\n%v\non the machine:\n%v", n.name, got, want)
		}
	})
	t.Logf("%d operations in %d directories, %d of them refused, all as on the machine", done, runs, refused)
	if done == 0 || refused > done*3/4 {
		t.Errorf("%d of %d operations were refused: that proves little", refused, done)
	}
}
