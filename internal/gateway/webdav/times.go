package webdav

import (
	"encoding/xml"
	"net/http"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// WebDAV has no standard way to set a modification time. These are ownCloud's header and property, and Windows's property.
const mtimeHeader = "X-OC-Mtime"

var (
	ownCloudMtime = davName("lastmodified")
	windowsMtime  = xml.Name{Space: "urn:schemas-microsoft-com:", Local: "Win32LastModifiedTime"}
)

// parseTime reads seconds since 1970, an HTTP date or a time of RFC 3339, and returns nanoseconds since 1970.
func parseTime(text string) (ns int64, ok bool) {
	if text = strings.TrimSpace(text); strings.Trim(text, "-.0123456789") == "" {
		since, err := time.ParseDuration(text + "s")
		return int64(since), err == nil
	}
	t, err := http.ParseTime(text)
	if err != nil {
		t, err = time.Parse(time.RFC3339, text)
	}
	return t.UnixNano(), err == nil && time.Unix(0, t.UnixNano()).Equal(t)
}

// requestedMtime returns the time that the request's header gives to what it creates, or nil.
func (q *request) requestedMtime() (*int64, error) {
	text := q.Header.Get(mtimeHeader)
	if text == "" {
		return nil, nil
	}
	ns, ok := parseTime(text)
	if !ok {
		return nil, refuse(http.StatusBadRequest, "%s must be the seconds since 1970", mtimeHeader)
	}
	return &ns, nil
}

// presentSlack is how far a client's idea of the present may be off.
const presentSlack = 5 * time.Minute

func isPresent(ns int64) bool { return clock.Wall().Sub(time.Unix(0, ns)).Abs() < presentSlack }

// setMtime durably sets a modification time, unless ns is nil. Others than the owner can only set the present.
func (q *request) setMtime(f sharefs.File, ns *int64) error {
	if ns == nil {
		return nil
	}
	var now uint32
	if !q.view.Owns(f) {
		now = meta.SetMtime
	}
	if _, err := q.view.SetAttr(q.ctx, f.ID, vfs.SetAttr{Mask: meta.SetMtime, Mtime: *ns}, now); err != nil {
		return err
	}
	return q.view.Sync(q.ctx, f.ID)
}

// confirmMtime tells the client that the time in its header was set.
func (q *request) confirmMtime(ns *int64) {
	if ns != nil {
		q.w.Header().Set(mtimeHeader, "accepted")
	}
}
