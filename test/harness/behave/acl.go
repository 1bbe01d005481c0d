package behave

import (
	"encoding/binary"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"
)

// access list entries, as in the kernel's uapi/linux/posix_acl.h.
const (
	aclUserObj, aclUser, aclGroupObj, aclGroup, aclMask, aclOther = 1, 2, 4, 8, 16, 32

	accessACL, defaultACL = "system.posix_acl_access", "system.posix_acl_default"
)

type ace struct {
	tag, perm uint16
	id        uint32
}

// acl encodes an access list.
func acl(es ...ace) []byte {
	b := binary.LittleEndian.AppendUint32(nil, 2)
	for _, e := range es {
		if e.id == 0 {
			e.id = 1<<32 - 1
		}
		b = binary.LittleEndian.AppendUint16(b, e.tag)
		b = binary.LittleEndian.AppendUint16(b, e.perm)
		b = binary.LittleEndian.AppendUint32(b, e.id)
	}
	return b
}

func init() {
	All = append(All, []Behaviour{
		{Name: "access lists", do: func(p *Place) {
			p.put("f", "secret")
			p.chmod("f", 0o640)
			p.setxattr("f", accessACL, acl(ace{aclUserObj, 6, 0}, ace{aclUser, 4, Ann.uid}, ace{aclGroupObj, 0, 0}, ace{aclGroup, 6, 5100}, ace{aclMask, 6, 0}, ace{aclOther, 0, 0}))
			p.mode("f", 0o660) // the group's bits are the mask's now
			p.As(Ann, func() {
				p.holds("f", "secret")
				p.is(unix.EACCES, unix.Access(p.at("f"), unix.W_OK), "write by ann")
			})
			p.As(bob, func() { p.OK(unix.Access(p.at("f"), unix.R_OK|unix.W_OK), "read and write by bob's group") })
			p.put("g", "")
			p.setxattr("g", accessACL, acl(ace{aclUserObj, 6, 0}, ace{aclGroupObj, 4, 0}, ace{aclOther, 4, 0}))
			p.xattr("g", accessACL, nil) // the mode says it all
			p.mode("g", 0o644)
			p.is(unix.EINVAL, unix.Setxattr(p.at("g"), accessACL, acl(ace{aclUserObj, 6, 0}), 0), "half a list")
			p.is(unix.EACCES, unix.Setxattr(p.at("g"), defaultACL, acl(ace{aclUserObj, 6, 0}, ace{aclGroupObj, 4, 0}, ace{aclOther, 4, 0}), 0), "default list of a file")
			p.As(Ann, func() {
				p.is(unix.EPERM, unix.Setxattr(p.at("g"), accessACL, acl(ace{aclUserObj, 6, 0}, ace{aclGroupObj, 4, 0}, ace{aclOther, 4, 0}), 0), "by another")
			})
			p.chmod("f", 0o640) // sets the mask
		}, look: func(p *Place) {
			p.xattr("f", accessACL, acl(ace{aclUserObj, 6, 0}, ace{aclUser, 4, Ann.uid}, ace{aclGroupObj, 0, 0}, ace{aclGroup, 6, 5100}, ace{aclMask, 4, 0}, ace{aclOther, 0, 0}))
			p.mode("f", 0o640)
			p.As(Ann, func() { p.holds("f", "secret") })
			p.As(bob, func() {
				p.holds("f", "secret")
				p.is(unix.EACCES, unix.Access(p.at("f"), unix.W_OK), "write beyond the mask")
			})
			p.As(User{uid: 5003, gid: 5003}, func() { p.is(unix.EACCES, unix.Access(p.at("f"), unix.R_OK), "read by others") })
		}},
		{Name: "inherited access lists", do: func(p *Place) {
			p.mkdir("d")
			p.chmod("d", 0o777)
			p.setxattr("d", defaultACL, acl(ace{aclUserObj, 7, 0}, ace{aclUser, 6, Ann.uid}, ace{aclGroupObj, 5, 0}, ace{aclMask, 7, 0}, ace{aclOther, 1, 0}))
			u := bob
			u.umask = 0o077 // means nothing where there is a default list
			p.As(u, func() {
				p.close(p.open("d/f", unix.O_CREAT|unix.O_WRONLY, 0o664))
				p.OK(unix.Mkdir(p.at("d/e"), 0o777), "mkdir")
				p.OK(unix.Mkfifo(p.at("d/p"), 0o600), "mkfifo")
				p.OK(unix.Symlink("f", p.at("d/l")), "symlink")
				fd, err := unix.Open(p.at("d"), unix.O_TMPFILE|unix.O_WRONLY, 0o666)
				p.OK(err, "O_TMPFILE")
				defer unix.Close(fd)
				p.OK(unix.Linkat(unix.AT_FDCWD, fmt.Sprint("/proc/self/fd/", fd), unix.AT_FDCWD, p.at("d/t"), unix.AT_SYMLINK_FOLLOW), "link")
			})
			p.mkdir("plain")
			p.setxattr("plain", defaultACL, acl(ace{aclUserObj, 6, 0}, ace{aclGroupObj, 4, 0}, ace{aclOther, 0, 0}))
			p.close(p.open("plain/f", unix.O_CREAT|unix.O_WRONLY, 0o666))
			p.mkdir("none")
			p.setxattr("none", defaultACL, acl(ace{aclUserObj, 6, 0}, ace{aclGroupObj, 4, 0}, ace{aclOther, 0, 0}))
			p.OK(unix.Removexattr(p.at("none"), defaultACL), "remove")
			p.close(p.open("none/f", unix.O_CREAT|unix.O_WRONLY, 0o666))
		}, look: func(p *Place) {
			inherited := acl(ace{aclUserObj, 7, 0}, ace{aclUser, 6, Ann.uid}, ace{aclGroupObj, 5, 0}, ace{aclMask, 7, 0}, ace{aclOther, 1, 0})
			p.mode("d/f", 0o660)
			p.xattr("d/f", accessACL, acl(ace{aclUserObj, 6, 0}, ace{aclUser, 6, Ann.uid}, ace{aclGroupObj, 5, 0}, ace{aclMask, 6, 0}, ace{aclOther, 0, 0}))
			p.xattr("d/f", defaultACL, nil)
			p.mode("d/t", 0o660)
			p.xattr("d/t", accessACL, acl(ace{aclUserObj, 6, 0}, ace{aclUser, 6, Ann.uid}, ace{aclGroupObj, 5, 0}, ace{aclMask, 6, 0}, ace{aclOther, 0, 0}))
			p.mode("d/e", 0o771)
			p.xattr("d/e", defaultACL, inherited)
			p.xattr("d/e", accessACL, inherited)
			p.mode("d/p", 0o600)
			p.xattr("d/p", accessACL, acl(ace{aclUserObj, 6, 0}, ace{aclUser, 6, Ann.uid}, ace{aclGroupObj, 5, 0}, ace{aclMask, 0, 0}, ace{aclOther, 0, 0}))
			p.As(Ann, func() { p.OK(unix.Access(p.at("d/f"), unix.R_OK|unix.W_OK), "ann's access") })
			p.mode("plain/f", 0o640)
			p.xattr("plain/f", accessACL, nil)
			p.mode("none/f", 0o644)
		}},
		{Name: "access lists and set-group-id", do: func(p *Place) {
			p.put("f", "")
			p.put("g", "")
			for _, n := range []string{"f", "g"} {
				p.OK(unix.Chown(p.at(n), int(bob.uid), 5001), "chown")
				p.chmod(n, 0o2755)
			}
			list := acl(ace{aclUserObj, 7, 0}, ace{aclUser, 4, 7}, ace{aclGroupObj, 5, 0}, ace{aclMask, 5, 0}, ace{aclOther, 5, 0})
			p.As(bob, func() { p.setxattr("f", accessACL, list) }) // not in the group
			p.setxattr("g", accessACL, list)                       // root may
		}, look: func(p *Place) {
			p.mode("f", 0o755)
			p.mode("g", 0o2755)
		}},
		{Name: "setfacl and getfacl", do: func(p *Place) {
			p.run("mkdir d && setfacl -m u:5001:rwx,g:5100:r-x -d -m u:5001:r-- d && echo x > d/f && setfacl -b -k d")
		}, look: func(p *Place) {
			out := p.run("getfacl -cn d/f d")
			p.yes(strings.Contains(out, "user:5001:r--") && strings.Count(out, "user:5001") == 1, "getfacl: %s", out)
		}},
		{Name: "no access list is removed", do: func(p *Place) {
			p.put("f", "")
			p.mkdir("d")
			for _, n := range []string{"f", "d"} {
				before := p.stat(n)
				p.OK(unix.Removexattr(p.at(n), defaultACL), "default list of "+n)
				p.OK(unix.Removexattr(p.at(n), accessACL), "access list of "+n)
				same(p, p.stat(n).Mode, before.Mode, "mode")
			}
			p.As(bob, func() {
				p.is(unix.EPERM, unix.Removexattr(p.at("d"), defaultACL), "of another's directory")
			})
		}},
	}...)
}
