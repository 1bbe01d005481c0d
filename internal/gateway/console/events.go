package console

import (
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

// shownEvents is how many of the latest events the page gets.
const shownEvents = 200

type event struct {
	view.EventJSON
	Line string `json:"summary"`
}

type eventList struct {
	Events []event `json:"events"` // the newest first
	Total  int     `json:"total"`
	Stale  bool    `json:"stale"`
}

// listEvents returns the events of some topics, or of all.
func listEvents(r *request) (any, error) {
	resp, err := r.client.Events.List(r.ctx, &api.ListEventsRequest{})
	list, topics := eventList{Events: []event{}, Stale: resp.GetStale()}, strings.Fields(r.query.Get("topics"))
	for _, p := range slices.Backward(resp.GetEvents()) {
		if len(topics) > 0 && !slices.Contains(topics, string(events.Kind(p.Kind).Topic())) {
			continue
		}
		if list.Total++; list.Total <= shownEvents {
			e := view.ToEventJSON(p)
			list.Events = append(list.Events, event{e, e.Summary()})
		}
	}
	return list, err
}
