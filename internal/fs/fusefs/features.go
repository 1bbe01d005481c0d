package fusefs

import (
	"encoding/binary"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// Features says what the kernel's FUSE can do. Distributions backport features, so the kernel's INIT request decides,
// not its release number.
type Features struct {
	// ExpiresNames: the daemon can end the cache timeout of a name without detaching the mounts and working
	// directories below the name.
	ExpiresNames bool
	// MapsDirect: programs can create a shared mapping through a handle that bypasses the page cache.
	MapsDirect bool
	// Passthrough: the kernel can read a local file in place of asking the daemon.
	Passthrough bool
	// Resends: the kernel can deliver again the requests that a dead daemon had read.
	Resends bool
	// CopiesPages: the kernel writes back temporary copies of mapped pages, and an invalidation does not wait for them.
	CopiesPages bool
	// StalePages: the kernel may keep old pages in the cache after a write that bypasses them.
	StalePages bool
}

// Flags of INIT that go-fuse does not name.
const (
	initExpireOnly = 1 << 35 // FUSE_HAS_EXPIRE_ONLY
	initResend     = 1 << 39 // FUSE_HAS_RESEND
)

// Two changes in behaviour have no flag. The minor version of the protocol tells them, and errs on the safe side: a
// kernel that has a change under an older version is only treated with more care than it needs.
const (
	// writesPages is the first version whose kernels write back mapped pages themselves instead of copies (Linux 6.16).
	writesPages = 44
	// directEmpties is the first version whose kernels all invalidate the pages under a direct write after that write.
	// Version 45 (Linux 6.18) includes kernels that do so only before the write.
	directEmpties = 46
)

// featuresOf reads the kernel's INIT request.
func featuresOf(init []byte) Features {
	word := func(i int) uint64 {
		if at := inHeaderSize + 4*i; at+4 <= len(init) {
			return uint64(binary.NativeEndian.Uint32(init[at:]))
		}
		return 0
	}
	minor, flags := word(1), word(3)
	if flags&fuse.CAP_INIT_EXT != 0 {
		flags |= word(4) << 32
	}
	return Features{
		ExpiresNames: flags&initExpireOnly != 0,
		MapsDirect:   flags&fuse.CAP_DIRECT_IO_ALLOW_MMAP != 0,
		Passthrough:  flags&fuse.CAP_PASSTHROUGH != 0,
		Resends:      flags&initResend != 0,
		CopiesPages:  minor < writesPages,
		StalePages:   minor < directEmpties,
	}
}

// Probe asks the kernel for its features, through a connection that is never attached to a directory. It needs root.
func Probe() (Features, error) {
	m := New(Config{Dir: "a trial file system"})
	c, err := m.connect()
	if err != nil {
		return Features{}, err
	}
	defer c.close()
	m.fd = c.fuse
	if err := m.readInit(); err != nil {
		return Features{}, err
	}
	return m.features(), nil
}

// features returns the kernel's features, or those of the oldest kernel before INIT has arrived.
func (m *Mount) features() Features {
	if f := m.offered.Load(); f != nil {
		return *f
	}
	return featuresOf(nil)
}

// ExpiresNames reports whether ExpireName works. Otherwise a name stays cached until its timeout.
func (m *Mount) ExpiresNames() bool { return m.features().ExpiresNames }

// TimesOutNames reports whether the kernel is known to lack that.
func (m *Mount) TimesOutNames() bool { return m.offered.Load() != nil && !m.ExpiresNames() }

// MapsDirect reports whether a file that was opened Direct can be mapped.
func (m *Mount) MapsDirect() bool { return m.features().MapsDirect }

// StalePages reports whether the Tree must invalidate the pages under a write through a handle that was opened Direct.
func (m *Mount) StalePages() bool { return m.features().StalePages }

// CopiesPages reports whether a page that was written back may arrive after InvalidateInode has returned.
func (m *Mount) CopiesPages() bool { return m.features().CopiesPages }
