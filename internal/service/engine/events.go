package engine

import (
	"fmt"
	"maps"
	"reflect"
	"strings"
	"time"

	docker "github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
)

// event is a change of a container. It does not refer to the service's record, which is large and soon replaced.
type event struct {
	action          events.Action
	time            time.Time
	id, name, image string
	labels          map[string]string
	exitCode        int
}

// eventsBetween returns what Docker would have reported between two snapshots.
func eventsBetween(before, after []*replica, now time.Time) (all []event) {
	add := func(action events.Action, c *replica, exitCode int) {
		all = append(all, event{action, now, c.id, c.name, c.version.Spec.Image, c.labels, exitCode})
	}
	old, staying := map[string]*replica{}, map[string]bool{}
	for _, c := range before {
		old[c.id] = c
	}
	for _, c := range after {
		staying[c.id] = true
	}
	for _, c := range before {
		if !staying[c.id] {
			if c.running() {
				add(events.ActionDie, c, unknownExit)
			}
			add(events.ActionDestroy, c, 0)
		}
	}
	for _, c := range after {
		was := old[c.id]
		if was == nil {
			add(events.ActionCreate, c, 0)
		} else if was.name != c.name {
			add(events.ActionRename, c, 0)
		}
		ran := was != nil && was.running()
		continues := ran && c.running() && was.run() == c.run()
		if ran && !continues && c.job.State.Finished() {
			add(events.ActionDie, c, c.exitCode())
		} else if ran && !continues { // it has lost its node
			add(events.ActionDie, c, unknownExit)
		}
		// Docker cannot relabel a container, so proxies read labels and ports only after a start.
		if c.running() && (!continues || !reflect.DeepEqual(was.metadata, c.metadata)) {
			add(events.ActionStart, c, 0)
		}
		if health := c.healthStatus(); (health == docker.Healthy || health == docker.Unhealthy) && (!continues || was.health != c.health) {
			add(events.ActionHealthStatus+": "+events.Action(health), c, 0)
		}
	}
	return all
}

// message has the fields that clients of API versions before 1.52 read.
type message struct {
	events.Message
	Status events.Action `json:"status"`
	ID     string        `json:"id"`
	From   string        `json:"from"`
}

func (e *event) message() message {
	attributes := maps.Clone(e.labels)
	attributes["name"], attributes["image"] = e.name, e.image
	if e.action == events.ActionDie {
		attributes["exitCode"] = fmt.Sprint(e.exitCode)
	}
	return message{events.Message{Type: events.ContainerEventType, Action: e.action, Actor: events.Actor{ID: e.id, Attributes: attributes},
		Scope: "local", Time: e.time.Unix(), TimeNano: e.time.UnixNano()}, e.action, e.id, e.image}
}

func eventCriteria() criteria[*event] {
	never := func(*event, string) bool { return false } // only containers have events
	return criteria[*event]{
		"type": func(_ *event, v string) bool { return v == string(events.ContainerEventType) },
		"event": func(e *event, v string) bool {
			return string(e.action) == v || strings.HasPrefix(string(e.action), v+":")
		},
		"container": func(e *event, v string) bool {
			return e.name == strings.TrimPrefix(v, "/") || strings.HasPrefix(e.id, v)
		},
		"image":   func(e *event, v string) bool { return isImage(e.image, v) },
		"label":   func(e *event, v string) bool { return hasLabel(e.labels, v) },
		"scope":   func(_ *event, v string) bool { return v == "local" },
		"network": never,
		"volume":  never,
	}
}

func (s *socket) events(c *call) error {
	filters, err := parseFilters(c.query.Get("filters"))
	if err != nil {
		return err
	}
	matches, err := eventCriteria().matcher(filters)
	if err != nil {
		return err
	}
	period, err := c.period()
	if err != nil {
		return err
	}
	ctx, cancel := period.bound(c.ctx)
	defer cancel()
	changed, now := s.tenant.changed.Wait(), s.tenant.latest.Load()
	next := now.dropped
	if period.since.IsZero() && period.until.IsZero() {
		next += len(now.events)
	}
	for ; next >= now.dropped; changed, now = s.tenant.changed.Wait(), s.tenant.latest.Load() {
		for ; next < now.dropped+len(now.events); next++ {
			if e := &now.events[next-now.dropped]; period.contains(e.time) && matches(e) {
				if err := c.send(e.message()); err != nil {
					return err
				}
			}
		}
		if err := c.flush(); err != nil {
			return err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return c.ctx.Err() // nil at the end of the period
		}
	}
	return nil // the client has missed events, and lists the containers again when it reconnects
}
