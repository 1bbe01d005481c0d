package nfs

import (
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/nfs/xdr"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// The values of data_content4.
const (
	contentData = iota
	contentHole
)

// decodeSeek answers NFS4ERR_NXIO if only a hole follows, as Linux's server does. RFC 7862 has sr_eof for that,
// but older Linux clients ignore it.
func decodeSeek(r *xdr.Reader, _ uint32) action {
	id, offset, what := readStateID(r), int64(min(r.Uint64(), meta.MaxFile)), r.Uint32()
	if what > contentHole {
		return fail(errUnionNotSupp)
	}
	whence := [...]uint32{contentData: unix.SEEK_DATA, contentHole: unix.SEEK_HOLE}[what]
	return func(c *compound) status {
		return c.withFile(id, accessRead, func(f *sharefs.OpenFile) error {
			at, err := f.Find(c.ctx, offset, whence)
			if err != nil {
				return err
			}
			attr, err := f.Stat(c.ctx)
			c.w.Bool(uint64(at) >= attr.Size)
			c.w.Uint64(uint64(at))
			return err
		})
	}
}

func decodeAllocate(r *xdr.Reader, _ uint32) action { return decodeFallocate(r, 0) }

func decodeDeallocate(r *xdr.Reader, _ uint32) action {
	return decodeFallocate(r, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE)
}

// decodeFallocate decodes an operation that no COMMIT follows, and which must therefore sync.
func decodeFallocate(r *xdr.Reader, mode uint32) action {
	id, offset, length := readStateID(r), r.Uint64(), r.Uint64()
	if end := offset + length; end <= offset {
		return fail(errInval)
	} else if end > meta.MaxFile {
		return fail(errFBig)
	}
	return func(c *compound) status {
		verifier := c.ep.Files.Verifier()
		st := c.withFile(id, accessWrite, func(f *sharefs.OpenFile) error {
			return f.Fallocate(c.ctx, mode, int64(offset), int64(length))
		})
		if st != ok {
			return st
		}
		return c.sync(verifier, c.current)
	}
}
