package linear

import (
	"context"
	endian "encoding/binary"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	fusefs "github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/test/harness"
)

const (
	// linClients do operations in each mount, one at a time each. Twelve in
	// three mounts keep a key contended and porcupine's search narrow. recRecorder
	// tells workers apart by their clients: as many as of the record.
	linClients = recClients
	// linRegisters and linLocks are few, so that operations meet.
	linRegisters, linLocks = 2, 2
	// linCells registers share one page of a file. A page that the kernel writes back late undoes
	// the changes that other nodes have made to its other cells.
	linCells = 4
	// linDirs directories have linNames names each. A rename joins two names, so
	// both are one history.
	linDirs, linNames = 2, 3
	linEntries        = linDirs * linNames
	// linEpoch is how long a set of files and directories is used: an operation
	// whose outcome is unknown stays possible to the end of its history, which is
	// why histories must have an end. But a node that lost its session is to come
	// back to what it had in its caches.
	linEpoch = 10 * time.Second
	// linTick: all clients begin at multiples of it, together in all mounts.
	linTick = 10 * time.Millisecond
	// linHold is the longest that a lock is held.
	linHold = 5 * time.Millisecond
	// linLog is the longest log that is read.
	linLog = 1 << 20
)

// Kinds of operations. On registers r*: write and read, store and load through a
// shared mapping. On the directory entries of d: create, unlink, stat, rename, link,
// list; member is one name of a list, as the checker takes it. On the log a: append
// and tail, which reads all of it. On l*: lock and unlock.
const (
	linWrite  = "write"
	linRead   = "read"
	linStore  = "store"
	linLoad   = "load"
	linCreate = "create"
	linUnlink = "unlink"
	linStat   = "stat"
	linRename = "rename"
	linLink   = "link"
	linList   = "list"
	linMember = "member"
	linAppend = "append"
	linTail   = "tail"
	linLock   = "lock"
	linUnlock = "unlock"
)

// How a store starts the kernel's write-back of its page, unless msync has done so. By default it unmaps the page
// and then closes the file, which waits for the write-back. With these two, the file is closed before the store, and
// nothing waits: before Linux 6.16, a copy of the page may still be queued when the operation returns.
const (
	linByMunmap = "munmap"
	linBySyncfs = "syncfs"
)

// linCell is the key of a register that shares its page. Each is a history of its own.
func linCell(i int) string { return fmt.Sprintf("rp@%d", 8*i) }

// linRegister is where a register's 8 bytes are.
type linRegister struct {
	path   string
	offset int64
	size   int64 // of the file, once all of its registers are written
}

func linRegisterAt(path string) linRegister {
	dir, name := filepath.Split(path)
	name, at, shared := strings.Cut(name, "@")
	if !shared {
		return linRegister{path, 0, 8}
	}
	offset, _ := strconv.ParseInt(at, 10, 64) // from linCell or linWide
	return linRegister{dir + name, offset, 8 * linCells}
}

// linOp is one operation as its client saw it. It is printed twice: before it
// begins, without Return, and after it has ended.
type linOp struct {
	Client int              `json:"c"` // unique in a run
	N      int              `json:"n"` // counts the client's operations
	Key    string           `json:"k"` // file, or d, below the root
	Kind   string           `json:"o"`
	Name   int              `json:"a,omitempty"` // the entry; of list, the directory
	To     int              `json:"b,omitempty"` // the entry that a rename makes
	Value  uint64           `json:"v,omitempty"` // written or read, or the inode made, found or linked
	Sync   bool             `json:"f,omitempty"` // what is written is synced too
	By     string           `json:"w,omitempty"` // how a store starts the write-back
	Kept   bool             `json:"h,omitempty"` // read through a descriptor that was open before
	Listed [linNames]uint64 `json:"l,omitzero"`  // the inodes that a list found, 0: no such name
	Log    []uint64         `json:"g,omitempty"` // as it was read
	Errno  syscall.Errno    `json:"e,omitempty"`
	At     string           `json:"s,omitempty"` // the system call that failed
	Call   int64            `json:"t"`           // harness.MonotonicNow
	Return int64            `json:"u,omitempty"`
}

func init() {
	harness.Workers["linear"] = linWorker
	harness.Workers["linear-read"] = linReadWorker
	harness.Workers["linear-mount"] = linMountWorker
}

// linMountWorker mounts the directory args[0] at args[1], with caches that nobody
// empties, says so, and serves it until its standard input ends. It is a process of
// its own: one that touches a mapping of a file that it serves itself may wait for
// ever.
func linMountWorker(args []string) int {
	srv, err := linMount(args[0], args[1])
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	fmt.Println("mounted")
	io.Copy(io.Discard, os.Stdin)
	if err := srv.Unmount(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

// linMountApart has another process mount dir at root, in this one's namespace, and
// returns what ends it.
func linMountApart(dir, root string) (end func() error, err error) {
	cmd := exec.Command("/proc/self/exe", dir, root)
	cmd.Env = append(os.Environ(), "UNUM_TEST_WORKER=linear-mount")
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	end = func() error { return errors.Join(in.Close(), cmd.Wait()) }
	if _, err := io.ReadFull(out, make([]byte, len("mounted"))); err != nil {
		return nil, errors.Join(err, end())
	}
	return end, nil
}

// linWork is what one worker does.
type linWork struct {
	root  string // directory; below at, if that is set
	at    string // where the tree is mounted
	first int    // number of its first client
	from  int64
	cells bool // all operations are on the registers that share a page
	wide  bool // some are on the wide registers
	stop  chan struct{}

	mu    sync.Mutex
	top   string // at, by a descriptor: it leads to one mount only
	epoch int64  // whose directories are made
	kept  map[string]int
	posix [linLocks]sync.Mutex // the locks of fcntl belong to the process
}

func (w *linWork) flags(name string) *flag.FlagSet {
	f := flag.NewFlagSet(name, flag.ExitOnError)
	f.StringVar(&w.root, "root", "", "directory")
	f.StringVar(&w.at, "at", "", "where a tree is mounted in which that is")
	f.IntVar(&w.first, "first", 0, "number of the first client")
	f.Int64Var(&w.from, "from", 0, "when epochs are counted from")
	f.String("mark", "", "by which the process is found")
	return f
}

// linWorker does operations below -root until its standard input ends, and prints
// each, and what the daemon says of the volume's leader. With -cached it first
// mounts that directory at the root, with caches that nobody empties.
func linWorker(args []string) int {
	w := &linWork{epoch: -1, stop: make(chan struct{}), kept: map[string]int{}}
	unix.Umask(0) // root on a client is an ordinary user
	f := w.flags("linear")
	cached := f.String("cached", "", "directory to mount")
	volume := f.Uint("volume", 0, "the volume of that directory")
	f.BoolVar(&w.cells, "cells", false, "use only the registers that share a page")
	f.BoolVar(&w.wide, "wide", false, "use the wide registers too")
	if err := f.Parse(args); err != nil {
		return 2
	}
	if *cached != "" {
		end, err := linMountApart(*cached, w.root)
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		defer func() {
			if err := end(); err != nil {
				fmt.Fprintln(os.Stderr, err)
			}
		}()
	}
	go func() {
		io.Copy(io.Discard, os.Stdin)
		close(w.stop)
	}()
	var wg sync.WaitGroup
	for i := range linClients {
		wg.Go(func() {
			debug.SetPanicOnFault(true) // a mapping may lose its file
			linWorkload{from: w.from, tick: linTick, epoch: linEpoch, cells: w.cells, wide: w.wide, stop: w.stop}.client(w, w.first+i)
		})
	}
	wg.Go(func() { recLook(w.stop, ids.Volume(*volume).Group()) })
	wg.Wait()
	for _, fd := range w.kept {
		unix.Close(fd)
	}
	return 0
}

// linReadWorker reads, once, what all epochs have left.
func linReadWorker(args []string) int {
	w := &linWork{}
	f := w.flags("linear-read")
	epochs := f.Int("epochs", 0, "how many there were")
	if err := f.Parse(args); err != nil {
		return 2
	}
	n := 0
	for e := range *epochs {
		// No operation has begun in an epoch that a paused machine has skipped, or that began after the load had ended.
		if err := w.prepare(int64(e)); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		for _, op := range linFinalReads(e) {
			n++
			op.Client, op.N = w.first, n
			w.do(&op)
		}
	}
	return 0
}

func (w *linWork) now() int64 { return harness.MonotonicNow() }

func (w *linWork) perform(op *linOp, epoch int64) {
	if w.begin(op, epoch) {
		w.do(op)
	}
}

// begin says that an operation begins, and makes its epoch's directories if this
// mount has not yet. It reports whether that could be done.
func (w *linWork) begin(op *linOp, epoch int64) bool {
	op.Call = harness.MonotonicNow()
	recLine{Lin: op}.print()
	err := w.prepare(epoch)
	if err != nil {
		w.end(op, err)
	}
	return err == nil
}

// dir returns the directory. While a daemon starts there is none: what the mount
// will cover is not the tree.
func (w *linWork) dir() (string, error) {
	if w.at == "" {
		return w.root, nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.top == "" {
		fd, err := unix.Open(w.at, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		if err != nil {
			return "", os.NewSyscallError("mkdir", err)
		}
		var here, below unix.Statx_t
		err = errors.Join(unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &here),
			unix.Statx(unix.AT_FDCWD, "/", unix.AT_STATX_DONT_SYNC, 0, &below))
		if err != nil || here.Dev_major == below.Dev_major && here.Dev_minor == below.Dev_minor {
			unix.Close(fd)
			return "", os.NewSyscallError("mkdir", unix.ENOTCONN)
		}
		w.top = fmt.Sprintf("/proc/self/fd/%d", fd)
	}
	return filepath.Join(w.top, w.root), nil
}

// end says how an operation ended. If its daemon is gone, of which MkdirAll says that
// a file exists, another mount is looked for; the descriptor stays open, for others
// may be using it.
func (w *linWork) end(op *linOp, err error) {
	if op.end(err); op.Errno == unix.ENOTCONN || op.At == "mkdir" {
		w.mu.Lock()
		w.top, w.epoch = "", -1
		w.mu.Unlock()
	}
}

func (w *linWork) prepare(epoch int64) error {
	dir, err := w.dir()
	if err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if epoch <= w.epoch {
		return nil
	}
	for i := range linDirs {
		if err := os.MkdirAll(filepath.Join(dir, fmt.Sprintf("e%d/d/%d", epoch, i)), 0o777); err != nil {
			return os.NewSyscallError("mkdir", err.(*fs.PathError).Err)
		}
	}
	w.epoch = epoch
	for _, fd := range w.kept {
		unix.Close(fd) // of an epoch that is over; nothing was written through it
	}
	clear(w.kept)
	return nil
}

// do does one operation that was said to begin, and says how it ended: a killed
// node's last one is known to have begun.
func (w *linWork) do(op *linOp) {
	dir, err := w.dir()
	if err != nil {
		w.end(op, err)
		return
	}
	path := filepath.Join(dir, op.Key)
	entry := func(i int) string { return linEntry(path, i) }
	register := linRegisterAt(path)
	op.Call = harness.MonotonicNow()
	switch op.Kind {
	case linWrite:
		if register.offset >= linWideReach {
			err = linPutWide(register, op.Value, op.Sync)
		} else {
			err = linPut(register, op.Value, op.Sync)
		}
	case linRead:
		if op.Kept {
			op.Value, err = w.getKept(register)
		} else {
			op.Value, err = linGet(register)
		}
	case linStore:
		_, err = linMapped(register, op)
	case linLoad:
		op.Value, err = linMapped(register, op)
	case linCreate:
		op.Value, err = linMake(entry(op.Name))
	case linUnlink:
		err = os.NewSyscallError("unlink", unix.Unlink(entry(op.Name)))
	case linStat:
		var st unix.Stat_t
		err = os.NewSyscallError("stat", unix.Stat(entry(op.Name), &st))
		op.Value = st.Ino
	case linRename:
		err = os.NewSyscallError("rename", unix.Rename(entry(op.Name), entry(op.To)))
	case linList:
		op.Listed, err = linListing(filepath.Join(path, strconv.Itoa(op.Name)))
	case linAppend:
		err = linAdd(path, op.Value, op.Sync)
	case linTail:
		op.Log, err = linWhole(path)
	}
	w.end(op, err)
}

// linEntry is the path of an entry of the directories at path.
func linEntry(path string, i int) string {
	return filepath.Join(path, strconv.Itoa(i/linNames), string(rune('a'+i%linNames)))
}

// link looks at a name, and gives the file that it finds another: two operations.
func (w *linWork) link(op *linOp, epoch int64, to int) {
	op.Kind = linStat
	if !w.begin(op, epoch) {
		return
	}
	dir, err := w.dir()
	if err != nil {
		w.end(op, err)
		return
	}
	path := filepath.Join(dir, op.Key)
	var st unix.Stat_t
	op.Call = harness.MonotonicNow()
	fd, err := unix.Open(linEntry(path, op.Name), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err == nil {
		defer unix.Close(fd)
		err = unix.Fstat(fd, &st)
	}
	op.Value = st.Ino
	w.end(op, os.NewSyscallError("stat", err))
	if err != nil {
		return
	}
	link := linOp{Client: op.Client, N: op.N + 1, Key: op.Key, Kind: linLink, Name: to, Value: op.Value, Call: harness.MonotonicNow()}
	recLine{Lin: &link}.print()
	w.end(&link, os.NewSyscallError("link", unix.Linkat(fd, "", unix.AT_FDCWD, linEntry(path, to), unix.AT_EMPTY_PATH)))
}

func (op *linOp) end(err error) {
	op.Return = harness.MonotonicNow()
	if err != nil {
		e := err.(*os.SyscallError)
		op.At, op.Errno = e.Syscall, e.Err.(syscall.Errno)
	}
	recLine{Lin: op}.print()
}

// hold takes the lock of a file, by flock or fcntl, holds it for a moment, and lets
// it go: two operations.
func (w *linWork) hold(op *linOp, epoch int64, which int, rng *rand.Rand) {
	op.Kind = linLock
	if !w.begin(op, epoch) {
		return
	}
	byFcntl := which == 1
	if byFcntl {
		w.posix[which].Lock()
		defer w.posix[which].Unlock()
	}
	set := func(fd int, typ int16, wait bool) error {
		if byFcntl {
			cmd := unix.F_SETLK
			if wait {
				cmd = unix.F_SETLKW
			}
			return os.NewSyscallError("fcntl", unix.FcntlFlock(uintptr(fd), cmd, &unix.Flock_t{Type: typ}))
		}
		how := map[int16]int{unix.F_WRLCK: unix.LOCK_EX, unix.F_UNLCK: unix.LOCK_UN}[typ]
		if !wait {
			how |= unix.LOCK_NB
		}
		return os.NewSyscallError("flock", unix.Flock(fd, how))
	}
	dir, err := w.dir()
	if err != nil {
		w.end(op, err)
		return
	}
	op.Call = harness.MonotonicNow()
	fd, err := unix.Open(filepath.Join(dir, op.Key), unix.O_CREAT|unix.O_RDWR|unix.O_CLOEXEC, 0o666)
	if err != nil {
		w.end(op, os.NewSyscallError("open", err))
		return
	}
	defer unix.Close(fd)
	err = set(fd, unix.F_WRLCK, rng.IntN(2) == 0)
	w.end(op, err)
	if err != nil {
		return
	}
	time.Sleep(time.Duration(rng.Int64N(int64(linHold))))
	un := linOp{Client: op.Client, N: op.N + 1, Key: op.Key, Kind: linUnlock}
	un.Call = harness.MonotonicNow()
	recLine{Lin: &un}.print()
	w.end(&un, set(fd, unix.F_UNLCK, true))
}

// linOpen opens path, has f use it, and closes it. The first error counts.
func linOpen(path string, flags int, f func(fd int) error) error {
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0o666)
	if err != nil {
		return os.NewSyscallError("open", err)
	}
	err = f(fd)
	if e := unix.Close(fd); err == nil {
		err = os.NewSyscallError("close", e)
	}
	return err
}

// linWriteAll writes 8 bytes, which are written as one.
func linWriteAll(fd int, v uint64, sync bool) error {
	n, err := unix.Write(fd, endian.LittleEndian.AppendUint64(nil, v))
	if err == nil && n != 8 {
		err = unix.EMSGSIZE
	}
	if err == nil && sync {
		return os.NewSyscallError("fsync", unix.Fsync(fd))
	}
	return os.NewSyscallError("write", err)
}

// linPut writes a register through a write-only handle, which bypasses the kernel's page cache.
func linPut(r linRegister, v uint64, sync bool) error {
	return linOpen(r.path, unix.O_CREAT|unix.O_WRONLY, func(fd int) error {
		if _, err := unix.Seek(fd, r.offset, io.SeekStart); err != nil {
			return os.NewSyscallError("lseek", err)
		}
		return linWriteAll(fd, v, sync)
	})
}

func linAdd(path string, v uint64, sync bool) error {
	return linOpen(path, unix.O_CREAT|unix.O_WRONLY|unix.O_APPEND, func(fd int) error { return linWriteAll(fd, v, sync) })
}

// linAbsent reports whether an error says that there is no such file yet.
func linAbsent(err error) bool {
	return errors.Is(err, unix.ENOENT) && err.(*os.SyscallError).Syscall == "open"
}

// linGet reads a register. One that was never written is 0: there is no file, or
// a shorter one.
func linGet(r linRegister) (v uint64, err error) {
	err = linOpen(r.path, unix.O_RDONLY, func(fd int) error { v, err = linReadAt(fd, r.offset); return err })
	if linAbsent(err) {
		err = nil
	}
	return v, err
}

func linReadAt(fd int, offset int64) (uint64, error) {
	var b [8]byte
	n, err := unix.Pread(fd, b[:], offset)
	if err == nil && n != 0 && n != len(b) {
		err = unix.EMSGSIZE
	}
	return endian.LittleEndian.Uint64(b[:]), os.NewSyscallError("pread", err)
}

// getKept reads a register through a descriptor that is kept for that.
func (w *linWork) getKept(r linRegister) (uint64, error) {
	path := r.path
	w.mu.Lock()
	fd, ok := w.kept[path]
	w.mu.Unlock()
	if !ok {
		var err error
		if fd, err = unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0); err != nil {
			if err == unix.ENOENT {
				return 0, nil
			}
			return 0, os.NewSyscallError("open", err)
		}
	}
	v, err := linReadAt(fd, r.offset)
	w.mu.Lock()
	defer w.mu.Unlock()
	if now, kept := w.kept[path]; !ok && !kept && err == nil {
		w.kept[path] = fd
	} else if !ok {
		unix.Close(fd)
	} else if err != nil && kept && now == fd { // its daemon is gone
		delete(w.kept, path) // another client may be using it: left open
	}
	return v, err
}

// linMapped does a load or a store through a shared mapping.
func linMapped(r linRegister, op *linOp) (got uint64, err error) {
	store := op.Kind == linStore
	flags, prot := unix.O_RDONLY, unix.PROT_READ
	if store {
		flags, prot = unix.O_CREAT|unix.O_RDWR, unix.PROT_READ|unix.PROT_WRITE
	}
	var page []byte
	access := func() (err error) {
		defer func() {
			if e := unix.Munmap(page); err == nil {
				err = os.NewSyscallError("munmap", e)
			}
		}()
		defer func() {
			if f := recover(); f != nil { // SIGBUS
				err = os.NewSyscallError("fault", unix.EIO)
			}
		}()
		at := (*uint64)(unsafe.Pointer(&page[r.offset]))
		if !store {
			got = atomic.LoadUint64(at)
			return nil
		}
		atomic.StoreUint64(at, op.Value)
		if op.By == linBySyncfs {
			err = linOpen(filepath.Dir(r.path), unix.O_RDONLY, func(fd int) error { return unix.Syncfs(fd) })
			if err != nil { // under this name, because a failed open would mean that nothing was stored
				var errno syscall.Errno
				errors.As(err, &errno)
				return os.NewSyscallError("syncfs", errno)
			}
		}
		if op.Sync {
			return os.NewSyscallError("msync", unix.Msync(page, unix.MS_SYNC))
		}
		return nil
	}
	err = linOpen(r.path, flags, func(fd int) (err error) {
		var st unix.Stat_t
		if err := unix.Fstat(fd, &st); err != nil {
			return os.NewSyscallError("fstat", err)
		}
		if st.Size <= r.offset {
			if !store {
				return nil
			}
			if err := unix.Ftruncate(fd, r.size); err != nil { // no write makes the file longer than this
				return os.NewSyscallError("ftruncate", err)
			}
		}
		if page, err = unix.Mmap(fd, 0, int(r.size), prot, unix.MAP_SHARED); err != nil {
			return os.NewSyscallError("mmap", err)
		}
		if op.By == "" {
			return access()
		}
		return nil
	})
	switch {
	case op.By != "" && err == nil:
		err = access()
	case op.By != "" && page != nil:
		unix.Munmap(page) // the close has failed
	case !store && linAbsent(err):
		err = nil
	}
	return got, err
}

// linWhole reads a log of 8 bytes a record.
func linWhole(path string) (log []uint64, err error) {
	err = linOpen(path, unix.O_RDONLY, func(fd int) error {
		b := make([]byte, linLog)
		n, err := unix.Pread(fd, b, 0)
		if err == nil && (n%8 != 0 || n == len(b)) {
			err = unix.EMSGSIZE
		}
		for ; err == nil && len(log) < n/8; b = b[8:] {
			log = append(log, endian.LittleEndian.Uint64(b))
		}
		return os.NewSyscallError("pread", err)
	})
	if linAbsent(err) {
		err = nil
	}
	return log, err
}

// linMake makes a file that must not exist and returns its inode.
func linMake(path string) (ino uint64, err error) {
	err = linOpen(path, unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY, func(fd int) error {
		var st unix.Stat_t
		err := unix.Fstat(fd, &st)
		ino = st.Ino
		return os.NewSyscallError("fstat", err)
	})
	return ino, err
}

// linListing lists a directory.
func linListing(path string) (found [linNames]uint64, err error) {
	err = linOpen(path, unix.O_RDONLY|unix.O_DIRECTORY, func(fd int) error {
		for buf := make([]byte, 4096); ; {
			n, err := unix.Getdents(fd, buf)
			if err != nil || n == 0 {
				return os.NewSyscallError("getdents", err)
			}
			for b := buf[:n]; len(b) > 0; b = b[endian.LittleEndian.Uint16(b[16:]):] {
				// struct linux_dirent64: inode 8, offset 8, length 2, type 1, name
				if i := int(b[19]) - 'a'; b[20] == 0 && i >= 0 && i < linNames {
					found[i] = endian.LittleEndian.Uint64(b)
				}
			}
		}
	})
	return found, err
}

// linLoopback is a file system over a directory that has the kernel keep what it
// has seen.
type linLoopback struct{ fusefs.LoopbackNode }

// linLoopbackFile has the kernel read and write by requests, not past us.
type linLoopbackFile struct{ *fusefs.LoopbackFile }

func (linLoopbackFile) PassthroughFd() (int, bool) { return 0, false }

func (n *linLoopback) WrapChild(context.Context, fusefs.InodeEmbedder) fusefs.InodeEmbedder {
	return &linLoopback{fusefs.LoopbackNode{RootData: n.RootData}}
}

func (n *linLoopback) Open(ctx context.Context, flags uint32) (fusefs.FileHandle, uint32, syscall.Errno) {
	fh, _, errno := n.LoopbackNode.Open(ctx, flags)
	if errno != 0 {
		return nil, 0, errno
	}
	return linLoopbackFile{fh.(*fusefs.LoopbackFile)}, fuse.FOPEN_KEEP_CACHE, 0
}

func (n *linLoopback) Create(ctx context.Context, name string, flags, mode uint32, out *fuse.EntryOut) (*fusefs.Inode, fusefs.FileHandle, uint32, syscall.Errno) {
	in, fh, _, errno := n.LoopbackNode.Create(ctx, name, flags, mode, out)
	if errno != 0 {
		return nil, nil, 0, errno
	}
	return in, linLoopbackFile{fh.(*fusefs.LoopbackFile)}, fuse.FOPEN_KEEP_CACHE, 0
}

func linMount(dir, at string) (*fuse.Server, error) {
	r := &fusefs.LoopbackRoot{Path: dir}
	root := &linLoopback{fusefs.LoopbackNode{RootData: r}}
	r.RootNode = root
	long := time.Minute
	srv, err := fusefs.Mount(at, root, &fusefs.Options{EntryTimeout: &long, AttrTimeout: &long, NegativeTimeout: &long,
		MountOptions: fuse.MountOptions{DirectMountStrict: true, ExplicitDataCacheControl: true, FsName: "cached", Name: "cached"}})
	if err != nil {
		return nil, &fs.PathError{Op: "mount", Path: at, Err: err}
	}
	return srv, nil
}
