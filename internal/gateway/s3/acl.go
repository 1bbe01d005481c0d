package s3

import (
	"context"
	"path"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// The canned ACLs that a request may name.
const (
	privateACLs = "private bucket-owner-read bucket-owner-full-control"
	publicACL   = "public-read"
)

// writeACL returns the canned ACL that an upload or a copy asks for, or "".
//
// s3cmd relies on the default of S3: it expresses --acl-private by sending no ACL. It sends no User-Agent either, and
// labels the uploads of files with an attribute of its own. A wrong guess only keeps an object private.
func (c *call) writeACL() string {
	acl := c.header.Get("X-Amz-Acl")
	if acl == "" && (c.r.UserAgent() == "" || c.header.Get("X-Amz-Meta-S3cmd-Attrs") != "") {
		return "private"
	}
	return acl
}

// withACL returns a file's mode under a canned ACL, which may be empty. An ACL matters only in a public share.
func (b bucket) withACL(mode uint32, acl string) uint32 {
	switch {
	case !b.Public || acl == "":
		return mode
	case acl == publicACL:
		return mode | syscall.S_IROTH
	}
	return mode &^ syscall.S_IRWXO
}

// applyACL overrides the mode that a draft has inherited.
func (b bucket) applyACL(ctx context.Context, d *draft) error {
	f, err := d.upload.Stat(ctx)
	if mode := b.withACL(f.Mode, d.acl); err == nil && mode != f.Mode {
		err = d.upload.SetMode(ctx, mode)
	}
	return err
}

// worldReadable reports whether a file's own permissions let anybody read or list it.
func worldReadable(f sharefs.File) bool {
	want := uint32(meta.MayRead)
	if f.IsDir() {
		want |= meta.MayExec
	}
	return share.Anybody().Who.Permits(&f.Attr, nil, want)
}

type grantee struct {
	Namespace            string `xml:"xmlns:xsi,attr"`
	Type                 string `xml:"xsi:type,attr"`
	ID, DisplayName, URI string `xml:",omitempty"`
}

type grant struct {
	Grantee    grantee
	Permission string
}

type accessPolicy struct {
	Owner  *owner
	Grants []grant `xml:"AccessControlList>Grant"`
}

// policyOf returns one of the two ACLs that a file can have.
func policyOf(f sharefs.File, public bool) accessPolicy {
	const schema = "http://www.w3.org/2001/XMLSchema-instance"
	p := accessPolicy{Owner: ownerOf(f.Uid)}
	p.Grants = []grant{{grantee{Namespace: schema, Type: "CanonicalUser", ID: p.Owner.ID, DisplayName: p.Owner.DisplayName}, "FULL_CONTROL"}}
	if public {
		p.Grants = append(p.Grants, grant{grantee{Namespace: schema, Type: "Group", URI: "http://acs.amazonaws.com/groups/global/AllUsers"}, "READ"})
	}
	return p
}

// canned returns the name of p as an ACL of f, or "" if f cannot have it.
func (p accessPolicy) canned(f sharefs.File) string {
	for _, name := range []string{"private", publicACL} {
		if slices.EqualFunc(p.Grants, policyOf(f, name == publicACL).Grants, func(a, b grant) bool {
			return a.Permission == b.Permission && a.Grantee.ID == b.Grantee.ID && a.Grantee.URI == b.Grantee.URI
		}) {
			return name
		}
	}
	return ""
}

// exposure returns the request's subject, and whether the share and its directories let anybody reach it.
func (c *call) exposure(ctx context.Context) (f sharefs.File, exposed bool, err error) {
	if f, err = c.subject(ctx); err != nil || !c.bucket.Public {
		return f, false, err
	}
	if _, err = c.bucket.View(share.Anybody()).Walk(ctx, path.Join(c.key.names...)); errs.Has(err, errs.Permission) || gone(err) {
		return f, false, nil
	}
	return f, err == nil, err
}

func (c *call) getACL(ctx context.Context) error {
	f, exposed, err := c.exposure(ctx)
	if err != nil {
		return err
	}
	return c.reply("AccessControlPolicy", policyOf(f, exposed && worldReadable(f)))
}

// putACL makes a file public or private. It also accepts the ACL that any subject has, which clients set after a copy.
func (c *call) putACL(ctx context.Context) error {
	var wanted accessPolicy
	if err := c.readSetting(&wanted); err != nil {
		return err
	}
	f, exposed, err := c.exposure(ctx)
	if err != nil {
		return err
	}
	acl := c.header.Get("X-Amz-Acl")
	if wanted.Grants != nil {
		acl = wanted.canned(f)
	}
	switch {
	case acl == "":
		return unsupported("An ACL must be private or public-read.")
	case (acl == publicACL) == (exposed && worldReadable(f)):
		return c.bucket.view.Sync(ctx, f.ID) // an earlier attempt may have failed to sync
	case !exposed || f.IsDir():
		return unsupported("Only a file in a public directory of a public share can change its ACL. Use chmod or `unum share set`.")
	}
	return c.bucket.chmod(ctx, f, c.bucket.withACL(f.Mode, acl))
}

// chmod changes a file's mode durably, and keeps its ETag.
func (b bucket) chmod(ctx context.Context, f sharefs.File, mode uint32) error {
	o, err := b.describe(ctx, f)
	if err == nil {
		f, err = b.view.SetAttr(ctx, f.ID, vfs.SetAttr{Mask: meta.SetMode, Mode: mode &^ syscall.S_IFMT}, 0)
	}
	if err != nil {
		return err
	}
	if o.ETag != "" {
		b.seal(ctx, f, o.record) // if this fails, the ETag changes
	}
	return b.view.Sync(ctx, f.ID)
}
