package sharefs_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

// twin is one inode in the share and its counterpart in a local directory.
type twin struct {
	id  sharefs.ID
	fd  int // opened with O_PATH, which like a handle needs no permission on the directories above
	dir bool
}

func (w twin) path() string { return fmt.Sprint("/proc/self/fd/", w.fd) }

// oracle makes the same random calls in a share and in the kernel.
type oracle struct {
	*rig
	*rand.Rand
	fs           *sharefs.FS
	twins        []twin
	protectLinks bool
	outcomes     map[string]int
}

var users = []inproc.Who{root, alice, bob, {UID: 1003, GID: 2003, Groups: []uint32{2001, 2002}}, {UID: 1001, GID: 2003}}

func TestPermissionsEqualTheKernels(t *testing.T) {
	testenv.Root(t, "to act as other users")
	r := newRig(t)
	runtime.LockOSThread() // for good, so that the thread ends with its credentials
	r.ok(unix.Unshare(unix.CLONE_FS))
	unix.Umask(0)
	protect, err := os.ReadFile("/proc/sys/fs/protected_hardlinks")
	r.ok(err)
	seeds := uint64(8)
	if testenv.Runs(testenv.Torture) {
		seeds = 100
	}
	outcomes := map[string]int{}
	for seed := range seeds {
		o := &oracle{rig: r, Rand: rand.New(rand.NewPCG(seed, 1)), protectLinks: protect[0] == '1', outcomes: outcomes}
		o.run(seed)
	}
	for _, call := range []string{"create", "mkdir", "remove", "rename", "link", "chmod", "chown", "truncate", "utimes", "touch", "write", "read", "list", "setxattr"} {
		if outcomes[call+" true"] == 0 || outcomes[call+" false"] == 0 {
			t.Errorf("%s did not both succeed and fail: %v", call, outcomes)
		}
	}
}

func (o *oracle) run(seed uint64) {
	local := o.t.TempDir()
	o.ok(os.Chmod(local, 0o777))
	if err := unix.Setxattr(local, "user.probe", nil, 0); err != nil {
		testenv.Missing(o.t, "needs extended attributes and ACLs in %s: %v", local, err)
	}
	top := o.mkdir(o.a, fmt.Sprint(seed))
	o.fs = o.share(0, top)
	fd, err := unix.Open(local, unix.O_PATH|unix.O_CLOEXEC, 0)
	o.ok(err)
	o.twins = []twin{{top, fd, true}}
	defer func() {
		for _, w := range o.twins {
			unix.Close(w.fd)
		}
	}()
	for step := range 1000 {
		who := users[o.IntN(len(users))]
		call, kernel, share := o.choose(who)
		o.become(who)
		want := errno(kernel())
		o.become(root)
		got := errno(share(o.fs.As(who)))
		name, _, _ := strings.Cut(call, " ")
		o.outcomes[fmt.Sprint(name, " ", want == 0)]++
		// The kernel finds a rename into itself, or onto an ancestor, before it checks permissions.
		if got != want && !(name == "rename" && got != 0 && (want == unix.EINVAL || want == unix.ENOTEMPTY)) {
			o.t.Fatalf("seed %d, step %d: %s as %v: the share says %q, the kernel %q", seed, step, call, who, got, want)
		}
		o.compare(fmt.Sprintf("seed %d, step %d: %s as %v", seed, step, call, who))
	}
}

func errno(err error) (en syscall.Errno) {
	if errors.As(err, &en) {
		return en
	}
	return errs.Errno(err)
}

// become sets this thread's credentials for the file system.
func (o *oracle) become(who inproc.Who) {
	var groups []int
	for _, g := range who.Groups {
		groups = append(groups, int(g))
	}
	o.ok(errors.Join(unix.Setgroups(groups), unix.Setfsgid(int(who.GID)), unix.Setfsuid(int(who.UID))))
}

// compare checks the attributes of all inodes, and forgets those that were removed.
func (o *oracle) compare(after string) {
	o.twins = slices.DeleteFunc(o.twins, func(w twin) bool {
		var st unix.Stat_t
		o.ok(unix.Fstat(w.fd, &st))
		f, err := o.fs.As(root).Stat(o.ctx, w.id)
		if st.Nlink == 0 && errs.Has(err, errs.Stale) {
			unix.Close(w.fd)
			return true
		}
		if err != nil || f.Mode != st.Mode || f.Uid != st.Uid || f.Gid != st.Gid || !w.dir && (uint64(f.Nlink) != uint64(st.Nlink) || int64(f.Size) != st.Size) {
			o.t.Fatalf("%s: the share has mode %o, %d:%d, %d links, %d bytes (%v); the kernel %o, %d:%d, %d, %d",
				after, f.Mode, f.Uid, f.Gid, f.Nlink, f.Size, err, st.Mode, st.Uid, st.Gid, st.Nlink, st.Size)
		}
		return false
	})
}

func (o *oracle) anyDir() twin {
	for {
		if w := o.twins[o.IntN(len(o.twins))]; w.dir {
			return w
		}
	}
}

// anyMode sets most permission bits, so that enough calls succeed.
func (o *oracle) anyMode() uint32 { return o.Uint32N(0o10000) | o.Uint32N(0o1000) }

func (o *oracle) anyACL() []byte {
	const none = ^uint32(0)
	acl := binary.LittleEndian.AppendUint32(nil, 2)
	for _, e := range [][2]uint32{{1, none}, {2, 1001 + o.Uint32N(3)}, {4, none}, {8, 2001 + o.Uint32N(3)}, {16, none}, {32, none}} {
		acl = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(acl, e[0]|o.anyMode()&7<<16), e[1])
	}
	return acl
}

// adopt records a new inode.
func (o *oracle) adopt(dir twin, name string, f sharefs.File, err error) error {
	if err != nil {
		return err
	}
	if fd, err := unix.Openat(dir.fd, name, unix.O_PATH|unix.O_CLOEXEC, 0); err == nil { // otherwise the outcomes differ
		o.twins = append(o.twins, twin{f.ID, fd, f.IsDir()})
	}
	return nil
}

func withFile(path string, flags int, use func(fd int) error) error {
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return use(fd)
}

// choose returns a random call in both forms.
func (o *oracle) choose(who inproc.Who) (call string, kernel func() error, share func(*sharefs.View) error) {
	type view = *sharefs.View
	ctx, w, dir, toDir := o.ctx, o.twins[o.IntN(len(o.twins))], o.anyDir(), o.anyDir()
	name, toName, mode := fmt.Sprint(o.IntN(3)), fmt.Sprint(o.IntN(3)), o.anyMode()
	setAttr := func(s vfs.SetAttr, now uint32) func(view) error {
		return func(v view) error { return second(v.SetAttr(ctx, w.id, s, now)) }
	}
	switch o.IntN(19) {
	case 0, 1:
		return fmt.Sprintf("create %o", mode), func() error { return unix.Mknodat(dir.fd, name, unix.S_IFREG|mode, 0) }, func(v view) error {
			f, _, err := v.Create(ctx, dir.id, name, mode, true)
			return o.adopt(dir, name, f, err)
		}
	case 2:
		return fmt.Sprintf("mkdir %o", mode), func() error { return unix.Mkdirat(dir.fd, name, mode) }, func(v view) error {
			f, err := v.Mkdir(ctx, dir.id, name, mode)
			return o.adopt(dir, name, f, err)
		}
	case 3:
		return "remove file", func() error { return unix.Unlinkat(dir.fd, name, 0) }, func(v view) error { return v.Unlink(ctx, dir.id, name) }
	case 4:
		return "remove directory", func() error { return unix.Unlinkat(dir.fd, name, unix.AT_REMOVEDIR) }, func(v view) error { return v.Rmdir(ctx, dir.id, name) }
	case 5, 6:
		flags := o.UintN(2) * unix.RENAME_NOREPLACE
		return fmt.Sprint("rename ", flags), func() error { return unix.Renameat2(dir.fd, name, toDir.fd, toName, flags) },
			func(v view) error { return v.Rename(ctx, dir.id, name, toDir.id, toName, flags != 0) }
	case 7:
		if !o.protectLinks && who.UID != 0 {
			break
		}
		return "link", func() error { return unix.Linkat(unix.AT_FDCWD, w.path(), dir.fd, name, unix.AT_SYMLINK_FOLLOW) },
			func(v view) error { return v.Link(ctx, w.id, dir.id, name) }
	case 8:
		return fmt.Sprintf("chmod %o", mode), func() error { return unix.Chmod(w.path(), mode) }, setAttr(vfs.SetAttr{Mask: meta.SetMode, Mode: mode}, 0)
	case 9:
		uid, gid := 1001+o.IntN(3), 2001+o.IntN(3)
		s := vfs.SetAttr{Mask: meta.SetUid | meta.SetGid, Uid: uint32(uid), Gid: uint32(gid)}
		switch o.IntN(3) {
		case 0:
			s.Mask, uid = meta.SetGid, -1
		case 1:
			s.Mask, gid = meta.SetUid, -1
		}
		return fmt.Sprint("chown ", uid, gid), func() error { return unix.Chown(w.path(), uid, gid) }, setAttr(s, 0)
	case 10:
		size := o.Uint64N(3)
		return "truncate", func() error { return unix.Truncate(w.path(), int64(size)) }, setAttr(vfs.SetAttr{Mask: meta.SetSize, Size: size}, 0)
	case 11:
		return "utimes", func() error { return unix.UtimesNano(w.path(), make([]unix.Timespec, 2)) }, setAttr(vfs.SetAttr{Mask: meta.SetAtime | meta.SetMtime}, 0)
	case 12:
		return "touch", func() error { return unix.UtimesNano(w.path(), nil) }, setAttr(vfs.SetAttr{}, meta.SetAtime|meta.SetMtime)
	case 13:
		read := o.IntN(2) == 0
		flags := map[bool]int{false: unix.O_WRONLY, true: unix.O_RDWR}[read]
		return "write", func() error {
				return withFile(w.path(), flags, func(fd int) error { return second(unix.Write(fd, []byte("x"))) })
			}, func(v view) error {
				f, err := v.Open(ctx, w.id, read, true)
				if err != nil {
					return err
				}
				defer f.Close()
				return f.WriteAt(ctx, []byte("x"), 0)
			}
	case 14:
		open := func() error { return withFile(w.path(), unix.O_RDONLY, func(int) error { return nil }) }
		if w.dir {
			return "list", open, func(v view) error {
				return v.List(ctx, w.id, 0, false, func(string, uint64, sharefs.File) bool { return true })
			}
		}
		return "read", open, func(v view) error {
			f, err := v.Open(ctx, w.id, true, false)
			if err == nil {
				f.Close()
			}
			return err
		}
	case 15:
		return "setxattr", func() error { return unix.Setxattr(w.path(), "user.a", []byte("v"), 0) }, func(v view) error { return v.SetXattr(ctx, w.id, "user.a", []byte("v")) }
	case 16:
		return "getxattr", func() error { return second(unix.Getxattr(w.path(), "user.a", nil)) }, func(v view) error { return second(v.GetXattr(ctx, w.id, "user.a")) }
	case 17:
		if who.UID != 0 {
			break
		}
		attr, acl := meta.AccessList, o.anyACL()
		if w.dir && o.IntN(2) == 0 {
			attr = meta.DefaultList
		}
		return "setfacl " + meta.ListText(acl), func() error { return unix.Setxattr(w.path(), attr, acl, 0) },
			func(view) error { return o.Nodes[0].Files.SetXattr(ctx, w.id.Inode, attr, acl, false) }
	}
	bit := uint32(1) << o.IntN(3)
	return fmt.Sprint("access ", bit), func() error { return unix.Faccessat2(unix.AT_FDCWD, w.path(), bit, unix.AT_EACCESS) }, func(v view) error {
		rwx, err := v.Access(ctx, w.id)
		if err == nil && rwx&bit == 0 {
			return unix.EACCES
		}
		return err
	}
}

// These rules have no counterpart in a local directory.
func TestRulesOfShares(t *testing.T) {
	r := newRig(t)
	top := sharefstest.Root
	fs := r.share(0, top)
	a, b := fs.As(alice), fs.As(bob)
	f, _, err := a.Create(r.ctx, top, "f", 0o401, true)
	r.ok(err)
	open := func(o *sharefs.OpenFile, err error) error {
		if err == nil {
			o.Close()
		}
		return err
	}
	r.refused(open(a.Open(r.ctx, f.ID, true, true)), unix.EACCES)
	r.ok(open(a.OpenAsOwner(r.ctx, f.ID, true, true)))
	r.refused(open(b.Open(r.ctx, f.ID, true, false)), unix.EACCES)
	r.ok(open(b.OpenAsOwner(r.ctx, f.ID, true, false)))
	r.refused(open(b.OpenAsOwner(r.ctx, f.ID, false, true)), unix.EACCES)
	r.refused(b.Link(r.ctx, f.ID, top, "pinned"), unix.EPERM)
	alias := fs.As(inproc.Who{UID: 7, GID: 7, Also: []uint32{alice.UID}})
	r.ok(second(alias.SetAttr(r.ctx, f.ID, vfs.SetAttr{Mask: meta.SetMode, Mode: 0o666}, 0)))

	reader, err := b.Open(r.ctx, f.ID, true, false)
	r.ok(err)
	r.refused(reader.WriteAt(r.ctx, []byte("x"), 0), unix.EACCES)
	r.refused(reader.Truncate(r.ctx, 0), unix.EACCES)
	reader.Close()
	r.refused(second(reader.ReadAt(r.ctx, make([]byte, 1), 0)), errs.Invalid)

	r.refused(second(r.a.Mknod(r.ctx, top, "dev", unix.S_IFBLK|0o666, 1)), unix.EPERM)
	r.refused(second(r.a.Mknod(r.ctx, top, "reg", unix.S_IFREG|0o666, 0)), errs.Invalid)
	fifo, err := a.Mknod(r.ctx, top, "fifo", unix.S_IFIFO|0o666, 0)
	r.ok(err)
	r.refused(open(a.Open(r.ctx, fifo.ID, true, false)), errs.Invalid)
	for _, name := range []string{meta.AccessList, meta.Capabilities, meta.PrivatePrefix + "x"} {
		r.refused(r.a.SetXattr(r.ctx, f.ID, name, nil), errs.NotSupported)
	}

	ro := r.Nodes[1].Service.Open(sharefs.Options{Root: top, ReadOnly: true}).As(root)
	r.refusesChanges(ro, top, f.ID)
}

// refusesChanges checks that nothing can be changed in a directory that has the file "f".
func (r *rig) refusesChanges(v *sharefs.View, dir, f sharefs.ID) {
	r.t.Helper()
	_, _, create := v.Create(r.ctx, dir, "new", 0o644, false)
	for i, err := range []error{
		create,
		second(v.Mkdir(r.ctx, dir, "new", 0o755)),
		second(v.Symlink(r.ctx, dir, "new", "f")),
		second(v.Mknod(r.ctx, dir, "new", unix.S_IFIFO, 0)),
		v.Link(r.ctx, f, dir, "new"),
		v.Remove(r.ctx, dir, "f"),
		v.Rename(r.ctx, dir, "f", dir, "new", false),
		second(v.SetAttr(r.ctx, f, vfs.SetAttr{Mask: meta.SetSize}, 0)),
		v.SetXattr(r.ctx, f, "user.a", nil),
		v.RemoveXattr(r.ctx, f, "user.a"),
		second(v.OpenAsOwner(r.ctx, f, true, true)),
		second(v.NewUpload(r.ctx, dir, 0o644)),
	} {
		if !errors.Is(err, unix.EROFS) {
			r.t.Errorf("change %d: %v", i, err)
		}
	}
	if rwx, err := v.Access(r.ctx, f); err != nil || rwx&2 != 0 {
		r.t.Errorf("access %o, %v", rwx, err)
	}
}
