package observer

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/members"
)

// outages reports the members that have stopped answering, and those that are back.
func (o *Observer) outages(_ context.Context, memo events.Memo) (b events.Batch, next events.Memo) {
	now, tr := o.cfg.Clock.Wall().UnixNano(), o.cfg.Tracker
	for _, m := range o.cfg.Catalog.Members() {
		i := slices.IndexFunc(memo.Open, func(e events.Event) bool { return e.Node == m.ID })
		name, full := o.cfg.Catalog.Name(m.ID), len(b) == events.MaxDistinct // the rest follows, unmerged
		switch alive := tr.Alive(m.ID); {
		case i >= 0 && alive && !full:
			b.Add(events.Event{Kind: events.NodeBack, Time: now, Node: m.ID, Text: name + " answers again", Duration: time.Duration(max(now-memo.Open[i].Time, 0))})
		case i >= 0:
			next.Open = append(next.Open, memo.Open[i])
		case alive, full, m.Role == state.RoleClient, m.State != state.Active, o.cfg.Catalog.Resting(m.ID):
		default:
			ago, never := tr.Silence(m.ID)
			if never && (ago < members.Settling || o.cfg.RPC.Connected(m.ID)) { // gossip has yet to find it
				continue
			}
			e := events.Event{Kind: events.NodeUnresponsive, Time: now - int64(ago), Node: m.ID}
			next.Open = append(next.Open, e)
			e.Text = name + " does not answer"
			b.Add(e)
		}
	}
	return b, next
}
