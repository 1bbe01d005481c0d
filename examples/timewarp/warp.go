package main

import (
	"fmt"
	"slices"
)

// This file holds the rules of Time Warp. They do no I/O, and need only that the packets from one
// worker to another arrive once and in order.

// window is how far a worker may run ahead of global virtual time (GVT). It bounds the saved states.
const window = 4 * maxDelay

type kind int

const (
	schedule kind = iota // Event is to happen
	cancel               // an anti-message: Event was scheduled by mistake
	marker               // the sender has begun Round of the computation of GVT
)

// A packet is a message to the worker To.
type packet struct {
	To     int
	Kind   kind
	Event  event `json:",omitzero"`
	Round  int   `json:",omitzero"`
	Lowest int   `json:",omitzero"` // of a marker: the earliest time that its sender can still affect
}

// An undo record allows an event to be taken back.
type undo struct {
	event, scheduled event
	before           uint64 // the object's state
}

// A worker simulates the objects whose number is id modulo workers.
type worker struct {
	model
	result
	id, workers int

	pending queue
	history map[int][]undo // by object, in order; the events that are not yet committed
	local   []packet       // to this worker, not yet handled
	outbox  []packet       // to others

	gvt        int
	round      int           // of this worker's last marker
	markers    map[int][]int // by round, the Lowest of each marker so far
	lowestSent int           // the earliest time in a packet to others since this worker's last marker
}

func newWorker(m model, id, workers int) *worker {
	w := &worker{model: m, id: id, workers: workers, history: map[int][]undo{}, markers: map[int][]int{}}
	w.States = make([]uint64, m.Objects)
	w.pending = slices.DeleteFunc(m.initial(), func(e event) bool { return e.Object%workers != id })
	w.mark()
	return w
}

// done reports whether no worker has an event left. All workers learn that in the same round.
func (w *worker) done() bool { return w.gvt >= w.End }

// ready reports whether advance has something to do.
func (w *worker) ready() bool {
	return !w.done() && (w.roundComplete() || w.hasEvent())
}

func (w *worker) hasEvent() bool { return len(w.pending) > 0 && w.pending[0].Time < w.gvt+window }

func (w *worker) roundComplete() bool { return len(w.markers[w.round]) == w.workers }

// advance executes up to n events, without knowing whether earlier ones will arrive. It returns the packets to send.
func (w *worker) advance(n int) (out []packet, err error) {
	for ; n > 0 && w.hasEvent() && err == nil; n-- {
		e := w.pending.pop()
		state, next := w.step(w.States[e.Object], e)
		w.history[e.Object] = append(w.history[e.Object], undo{e, next, w.States[e.Object]})
		w.States[e.Object] = state
		w.send(schedule, next)
		err = w.receive()
	}
	if w.roundComplete() {
		w.commit(slices.Min(w.markers[w.round]))
		delete(w.markers, w.round)
		if !w.done() {
			w.mark()
		}
	}
	out, w.outbox = w.outbox, nil
	return out, err
}

func (w *worker) send(k kind, e event) {
	p := packet{To: e.Object % w.workers, Kind: k, Event: e}
	switch {
	case e.Time >= w.End:
	case p.To == w.id:
		w.local = append(w.local, p)
	default:
		w.outbox = append(w.outbox, p)
		w.lowestSent = min(w.lowestSent, e.Time)
		if k == cancel {
			w.AntiMessages++
		}
	}
}

// receive handles packets, and those that the worker then sends to itself. The next advance returns the others.
func (w *worker) receive(packets ...packet) error {
	for w.local = append(w.local, packets...); len(w.local) > 0; w.local = w.local[1:] {
		p := w.local[0]
		if p.Kind == marker {
			w.markers[p.Round] = append(w.markers[p.Round], p.Lowest)
			continue
		}
		if p.Event.Time < w.gvt {
			return fmt.Errorf("an event at time %d arrived after everything before %d was committed", p.Event.Time, w.gvt)
		}
		w.rollBack(p.Event)
		if p.Kind == schedule {
			w.pending.add(p.Event)
		} else if !w.pending.remove(p.Event) {
			return fmt.Errorf("an anti-message cancels the unknown event %+v", p.Event)
		}
	}
	return nil
}

// rollBack returns e's object to its state before e, and cancels what the undone events have scheduled.
func (w *worker) rollBack(e event) {
	history := w.history[e.Object]
	keep, _ := slices.BinarySearchFunc(history, e, func(u undo, e event) int { return u.event.compare(e) })
	if keep == len(history) {
		return
	}
	for _, u := range history[keep:] {
		w.pending.add(u.event)
		w.send(cancel, u.scheduled)
	}
	w.States[e.Object], w.history[e.Object] = history[keep].before, history[:keep]
	w.Rollbacks++
}

// mark begins a round. The worker has all markers of the previous round, and so every packet that was sent before
// them. A packet that is still in transit is therefore counted in its sender's lowestSent, and the minimum of a
// round's markers is a time before which nothing can change.
func (w *worker) mark() {
	lowest := w.lowestSent
	if len(w.pending) > 0 {
		lowest = min(lowest, w.pending[0].Time)
	}
	w.round, w.lowestSent = w.round+1, w.End
	w.markers[w.round] = append(w.markers[w.round], lowest)
	for to := range w.workers {
		if to != w.id {
			w.outbox = append(w.outbox, packet{To: to, Kind: marker, Round: w.round, Lowest: lowest})
		}
	}
}

// commit raises GVT and discards the undo records before it.
func (w *worker) commit(gvt int) {
	w.gvt = gvt
	for object, history := range w.history {
		w.history[object] = slices.DeleteFunc(history, func(u undo) bool { return u.event.Time < gvt })
		w.Events += len(history) - len(w.history[object])
	}
}
