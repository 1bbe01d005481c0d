package s3

import (
	"context"
	"net/http"
	"strings"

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
