package linear

import (
	"cmp"
	endian "encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/lab/memcluster"
)

// memHold is the longest that a lock is held in memory: long enough to span a fault.
const memHold = 20 * time.Second

// memRecorder collects the history of a cluster in memory.
type memRecorder struct {
	mu      sync.Mutex
	history linHistory
	last    int64
}

// stamp returns the time. Simulated time stands still while programs compute, so each stamp is made later than the last.
func (r *memRecorder) stamp() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last = max(r.last+1, time.Now().UnixNano())
	return r.last
}

// addClients returns the first of linClients new client numbers.
func (r *memRecorder) addClients(node ids.Node) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.history.nodes = append(r.history.nodes, node.String())
	return (len(r.history.nodes) - 1) * linClients
}

// record runs an operation, and reports whether it has succeeded.
func (r *memRecorder) record(op *linOp, run func() error) bool {
	op.Call = r.stamp()
	err := run()
	op.Return = r.stamp()
	if e, failed := errors.AsType[*os.SyscallError](err); failed {
		op.At, op.Errno = e.Syscall, e.Err.(syscall.Errno)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.history.ops = append(r.history.ops, *op)
	return err == nil
}

// memClient is the linTarget of one program on a machine in memory. There are no mappings, so its loads and stores are
// reads and writes through files that stay open for the epoch, as are half of its appends.
type memClient struct {
	*memRecorder
	mount *memcluster.Mount
	made  map[int64]bool // the epochs whose directories exist
	kept  map[memKept]*memcluster.File
}

type memKept struct {
	path  string
	flags uint32
}

func newMemClient(r *memRecorder, m *memcluster.Mount) *memClient {
	return &memClient{memRecorder: r, mount: m, made: map[int64]bool{}, kept: map[memKept]*memcluster.File{}}
}

func (c *memClient) now() int64 { return time.Now().UnixNano() }

func (c *memClient) closeKept() {
	for _, f := range c.kept {
		f.Close() // the checker finds what an error would report
	}
	clear(c.kept)
}

// inEpoch records an operation, before which it makes the epoch's directories.
func (c *memClient) inEpoch(op *linOp, epoch int64, run func() error) bool {
	if !c.made[epoch] {
		c.closeKept()
		for i := range linDirs {
			if err := c.mount.MkdirAll(fmt.Sprintf("e%d/d/%d", epoch, i)); err != nil {
				return c.record(op, func() error { return err })
			}
		}
		c.made[epoch] = true
	}
	ok := c.record(op, run)
	if op.Errno == syscall.EIO || op.Errno == syscall.ENOENT && op.At == "open" { // the directories may have been lost
		clear(c.made)
	}
	return ok
}

// use opens a file for f, or finds it open. A reader of a file that does not exist reads nothing.
func (c *memClient) use(name string, flags uint32, keep bool, f func(*memcluster.File) error) (err error) {
	key := memKept{name, flags}
	file := c.kept[key]
	if !keep || file == nil {
		if file, err = c.mount.Open(name, flags); err != nil {
			if flags == syscall.O_RDONLY && linAbsent(err) {
				return nil
			}
			return err
		}
	}
	if !keep {
		return cmp.Or(f(file), file.Close())
	}
	c.kept[key] = file
	return f(file)
}

func (c *memClient) perform(op *linOp, epoch int64) {
	switch op.Kind {
	case linStore:
		op.Kind, op.Kept, op.By = linWrite, true, ""
	case linLoad:
		op.Kind, op.Kept = linRead, true
	case linAppend:
		op.Kept = op.N%2 == 0
	}
	c.inEpoch(op, epoch, func() error { return c.do(op) })
}

func (c *memClient) do(op *linOp) (err error) {
	register := linRegisterAt(op.Key)
	switch op.Kind {
	case linWrite, linAppend:
		return c.write(op, register)
	case linRead:
		return c.use(register.path, syscall.O_RDONLY, op.Kept, func(f *memcluster.File) error {
			b, err := f.Pread(8, register.offset)
			op.Value = endian.LittleEndian.Uint64(append(b, make([]byte, 8)...))
			return err
		})
	case linTail:
		return c.use(op.Key, syscall.O_RDONLY, false, func(f *memcluster.File) error {
			b, err := f.Pread(linLog, 0)
			for word := range slices.Chunk(b, 8) {
				op.Log = append(op.Log, endian.LittleEndian.Uint64(word))
			}
			return err
		})
	case linCreate:
		return c.use(linEntry(op.Key, op.Name), syscall.O_CREAT|syscall.O_EXCL|syscall.O_WRONLY, false, func(f *memcluster.File) error {
			op.Value = uint64(f.Ino)
			return nil
		})
	case linUnlink:
		return c.mount.Unlink(linEntry(op.Key, op.Name))
	case linStat:
		a, err := c.mount.Stat(linEntry(op.Key, op.Name))
		op.Value = uint64(a.Ino)
		return err
	case linRename:
		return c.mount.Rename(linEntry(op.Key, op.Name), linEntry(op.Key, op.To))
	case linLink:
		return c.mount.Link(ids.Inode(op.Value), linEntry(op.Key, op.Name))
	case linList:
		entries, err := c.mount.ReadDir(path.Join(op.Key, fmt.Sprint(op.Name)))
		for _, e := range entries {
			op.Listed[e.Name[0]-'a'] = uint64(e.Ino)
		}
		return err
	}
	panic("unknown operation " + op.Kind)
}

func (c *memClient) write(op *linOp, r linRegister) error {
	flags, data, offset := uint32(syscall.O_CREAT|syscall.O_WRONLY), endian.LittleEndian.AppendUint64(nil, op.Value), r.offset
	switch {
	case op.Kind == linAppend:
		flags |= syscall.O_APPEND
	case r.offset >= linWideReach:
		data, offset = linWideWrite(r, op.Value)
	case op.Kept:
		flags = syscall.O_CREAT | syscall.O_RDWR
	}
	return c.use(r.path, flags, op.Kept, func(f *memcluster.File) error {
		for part := range slices.Chunk(data, ids.MaxBlock) {
			if err := f.Pwrite(part, offset); err != nil {
				return err
			}
			offset += int64(len(part))
		}
		if op.Sync {
			return f.Sync()
		}
		return nil
	})
}

func (c *memClient) link(op *linOp, epoch int64, to int) {
	op.Kind = linStat
	if c.inEpoch(op, epoch, func() error { return c.do(op) }) {
		c.perform(&linOp{Client: op.Client, N: op.N + 1, Key: op.Key, Kind: linLink, Name: to, Value: op.Value}, epoch)
	}
}

func (c *memClient) hold(op *linOp, epoch int64, which int, rng *rand.Rand) {
	op.Kind = linLock
	kind, length := []meta.LockKind{meta.LockFlock, meta.LockPosix}[which], linHold
	if rng.IntN(8) == 0 {
		length = memHold
	}
	wait := rng.IntN(8) == 0 // or all clients would soon wait for one
	var f *memcluster.File
	locked := c.inEpoch(op, epoch, func() (err error) {
		if f, err = c.mount.Open(op.Key, syscall.O_CREAT|syscall.O_RDWR); err != nil {
			return err
		}
		return f.Lock(kind, syscall.F_WRLCK, wait)
	})
	if locked {
		time.Sleep(time.Duration(rng.Int64N(int64(length))))
		c.record(&linOp{Client: op.Client, N: op.N + 1, Key: op.Key, Kind: linUnlock}, func() error { return f.Lock(kind, syscall.F_UNLCK, true) })
	}
	if f != nil {
		f.Close() // nothing was written
	}
}
