package messages

import (
	"bytes"
	"context"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/messages/msglog"
)

const (
	// cacheBytes is how much of a log's end stays in memory for its readers, and how far other reads look ahead.
	cacheBytes = 256 << 10
	// reserve is how many bytes a batch leaves allocated after the end, if it can. A full quota allows
	// overwriting them, so readers can still join and acknowledge, which lets retention free space.
	reserve = 8 << 10
	// lockOwners marks the owners of orderers' locks.
	lockOwners = 0x6d7367 << 40
)

// asOrderer keeps an orderer's changes apart from those of the node's programs, in case they are refused after an outage.
var asOrderer = vfs.Request{InProcess: true, Pid: authors.OrdererThread}

// span is a part of a file.
type span struct {
	offset uint64
	bytes  []byte
}

func (s span) get(offset, n uint64) ([]byte, bool) {
	if offset < s.offset || offset-s.offset+n > uint64(len(s.bytes)) {
		return nil, false
	}
	return s.bytes[offset-s.offset:][:n], true
}

// logFile is an orderer's copy of a channel's file.
type logFile struct {
	ino    ids.Inode
	files  *inproc.Tree
	direct *inproc.Tree // for private attributes
	client *client.Tree

	attr   meta.Attr
	header msglog.Header // durable
	stale  bool          // state must be loaded again
	state  *msglog.State // ahead of header while a batch is decided
	tail   span          // ends where header does
	window span
	listed map[uint64]bool // the IDs in rightsName

	damage    error // of the last load, which is not repeated while the file stays the same
	damagedAt int64 // the file's modification time then
}

// unavailable converts an error of the file system, after which the client should try again.
func unavailable(err error) error {
	switch {
	case err == nil:
		return nil
	case errs.Has(err, errs.NotFound):
		return errRemoved
	}
	return errs.E(errs.Unavailable, "", "", "access the file: %s", errs.Line(err))
}

var errRemoved = errs.E(errs.Stale, "", "", "the file was removed or replaced")

func outOfSpace(err error) bool { return errs.Has(err, errs.Quota) || errs.Has(err, errs.NoSpace) }

// readHeader reads the file's attributes and header.
func (f *logFile) readHeader(ctx context.Context) (h msglog.Header, err error) {
	b := make([]byte, msglog.HeaderSize)
	n, err := f.files.ReadAt(ctx, f.ino, b, 0)
	if err == nil {
		f.attr, err = f.files.Stat(ctx, f.ino) // afterwards, because another orderer may append in between
	}
	switch {
	case err != nil:
		return h, unavailable(err)
	case f.attr.Nlink == 0:
		return h, errRemoved
	case f.attr.Mode&(syscall.S_ISUID|syscall.S_ISGID) != 0: // the daemon's writes would not clear the bits
		return h, errNotALog
	}
	return msglog.ParseHeader(b[:n], f.attr.Size)
}

// refresh loads the state again if somebody else has changed the header.
func (f *logFile) refresh(ctx context.Context) error {
	h, err := f.readHeader(ctx)
	if err == nil && h == f.header && !f.stale {
		return nil
	}
	if f.stale = true; err != nil {
		return err
	}
	if f.damage != nil && h == f.header && f.attr.Mtime == f.damagedAt {
		return f.damage
	}
	// The header may be pending, from a batch that failed or an earlier daemon.
	if err := f.files.Sync(ctx, f.ino); err != nil {
		return unavailable(err)
	}
	f.header, f.tail, f.window = h, span{offset: h.End.Offset}, span{}
	if f.state, err = msglog.Load(f.source(ctx), h); err == nil {
		err = f.loadRights(ctx)
	}
	if f.stale, f.damage = err != nil, nil; errs.Has(err, errs.Corrupt) {
		f.damage, f.damagedAt = err, f.attr.Mtime
	}
	return err
}

// source reads the durable part of the log.
func (f *logFile) source(ctx context.Context) msglog.Source {
	return func(offset, n uint64) ([]byte, error) {
		if b, ok := f.tail.get(offset, n); ok {
			return b, nil
		} else if b, ok := f.window.get(offset, n); ok {
			return b, nil
		}
		ahead, end := n, f.header.End.Offset
		if n > 4 { // a record, which the next ones follow; not a checksum or a probe
			ahead = max(n, cacheBytes)
		}
		b := make([]byte, min(ahead, end-min(offset, end)))
		got, err := f.files.ReadAt(ctx, f.ino, b, int64(offset))
		if err != nil {
			return nil, unavailable(err)
		}
		f.window = span{offset, b[:got]}
		return b[:min(uint64(got), n)], nil
	}
}

// change runs edit while the file is locked and has the header that this orderer knows, and makes the result durable.
// A node that works alone on a file keeps the lock in its cache, so all this costs one flush.
func (f *logFile) change(ctx context.Context, edit func(*inproc.File) error) error {
	file, err := f.files.Open(ctx, f.ino, true)
	if err != nil {
		return unavailable(err)
	}
	defer file.Close() // which releases the lock after an error
	setLock := func(on *inproc.File, kind uint32, start, end uint64) error {
		lock := meta.Lock{Kind: meta.LockPosix, Owner: lockOwners | on.Handle(), Start: start, End: end, Type: kind}
		return f.client.SetLock(ctx, asOrderer, on.Ino(), on.Handle(), lock, false)
	}
	err = setLock(file, syscall.F_WRLCK, 0, meta.LockEnd)
	if errs.Has(err, errs.LockHeld) && setLock(file, syscall.F_RDLCK, 0, meta.LockEnd) == nil {
		// A reader's lock must not stop the senders. Orderers that share it exclude each other with a lock on a
		// directory, which programs can lock only in their own kernel.
		var root *inproc.File
		if root, err = f.files.Open(ctx, f.ino.Volume().Root(), false); err == nil {
			defer root.Close()
			at := uint64(f.ino) & meta.LockEnd
			err = setLock(root, syscall.F_WRLCK, at, at)
		}
	}
	if errs.Has(err, errs.LockHeld) {
		return errs.E(errs.LockHeld, "", "", "another program has locked the file")
	} else if err != nil {
		return unavailable(err)
	}
	h, err := f.readHeader(ctx)
	if err == nil && h != f.header {
		err = errNotLeader
	}
	if err == nil {
		if err = edit(file); !outOfSpace(err) {
			err = unavailable(err)
		}
	}
	if unlock := setLock(file, syscall.F_UNLCK, 0, meta.LockEnd); err != nil {
		return err
	} else if unlock != nil {
		return unavailable(unlock)
	}
	return unavailable(file.Sync(ctx))
}

// commit appends the records that state has beyond header. Unless the error is class Unavailable, none of them counts.
func (f *logFile) commit(ctx context.Context, records []byte, pad bool) error {
	if len(records) == 0 && pad {
		return f.repairRights(ctx)
	} else if len(records) == 0 {
		return nil
	}
	h := f.state.Header()
	err := f.change(ctx, func(file *inproc.File) error {
		if err := f.listGranted(ctx); err != nil {
			return err
		}
		b := records
		if pad && f.state.NeedsReserve() && h.End.Offset+reserve > f.attr.Size {
			b = append(b, bytes.Repeat([]byte{0xff}, 2*reserve)...)
		}
		if err := file.WriteAt(ctx, b, int64(f.header.End.Offset)); err != nil {
			return err
		}
		if err := file.WriteAt(ctx, h.Bytes(), 0); err != nil {
			return err
		}
		return unavailable(f.unlistRevoked(ctx)) // the records count, whatever the cause
	})
	if err != nil {
		f.stale = true
		return err
	}
	f.header, f.tail.bytes = h, append(f.tail.bytes, records...)
	if extra := len(f.tail.bytes) - cacheBytes; extra > cacheBytes {
		f.tail = span{f.tail.offset + uint64(extra), bytes.Clone(f.tail.bytes[extra:])}
	}
	return nil
}

// trim frees the n oldest segments. It writes nothing, so it works on a full disk.
func (f *logFile) trim(ctx context.Context, n int) error {
	length := int64(f.state.Segments[n].Start.Offset - msglog.HeaderSize)
	err := f.change(ctx, func(file *inproc.File) error {
		return file.Fallocate(ctx, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, msglog.HeaderSize, length)
	})
	if err == nil {
		f.state.Segments = f.state.Segments[n:]
	}
	return err
}
