package s3

import (
	"context"
	"strconv"
	"strings"
)

// owner identifies a user by the cluster's user ID.
type owner struct{ ID, DisplayName string }

func ownerOf(uid uint32) *owner {
	id := strconv.FormatUint(uint64(uid), 10)
	return &owner{id, id}
}

func (c *call) listBuckets(ctx context.Context) error {
	limit, err := c.number("max-buckets", maxPage, maxPage)
	if err != nil || limit == 0 {
		return invalid("max-buckets must be a positive number.")
	}
	type item struct{ Name, CreationDate string }
	result := struct {
		Owner                     *owner
		Buckets                   struct{ Bucket []item }
		Prefix, ContinuationToken string `xml:",omitempty"`
	}{Owner: ownerOf(c.user.Who.UID), Prefix: c.query.Get("prefix")}
	for _, e := range c.endpoint.Exports() {
		if !e.Permits(c.use(false)) || !strings.HasPrefix(e.Name, result.Prefix) || e.Name < c.query.Get("continuation-token") {
			continue
		}
		if len(result.Buckets.Bucket) == limit {
			result.ContinuationToken = e.Name
			break
		}
		root, _ := e.View(c.user).Root(ctx) // a broken share is listed too, without a date
		result.Buckets.Bucket = append(result.Buckets.Bucket, item{e.Name, timestamp(root.Btime)})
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
	if err := c.readSetting(&request); err != nil {
		return err
	}
	if len(request.Others) > 0 {
		return unsupported("The bucket setting %q is not supported.", request.Others[0].XMLName.Local)
	}
	return c.headBucket(ctx)
}
