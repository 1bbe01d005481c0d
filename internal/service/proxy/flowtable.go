package proxy

import (
	"container/list"
	"time"
)

// flowIdle is how long a UDP flow lasts without a datagram. RFC 4787 asks that much of a NAT.
const flowIdle = 2 * time.Minute

// A flowTable holds a bounded number of UDP flows. When it is full, the service with the most loses the one that has
// been idle longest, so a flood harms no other service. It is not safe for concurrent use.
type flowTable[K comparable, V any] struct {
	max       int
	dropped   func(V)
	byKey     map[K]*list.Element
	byService map[string]*list.List // the most recently used first
}

type flowEntry[K, V any] struct {
	key     K
	value   V
	service string
	used    time.Time
}

func newFlowTable[K comparable, V any](size int, dropped func(V)) *flowTable[K, V] {
	return &flowTable[K, V]{max(size, 1), dropped, map[K]*list.Element{}, map[string]*list.List{}}
}

// use returns a flow, or zero.
func (t *flowTable[K, V]) use(key K) (value V) {
	if at := t.byKey[key]; at != nil {
		e := at.Value.(*flowEntry[K, V])
		value, e.used = e.value, time.Now()
		t.byService[e.service].MoveToFront(at)
	}
	return value
}

func (t *flowTable[K, V]) put(service string, key K, value V) {
	if old := t.byKey[key]; old != nil {
		t.drop(old)
	} else if len(t.byKey) >= t.max {
		most := list.New()
		for _, flows := range t.byService {
			if flows.Len() > most.Len() {
				most = flows
			}
		}
		t.drop(most.Back())
	}
	if t.byService[service] == nil {
		t.byService[service] = list.New()
	}
	t.byKey[key] = t.byService[service].PushFront(&flowEntry[K, V]{key, value, service, time.Now()})
}

func (t *flowTable[K, V]) drop(at *list.Element) {
	e := at.Value.(*flowEntry[K, V])
	flows := t.byService[e.service]
	if flows.Remove(at); flows.Len() == 0 {
		delete(t.byService, e.service)
	}
	delete(t.byKey, e.key)
	t.dropped(e.value)
}

// expire drops the idle flows, and all of those services that have gone.
func (t *flowTable[K, V]) expire(gone func(service string) bool) {
	for service, flows := range t.byService {
		for flows.Len() > 0 && (gone(service) || time.Since(flows.Back().Value.(*flowEntry[K, V]).used) >= flowIdle) {
			t.drop(flows.Back())
		}
	}
}
