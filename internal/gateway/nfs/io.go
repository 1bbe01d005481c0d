package nfs

import (
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/nfs/oncrpc"
	"github.com/unum-os/unum/internal/gateway/nfs/xdr"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// The values of stable_how4.
const (
	unstable = iota
	dataSync
	fileSync
)

// regular returns ok if the current object is a regular file.
func (c *compound) regular() status {
	f, st := c.stat(c.current)
	if st != ok {
		return st
	}
	return c.needRegular(f, errInval)
}

// needRegular returns ok for a regular file. other is the operation's error in version 4.0 for a file that
// is not a directory either.
func (c *compound) needRegular(f sharefs.File, other status) status {
	switch {
	case f.IsRegular():
		return ok
	case f.IsDir():
		return errIsDir
	case f.IsSymlink():
		return c.byVersion(other, errSymlink)
	}
	return c.byVersion(other, errWrongType)
}

// withFile calls use with the current file, opened for an access that a stateid permits.
func (c *compound) withFile(id stateID, want access, use func(*sharefs.OpenFile) error) status {
	if st := c.current.inShare(errIsDir); st != ok {
		return st
	}
	if id = c.resolve(id); id == anonymousState || id == bypassState {
		return c.withoutState(want, use)
	}
	c.mu.Lock()
	s, st := c.currentState(id)
	var f *sharefs.OpenFile
	if st == ok && want == accessWrite && c.current.export.ReadOnly { // the file was opened before that
		st = errROFS
	}
	squashedSince := st == ok && s.open.access&want != 0 && s.open.unsquashed && !c.current.export.NoRootSquash
	if st == ok && !squashedSince {
		f = s.open.borrow(want)
	}
	c.mu.Unlock()
	switch {
	case st != ok:
		return st
	case squashedSince:
		return c.withTemporary(want, true, use)
	case f != nil:
		start := c.w.Len()
		err := use(f)
		s.open.users.Done()
		if errs.Has(err, errs.IO) && c.ep.Files.Verifier() != s.open.verifier {
			// The file broke when the node lost a session. The new verifier makes the client repeat its writes.
			c.w.Truncate(start)
			return c.withTemporary(want, true, use)
		}
		return c.status(err)
	case want == accessRead:
		// A client that writes part of a page reads the rest, even if the file is open only for writing.
		return c.withoutState(want, use)
	}
	return errOpenMode
}

// withoutState performs I/O that no open covers.
func (c *compound) withoutState(want access, use func(*sharefs.OpenFile) error) status {
	if st := c.regular(); st != ok {
		return st
	} else if !c.mayShare(c.current.id, nil, want, 0) {
		return errLocked
	}
	return c.withTemporary(want, false, use)
}

// withTemporary opens the current file for one operation.
func (c *compound) withTemporary(want access, asOwner bool, use func(*sharefs.OpenFile) error) status {
	f, st := c.openFile(c.current, want, asOwner)
	if st != ok {
		return st
	}
	defer f.CloseTransient()
	return c.status(use(f))
}

func decodeRead(r *xdr.Reader, _ uint32) action {
	id, offset, count := readStateID(r), int64(min(r.Uint64(), meta.MaxFile)), r.Uint32()
	return func(c *compound) status {
		room := c.room(count)
		if room == 0 && count > 0 {
			return c.tooBig
		}
		return c.withFile(id, accessRead, func(f *sharefs.OpenFile) (err error) {
			eof, n := c.w.Reserve(), 0
			c.w.Fill(room, func(p []byte) int {
				n, err = f.ReadAt(c.ctx, p, offset)
				return n
			})
			atEnd := n < room
			if err == nil && !atEnd {
				var attr sharefs.File
				attr, err = f.Stat(c.ctx)
				atEnd = uint64(offset)+uint64(n) >= attr.Size
			}
			if atEnd {
				c.w.Set(eof, 1)
			}
			return err
		})
	}
}

func decodeWrite(r *xdr.Reader, _ uint32) action {
	id, offset, stable, data := readStateID(r), r.Uint64(), r.Limited(fileSync), r.Opaque(oncrpc.MaxRecord)
	return func(c *compound) status {
		if offset > meta.MaxFile-uint64(len(data)) {
			return errFBig
		}
		// The verifier is read first: if it changes during the write, COMMIT makes the client write again.
		verifier := c.ep.Files.Verifier()
		st := c.withFile(id, accessWrite, func(f *sharefs.OpenFile) error { return f.WriteAt(c.ctx, data, int64(offset)) })
		if st == ok && stable != unstable {
			st, stable = c.sync(verifier, c.current), fileSync
		}
		c.w.Uint32(uint32(len(data)), uint32(stable))
		c.w.Uint64(verifier)
		return st
	}
}

func decodeCommit(r *xdr.Reader, _ uint32) action {
	offset, count := r.Uint64(), uint64(r.Uint32())
	return func(c *compound) status {
		if st := c.regular(); st != ok {
			return st
		} else if offset+count < offset {
			return errInval
		}
		verifier := c.ep.Files.Verifier()
		c.w.Uint64(verifier)
		return c.sync(verifier, c.current)
	}
}
