package s3

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// fixed serves a setting that always has the same value.
func fixed(element string, value any) func(*call, context.Context) error {
	return func(c *call, ctx context.Context) error {
		if _, err := c.subject(ctx); err != nil {
			return err
		}
		return c.reply(element, value)
	}
}

// absent serves a setting that is never there, with S3's error code for that.
func absent(code string) func(*call, context.Context) error {
	return func(c *call, ctx context.Context) error {
		if _, err := c.subject(ctx); err != nil {
			return err
		}
		return refuse(http.StatusNotFound, code, "A share has no such setting.")
	}
}

// subject returns the request's object, which the user must be able to read, or else the bucket's directory.
func (c *call) subject(ctx context.Context) (sharefs.File, error) {
	if c.key.text == "" {
		t, err := c.bucket.descend(ctx, nil)
		if err != nil {
			return sharefs.File{}, err
		}
		return t.last(), nil
	}
	s, err := c.bucket.open(ctx, c.key)
	if err == nil {
		s.close()
	}
	return s.file, err
}

func (c *call) getPolicyStatus(context.Context) error {
	return c.reply("PolicyStatus", struct{ IsPublic bool }{c.bucket.Public})
}

func (c *call) getCORS(context.Context) error {
	if len(c.bucket.CORS) == 0 {
		return refuse(http.StatusNotFound, "NoSuchCORSConfiguration", "The share allows no origins.")
	}
	type rule struct {
		AllowedOrigin, AllowedMethod []string
		AllowedHeader, ExposeHeader  string
	}
	return c.reply("CORSConfiguration", struct{ CORSRule rule }{rule{c.bucket.CORS, strings.Split(corsMethods, ", "), "*", "ETag"}})
}

// setByAdministrator refuses to change a setting of the share.
func setByAdministrator(c *call, _ context.Context) error {
	return unsupported("An administrator changes this with `unum share set %s`, and --cors or --public.", c.bucket.Name)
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

// policy returns the ACL of the request's subject: its owner, and all users if a request without a key can read it.
func (c *call) policy(ctx context.Context) (p accessPolicy, public bool, err error) {
	const schema = "http://www.w3.org/2001/XMLSchema-instance"
	f, err := c.subject(ctx)
	if err != nil {
		return p, false, err
	}
	p.Owner = ownerOf(f.Uid)
	p.Grants = []grant{{grantee{Namespace: schema, Type: "CanonicalUser", ID: p.Owner.ID, DisplayName: p.Owner.DisplayName}, "FULL_CONTROL"}}
	if !c.bucket.Public || !worldReadable(f) {
		return p, false, nil
	}
	if _, err := c.bucket.View(share.Anybody()).Walk(ctx, c.key.text); errs.Has(err, errs.Permission) || gone(err) {
		return p, false, nil
	} else if err != nil {
		return p, false, err
	}
	p.Grants = append(p.Grants, grant{grantee{Namespace: schema, Type: "Group", URI: "http://acs.amazonaws.com/groups/global/AllUsers"}, "READ"})
	return p, true, nil
}

func (c *call) getACL(ctx context.Context) error {
	p, _, err := c.policy(ctx)
	if err != nil {
		return err
	}
	return c.reply("AccessControlPolicy", p)
}

// putACL accepts the ACL that the subject has already. Clients set it after a copy.
func (c *call) putACL(ctx context.Context) error {
	var wanted accessPolicy
	if err := c.readSetting(&wanted); err != nil {
		return err
	}
	p, public, err := c.policy(ctx)
	if err != nil {
		return err
	}
	same := slices.EqualFunc(p.Grants, wanted.Grants, func(a, b grant) bool {
		return a.Permission == b.Permission && a.Grantee.ID == b.Grantee.ID && a.Grantee.URI == b.Grantee.URI
	})
	if canned := c.header.Get("X-Amz-Acl"); canned != "" && wanted.Grants == nil {
		same = public != listed(privateACLs, canned)
	}
	if !same {
		return unsupported("An ACL cannot be changed. The file's permissions and the share's --public decide who may read it.")
	}
	return nil
}

// putTags accepts the empty set.
func (c *call) putTags(ctx context.Context) error {
	var wanted struct{ TagSet *struct{ Tag []element } }
	if err := c.readSetting(&wanted); err != nil {
		return err
	}
	if wanted.TagSet == nil || len(wanted.TagSet.Tag) > 0 {
		return unsupported("Tags are not supported.")
	}
	_, err := c.subject(ctx)
	return err
}

func (c *call) deleteTags(ctx context.Context) error {
	_, err := c.subject(ctx)
	if err == nil {
		c.w.WriteHeader(http.StatusNoContent)
	}
	return err
}

func (c *call) readSetting(setting any) error {
	p, err := c.payload()
	if err != nil {
		return err
	}
	return c.readXML(p, setting)
}
