package s3

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// S3 cannot rename, so a client moves an object by copying it and deleting the source. If both keys are the same, one of
// the two requests must fail. A copy that changes nothing is refused. One that sets new metadata is valid, so the object's
// record notes it, and the deletion is refused instead.

// moveWindow is how long after such a copy a deletion counts as the second half of a move. A client sends it at once,
// but may have to repeat it through another node.
const moveWindow = 30 * time.Second

// mayBeMoving reports whether the request can be a part of a command that moves objects without comparing their keys.
// Other programs delete only what they mean to, and file systems such as s3fs do so right after a chmod.
func (c *call) mayBeMoving() bool {
	agent := c.r.UserAgent()
	if strings.HasPrefix(agent, "aws-cli/") { // from version 2 on it names its command
		return !strings.Contains(agent, "command") || strings.Contains(agent, "s3.mv")
	}
	if strings.HasPrefix(agent, "aws-sdk-go/") { // s5cmd has no name of its own, and deletes only with DeleteObjects
		return c.r.Method != http.MethodDelete
	}
	return agent == "" // s3cmd
}

// ownCopyTime returns record.OwnCopy for the object that the request writes now.
func (c *call) ownCopyTime() int64 {
	if c.ontoItself && c.mayBeMoving() {
		return clock.Cluster().UnixNano()
	}
	return 0
}

// checkNotMovedOntoItself refuses the deletion that would end a move of f onto itself.
func (c *call) checkNotMovedOntoItself(ctx context.Context, f sharefs.File) error {
	recent := func(t int64) bool { return clock.Cluster().Sub(time.Unix(0, t)).Abs() < moveWindow }
	if !c.mayBeMoving() || !recent(f.Ctime) { // most deletions need not read the record
		return nil
	}
	r, err := c.bucket.readRecord(ctx, f.ID)
	if err == nil && recent(r.OwnCopy) {
		return refuse(http.StatusBadRequest, "InvalidRequest",
			"The object has just been copied onto itself, so this move would delete it. If you mean to delete it, wait for %v.", moveWindow)
	}
	return err
}

// copiesOntoItself reports whether the request's key is the source's own name. Between two buckets, such a copy is
// refused whatever it changes.
func (c *call) copiesOntoItself(ctx context.Context, s source) (bool, error) {
	target, t, err := c.bucket.find(ctx, c.key)
	switch {
	case errors.Is(err, errNoSuchKey):
		return false, nil
	case err != nil:
		return false, err
	case target.ID != s.file.ID:
		return false, nil
	case !target.IsDir() && (t.last().ID != s.trail.last().ID || c.key.name() != s.key.name()): // another hard link
		return false, nil
	case s.bucket != c.bucket.Name:
		return false, refuse(http.StatusBadRequest, "InvalidRequest", "The source and the destination are the same file, which both buckets show.")
	}
	return true, nil
}

// checkUploadOntoItself refuses a multipart upload that has only copied its own object, and adds no metadata to it.
func (c *call) checkUploadOntoItself(ctx context.Context, parts []object, headers map[string]string) error {
	if strings.HasPrefix(c.r.UserAgent(), "s3fs/") { // it repeats a chmod in this way, and the kernel passes it no rename onto itself
		return nil
	}
	var size uint64
	for _, part := range parts {
		if size += part.Size; part.OwnEnd != size || size == 0 {
			return nil
		}
	}
	c.ontoItself = true
	s, err := c.bucket.open(ctx, c.key)
	if errors.Is(err, errNoSuchKey) {
		return nil
	} else if err != nil {
		return err
	}
	s.close()
	if s.Size != size {
		return nil
	}
	shown := c.objectHeader(s.object) // clients send back what HEAD has shown them, which includes a default type
	for name, value := range headers {
		if value != s.Headers[name] && value != shown.Get(name) {
			return nil
		}
	}
	return refuse(http.StatusBadRequest, "InvalidRequest", "The upload copies the object onto itself, and sets no new metadata.")
}
