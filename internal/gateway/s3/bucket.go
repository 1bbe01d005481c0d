package s3

import (
	"context"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/gateway/httpfs"
)

// owner identifies a user by the cluster's user ID.
type owner struct{ ID, DisplayName string }

func ownerOf(uid uint32) *owner {
	id := strconv.FormatUint(uint64(uid), 10)
	return &owner{id, id}
}

func (c *call) listBuckets(ctx context.Context) error {
	type item struct{ Name, CreationDate string }
	result := struct {
		Owner   *owner
		Buckets struct{ Bucket []item }
	}{Owner: ownerOf(c.user.Who.UID)}
	for _, e := range c.endpoint.Exports() {
		if e.S3 && e.Allows(httpfs.Peer(c.r)) && strings.HasPrefix(e.Name, c.query.Get("prefix")) {
			root, _ := e.FS.As(c.user.Who).Root(ctx) // a broken share is listed too, without a date
			result.Buckets.Bucket = append(result.Buckets.Bucket, item{e.Name, timestamp(root.Btime)})
		}
	}
	return c.reply("ListAllMyBucketsResult", result)
}

func (c *call) headBucket(ctx context.Context) error {
	c.w.Header().Set("X-Amz-Bucket-Region", "us-east-1") // what an empty LocationConstraint means
	_, err := c.bucket.descend(ctx, nil)
	return err
}

// createBucket succeeds for an existing share, as S3 does in us-east-1. Many clients call it before they write.
func (c *call) createBucket(ctx context.Context) error {
	var request struct {
		LocationConstraint string
		Others             []element `xml:",any"`
	}
	p, err := c.payload()
	if err != nil {
		return err
	}
	if err := c.readXML(p, &request); err != nil {
		return err
	}
	if len(request.Others) > 0 {
		return unsupported("The bucket setting %q is not supported.", request.Others[0].XMLName.Local)
	}
	return c.headBucket(ctx)
}

// emptyResult serves a bucket setting that always has its default value.
func emptyResult(element string) func(*call, context.Context) error {
	return func(c *call, _ context.Context) error { return c.reply(element, struct{}{}) }
}
