package s3

import (
	"context"
	"crypto/md5"
	"encoding/hex"
	"hash"
	"net/http"
	"strconv"
	"strings"
	"sync"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/httpfs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// draft is a file that is being written and has no name yet.
type draft struct {
	upload *sharefs.Upload
	size   uint64
	md5    hash.Hash // nil if the ETag does not depend on it
	summer summer
	acl    string // the canned ACL that it gets with its key, if any
}

func (b bucket) newDraft(ctx context.Context, dir sharefs.File, algorithm string, withheld uint32) (*draft, error) {
	upload, err := b.view.NewUpload(ctx, dir.ID, sharefs.FileMode&^withheld)
	if err != nil {
		return nil, err
	}
	return &draft{upload: upload, md5: md5.New(), summer: newSummer(algorithm)}, nil
}

// Write hashes p while the file system takes it: MD5 alone is about as slow as a write.
func (d *draft) Write(ctx context.Context, p []byte) error {
	var hashing sync.WaitGroup
	defer hashing.Wait()
	if d.md5 != nil {
		hashing.Go(func() { d.md5.Write(p) })
	}
	hashing.Go(func() { d.summer.add(p) })
	d.size += uint64(len(p))
	return d.upload.Write(ctx, p)
}

// receive writes a request's body and verifies it.
func (d *draft) receive(ctx context.Context, p payload) error {
	if _, err := httpfs.Copy(ctx, d, p); err != nil {
		return err
	}
	return p.verify(d.md5.Sum(nil), d.summer.sum())
}

// record describes what has been written.
func (d *draft) record(headers map[string]string) record {
	r := record{Size: d.size, Mtime: clock.Cluster().UnixNano(), Checksum: d.summer.sum(), Headers: headers}
	if d.md5 != nil {
		r.ETag = hex.EncodeToString(d.md5.Sum(nil))
	}
	return r
}

// finish attaches a record, after the last write.
func (d *draft) finish(ctx context.Context, r record) error {
	if err := d.upload.SetMtime(ctx, r.Mtime); err != nil {
		return err
	}
	return d.upload.SetXattr(ctx, recordName, r.encode())
}

func (c *call) conditional() bool {
	return c.header["If-Match"] != nil || c.header["If-None-Match"] != nil
}

// mayReplace decides whether the request may write its key, which now leads to old, or to nothing if old is nil.
func (c *call) mayReplace(ctx context.Context, old *sharefs.File) error {
	switch {
	case old == nil && c.header["If-Match"] != nil:
		return errNoSuchKey
	case old == nil:
		return nil
	}
	if err := c.bucket.view.MayOverwrite(ctx, *old); err != nil || !c.conditional() {
		return errs.Wrap(err, "replace", strconv.Quote(c.key.text))
	}
	o, err := c.bucket.describe(ctx, *old)
	if err == nil && o.evaluate(c.header, "") != http.StatusOK {
		return errPrecondition
	}
	return err
}

// checkTarget refuses a write that is bound to fail, before its content is sent. It returns the deepest
// existing directory on the key's path.
func (c *call) checkTarget(ctx context.Context) (dir sharefs.File, err error) {
	if err := c.key.checkNew(); err != nil {
		return dir, err
	}
	if c.key.isDir {
		return dir, invalid("A key that ends in a slash names a directory, and cannot have content.")
	}
	err = retry(func() error {
		t, err := c.bucket.descend(ctx, c.key.parents())
		if err != nil {
			return err
		}
		dir = t.last()
		if err := c.bucket.view.Require(ctx, dir.ID, meta.MayWrite|meta.MayExec); err != nil {
			return errs.Wrap(err, "write to the directory of", strconv.Quote(c.key.text))
		}
		switch next, err := c.bucket.view.Lookup(ctx, dir.ID, c.key.names[len(t)-1]); {
		case err != nil && !gone(err):
			return err
		case err == nil && len(t) == len(c.key.names):
			return c.mayReplace(ctx, &next)
		case err == nil && !next.IsDir():
			return conflict(strings.Join(c.key.names[:len(t)], "/"), "is not a directory")
		}
		return c.mayReplace(ctx, nil)
	})
	return dir, err
}

// newObject starts the content of the request's key, without the mode bits withheld. The caller must
// abort the draft's upload in the end.
func (c *call) newObject(ctx context.Context, algorithm, acl string, withheld uint32) (d *draft, err error) {
	err = retry(func() error {
		dir, err := c.checkTarget(ctx)
		if err == nil {
			d, err = c.bucket.newDraft(ctx, dir, algorithm, withheld)
		}
		return err
	})
	if err == nil {
		d.acl = acl
	}
	return d, err
}

// publish gives a draft the request's key, atomically and durably. Only now does it create missing directories.
func (c *call) publish(ctx context.Context, d *draft, r record) error {
	r.OwnCopy = c.ownCopyTime()
	if err := d.finish(ctx, r); err != nil {
		return err
	}
	var check func(*sharefs.File) error
	if c.conditional() { // with a check, Commit gives up on an old file that a program keeps writing to
		check = func(old *sharefs.File) error { return c.mayReplace(ctx, old) }
	}
	var file sharefs.File
	var t trail
	err := retry(func() (err error) {
		if t, err = c.bucket.makeDirs(ctx, c.key.parents()); err != nil {
			return err
		}
		if err := c.inheritAccess(ctx, d, t.last()); err != nil {
			return err
		}
		if err := c.bucket.applyACL(ctx, d); err != nil {
			return err
		}
		file, err = d.upload.CommitIn(ctx, t.last().ID, c.key.name(), check)
		return err
	})
	if err != nil {
		c.bucket.prune(ctx, t, c.key.names)
		return err
	}
	r.OwnCopy = c.ownCopyTime() // a large file takes long to flush
	c.bucket.seal(ctx, file, r) // if this fails, the record is still tied to size and mtime
	return nil
}

// inheritAccess gives a draft the permissions of the file that it will replace, so that a private file stays private.
func (c *call) inheritAccess(ctx context.Context, d *draft, dir sharefs.File) error {
	old, err := c.bucket.view.Lookup(ctx, dir.ID, c.key.name())
	if gone(err) {
		return nil
	} else if err != nil {
		return err
	}
	if err := c.mayReplace(ctx, &old); err != nil {
		return err
	}
	return d.upload.CopyAccess(ctx, old.ID)
}

func (c *call) putObject(ctx context.Context) error {
	headers, err := c.headersToKeep()
	if err != nil {
		return err
	}
	p, err := c.payload()
	if err != nil {
		return err
	}
	if err := p.checkSize(); err != nil {
		return err
	}
	if c.key.isDir && p.Size == 0 {
		if _, err := p.readAll(0); err != nil {
			return err
		}
		return c.acknowledge(record{ETag: emptyMD5}, c.putDirectory(ctx, headers))
	}
	d, err := c.newObject(ctx, p.checksum.Algorithm, c.writeACL(), 0)
	if err != nil {
		return err
	}
	defer d.upload.Abort()
	if err := d.receive(ctx, p); err != nil {
		return err
	}
	r := d.record(headers)
	return c.acknowledge(r, c.publish(ctx, d, r))
}

// acknowledge sets the headers that confirm stored content, unless storing it failed with err.
func (c *call) acknowledge(r record, err error) error {
	if err == nil {
		c.w.Header()["ETag"] = []string{quoted(r.ETag)}
		r.Checksum.setIn(c.w.Header())
	}
	return err
}

// putDirectory creates a directory, or finds it, and makes it an object of its own.
func (c *call) putDirectory(ctx context.Context, headers map[string]string) error {
	if err := c.key.checkNew(); err != nil {
		return err
	}
	if c.conditional() {
		return unsupported("Conditions are not supported for a key that ends in a slash.")
	}
	return retry(func() error {
		t, err := c.bucket.makeDirs(ctx, c.key.names)
		if err == nil {
			err = c.bucket.view.SetXattr(ctx, t.last().ID, recordName, record{ETag: emptyMD5, Headers: headers, OwnCopy: c.ownCopyTime()}.encode())
		}
		if err == nil {
			_, err = c.bucket.view.SetAttr(ctx, t.last().ID, vfs.SetAttr{}, meta.SetMtime)
		}
		if err != nil {
			c.bucket.prune(ctx, t, c.key.names)
			return err
		}
		return c.bucket.view.Sync(ctx, t.last().ID)
	})
}
