package s3

import (
	"context"
	"net/http"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// maxDeletes is how many keys one DeleteObjects can name. It is S3's limit.
const maxDeletes = 1000

// remove deletes a key, which need not exist. It returns the trail to sync, also for a missing key:
// an earlier attempt may have removed it and failed to sync.
func (c *call) remove(ctx context.Context, k key) (trail, error) {
	b := c.bucket
	f, t, err := b.find(ctx, k)
	if err == nil {
		err = c.checkNotMovedOntoItself(ctx, f)
	}
	switch {
	case err != nil:
	case k.text == rootKey:
		if err = b.view.RemoveXattr(ctx, f.ID, recordName); errs.Has(err, errs.NoData) {
			err = nil
		}
	case !k.isDir:
		err = b.view.Unlink(ctx, t.last().ID, k.name())
	default:
		if err = b.view.Rmdir(ctx, t.last().ID, k.name()); errs.Has(err, errs.NotEmpty) {
			t, err = append(t, f), b.unmark(ctx, f)
		}
	}
	if err != nil && err != errNoSuchKey && !gone(err) && !errs.Has(err, errs.IsDir) && !errs.Has(err, errs.NotDir) {
		return nil, err
	}
	b.prune(ctx, t, k.names)
	return t, nil
}

// unmark makes a directory that a client has put an implied one, which goes with its last entry.
func (b bucket) unmark(ctx context.Context, dir sharefs.File) error {
	r, err := b.readRecord(ctx, dir.ID)
	if err != nil || r.ETag == "" {
		return err
	}
	return b.view.SetXattr(ctx, dir.ID, recordName, implied(dir).encode())
}

func (c *call) deleteObject(ctx context.Context) error {
	t, err := c.remove(ctx, c.key)
	if err == nil {
		err = c.bucket.sync(ctx, t)
	}
	if err == nil {
		c.w.WriteHeader(http.StatusNoContent)
	}
	return err
}

type deleteRequest struct {
	Quiet  bool
	Object []struct {
		Key, VersionId string
		Others         []element `xml:",any"` // conditions
	}
}

func (c *call) deleteObjects(ctx context.Context) error {
	p, err := c.payload()
	if err != nil {
		return err
	}
	var request deleteRequest
	if err := c.readXML(p, &request); err != nil {
		return err
	}
	if n := len(request.Object); n == 0 || n > maxDeletes {
		return malformedXML("it must name between 1 and 1,000 objects")
	}
	type deleted struct {
		Key       string
		VersionId string `xml:",omitempty"`
	}
	type failure struct{ Key, Code, Message string }
	var result struct {
		Deleted []deleted
		Error   []failure
	}
	changed := map[sharefs.ID]trail{}
	for _, o := range request.Object {
		var t trail
		k, err := parseKey(o.Key)
		if err == nil && len(o.Others) > 0 {
			err = unsupported("%.40q is not supported in a deletion.", o.Others[0].XMLName.Local)
		} else if err == nil && !isCurrent(o.VersionId) {
			err = unsupported("Versions are not supported.")
		} else if err == nil {
			t, err = c.remove(ctx, k)
		}
		if err != nil {
			e := c.translate(err)
			if e.Status == http.StatusServiceUnavailable { // the other keys would each wait as long
				return err
			}
			result.Error = append(result.Error, failure{o.Key, e.Code, e.Message})
			continue
		}
		changed[t.last().ID] = t
		if !request.Quiet {
			result.Deleted = append(result.Deleted, deleted{o.Key, o.VersionId})
		}
	}
	for _, t := range changed {
		if err := c.bucket.sync(ctx, t); err != nil {
			return err
		}
	}
	return c.reply("DeleteResult", result)
}
