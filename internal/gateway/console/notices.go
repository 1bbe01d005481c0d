package console

import (
	"strconv"
	"time"

	"github.com/unum-os/unum/internal/control/api"
)

type notice struct {
	Number uint64    `json:"number"`
	Time   time.Time `json:"time"`
	Sender string    `json:"sender"`
	Node   string    `json:"node"`
	Text   string    `json:"text"`
}

type noticeList struct {
	Notices []notice `json:"notices"`
	Read    uint64   `json:"read"`
}

// listNotices returns the notices after a number, or the unread ones.
func listNotices(r *request) (any, error) {
	req := &api.ListNoticesRequest{}
	if after, err := strconv.ParseUint(r.query.Get("after"), 10, 64); err == nil {
		req.After = &after
	}
	resp, err := r.client.Notices.List(r.ctx, req)
	list := noticeList{Notices: []notice{}, Read: resp.GetRead()}
	for _, n := range resp.GetNotices() {
		list.Notices = append(list.Notices, notice{n.Number, n.Time.AsTime(), n.Sender, n.Node, n.Text})
	}
	return list, err
}

func markNotices(r *request) (any, error) {
	var form struct{ Through uint64 }
	err := r.decode(&form)
	if err == nil {
		_, err = r.client.Notices.MarkRead(r.ctx, &api.MarkNoticesRequest{Through: form.Through})
	}
	return struct{}{}, err
}
