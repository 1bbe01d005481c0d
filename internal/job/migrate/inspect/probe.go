package inspect

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/fsuser"
	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/ptrace"
)

// Flags are the attributes of a process that only the process itself can read.
type Flags struct {
	MDWE       uint64 `cbor:"1,keyasint,omitempty"` // the argument of PR_SET_MDWE
	LockFuture uint64 `cbor:"2,keyasint,omitempty"` // the argument of mlockall
	Merge      bool   `cbor:"3,keyasint,omitempty"` // PR_SET_MEMORY_MERGE
	AMX        bool   `cbor:"4,keyasint,omitempty"` // it may use the tile registers
}

// These numbers exist only on amd64.
const (
	archPrctl       = 158    // SYS_ARCH_PRCTL
	archGetPermit   = 0x1022 // ARCH_GET_XCOMP_PERM
	archAskPermit   = 0x1023 // ARCH_REQ_XCOMP_PERM
	featureTileData = 18     // XFEATURE_XTILEDATA
)

// Probe completes the survey of a job that the CRIU with that PID has dumped and still holds. It makes
// system calls in each process to read its Flags, and refuses keys in process and thread keyrings.
func (s *Survey) Probe(criu int) error {
	return ptrace.Borrow(criu, func(proxy *ptrace.Proxy) error {
		for _, pid := range s.PIDs {
			if p := processOf(s.Here[pid]); !p.zombie() {
				if err := s.probe(proxy, p); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

func (s *Survey) probe(proxy *ptrace.Proxy, p *process) error {
	var flags Flags
	threads := []*process{p}
	if p.status.Number("Threads", 0) > 1 && p.userHasPrivateKeys() { // each thread adds to the freeze
		threads = p.threads()
	}
	for _, t := range threads {
		var keys bool
		err := proxy.Inject(t.pid, func(c *ptrace.Caller) (err error) {
			if keys, err = hasPrivateKeys(c); err == nil && t == p {
				err = flags.read(c)
			}
			return err
		})
		if err != nil && !errors.Is(err, ptrace.ErrForeign) {
			return errs.Wrap(err, "read the flags of", fmt.Sprint("pid ", t.inner))
		}
		if keys {
			return cannot("it has keys in a process or thread keyring (%v)", t)
		}
	}
	if flags == (Flags{}) {
		return nil
	}
	i := slices.IndexFunc(s.Settings, func(set Settings) bool { return set.TID == p.inner })
	if i < 0 {
		i, s.Settings = len(s.Settings), append(s.Settings, Settings{TID: p.inner})
	}
	s.Settings[i].Flags = flags
	return nil
}

// privateKeyring matches a process or thread keyring in /proc/keys that is not empty.
var privateKeyring = regexp.MustCompile(` keyring +_[pt]id: \d`)

// userHasPrivateKeys reports whether any process of the same user may have keys in such a keyring. Linux shows
// a keyring only to its owner, and does not say which process has it.
func (p *process) userHasPrivateKeys() bool {
	var keys []byte
	err := fsuser.As(idmap.IDs{UID: uint32(p.status.Number("Uid", 3)), GID: uint32(p.status.Number("Gid", 3))}, func() (err error) {
		keys, err = os.ReadFile("/proc/keys")
		return err
	})
	return privateKeyring.Match(keys) || err != nil && !errors.Is(err, os.ErrNotExist)
}

// optional makes a system call that the kernel may lack or refuse; the result is then 0.
func optional(c *ptrace.Caller, number uint64, args ...uint64) (uint64, error) {
	result, err := c.Call(number, args...)
	if _, refused := err.(unix.Errno); refused {
		return 0, nil
	}
	return result, err
}

func hasPrivateKeys(c *ptrace.Caller) (bool, error) {
	for _, keyring := range []int64{unix.KEY_SPEC_THREAD_KEYRING, unix.KEY_SPEC_PROCESS_KEYRING} {
		if size, err := optional(c, unix.SYS_KEYCTL, unix.KEYCTL_READ, uint64(keyring)); size > 0 || err != nil {
			return size > 0, err
		}
	}
	return false, nil
}

func (f *Flags) read(c *ptrace.Caller) (err error) {
	if f.MDWE, err = optional(c, unix.SYS_PRCTL, unix.PR_GET_MDWE); err != nil {
		return err
	}
	merge, err := optional(c, unix.SYS_PRCTL, unix.PR_GET_MEMORY_MERGE)
	if err != nil {
		return err
	}
	f.Merge = merge != 0
	page, err := c.Call(unix.SYS_MMAP, 0, 1, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS, ^uint64(0))
	if err != nil {
		return errs.Wrap(err, "mmap", "")
	}
	return errors.Join(f.readWith(c, page), call(c, "munmap", unix.SYS_MUNMAP, page, 1))
}

// readWith reads the flags that need a new page in the process.
func (f *Flags) readWith(c *ptrace.Caller, page uint64) error {
	var b [8]byte
	if _, err := c.Call(unix.SYS_MADVISE, page, 1, unix.MADV_DONTNEED); err == unix.EINVAL { // the page is locked
		if err := errors.Join(call(c, "mincore", unix.SYS_MINCORE, page, 1, page), c.Memory.Read(page, b[:])); err != nil {
			return err
		}
		if f.LockFuture = unix.MCL_FUTURE; b[0]&1 == 0 {
			f.LockFuture |= unix.MCL_ONFAULT
		}
	} else if err != nil {
		return errs.Wrap(err, "madvise", "")
	}
	if ptrace.ARM64 {
		return nil
	}
	_, err := optional(c, archPrctl, archGetPermit, page)
	err = errors.Join(err, c.Memory.Read(page, b[:]))
	f.AMX = binary.NativeEndian.Uint64(b[:])&(1<<featureTileData) != 0
	return err
}

// assume has a restored process set its flags.
func (f Flags) assume(c *ptrace.Caller) (err error) {
	if f.Merge { // a kernel without KSM only uses more memory
		_, err = optional(c, unix.SYS_PRCTL, unix.PR_SET_MEMORY_MERGE, 1)
	}
	if f.LockFuture != 0 && err == nil {
		err = call(c, "mlockall", unix.SYS_MLOCKALL, f.LockFuture)
	}
	if f.AMX && err == nil {
		err = call(c, "request the permission to use AMX", archPrctl, archAskPermit, featureTileData)
	}
	if f.MDWE != 0 && err == nil {
		err = call(c, "deny writable and executable memory (PR_SET_MDWE)", unix.SYS_PRCTL, unix.PR_SET_MDWE, f.MDWE)
	}
	return err
}
