package alert

import (
	"fmt"
	"strings"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/service/eventapi"
)

const (
	// maxEvents bounds the events of one message. Earlier ones are only counted.
	maxEvents = 32
	// maxContent is Discord's limit for a message, in characters.
	maxContent = 2000
)

// message is the body of a webhook's request.
type message struct {
	Text    string           `json:"text"`    // Slack and Mattermost show this
	Content string           `json:"content"` // Discord shows this
	Cluster string           `json:"cluster"`
	Events  []view.EventJSON `json:"events"`
	Omitted int              `json:"omitted,omitempty"`

	plain string // Text, for a command
}

// inert keeps a user's file name from becoming a mention or a labelled link in a chat.
var inert = strings.NewReplacer("<", "‹", ">", "›", "@", "@\u200b", "](", "] (")

// compose describes the latest events, up to limit.
func compose(cluster, sender string, list []events.Event, limit int) message {
	m := message{Cluster: cluster, Omitted: max(len(list)-limit, 0), plain: "Unum on " + printable.String(sender) + " reports:\n"}
	if m.Omitted > 0 {
		m.plain += fmt.Sprintf("%d earlier changes are omitted; see unum events\n", m.Omitted)
	}
	for _, e := range list[m.Omitted:] {
		j := view.ToEventJSON(eventapi.ToAPI(&e))
		m.Events = append(m.Events, j)
		m.plain += j.Time.Format("Jan 2 15:04:05 MST ") + j.Summary() + "\n"
	}
	m.Text = inert.Replace(strings.TrimSpace(m.plain))
	m.Content = state.Cut(m.Text, maxContent)
	return m
}
