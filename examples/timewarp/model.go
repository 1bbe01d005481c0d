package main

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
)

// maxDelay is the longest virtual time between an event and the one that it schedules.
const maxDelay = 20

// A model is a variant of the PHOLD benchmark: tokens hop between objects until the virtual time End.
// An object's state decides each hop, so one event out of order changes the result.
type model struct {
	Objects, Tokens, End int
	Seed                 uint64
}

// An event is the arrival of a token at an object.
type event struct {
	Time, Token, Object int
	Value               uint64
}

// compare orders events totally, so that all runs break ties alike.
func (a event) compare(b event) int {
	return cmp.Or(cmp.Compare(a.Time, b.Time), cmp.Compare(a.Token, b.Token), cmp.Compare(a.Object, b.Object), cmp.Compare(a.Value, b.Value))
}

// A queue holds events in order.
type queue []event

func (q *queue) add(e event) {
	i, _ := slices.BinarySearchFunc(*q, e, event.compare)
	*q = slices.Insert(*q, i, e)
}

func (q *queue) remove(e event) bool {
	i, found := slices.BinarySearchFunc(*q, e, event.compare)
	if found {
		*q = slices.Delete(*q, i, i+1)
	}
	return found
}

func (q *queue) pop() (e event) {
	e, *q = (*q)[0], (*q)[1:]
	return e
}

func (m model) initial() (q queue) {
	for token := range m.Tokens {
		q.add(event{Token: token, Object: token % m.Objects, Value: m.Seed + uint64(token)})
	}
	return q
}

// step returns an object's state after an event, and the event that it schedules.
func (m model) step(state uint64, e event) (uint64, event) {
	state = (state + e.Value + 1) * 0x9e3779b97f4a7c15
	state ^= state >> 32
	return state, event{e.Time + 1 + int(state>>32%maxDelay), e.Token, int(state % uint64(m.Objects)), state}
}

// sequential runs the model with one queue. It is the reference for the parallel run.
func (m model) sequential() result {
	r := result{States: make([]uint64, m.Objects)}
	for q := m.initial(); len(q) > 0 && q[0].Time < m.End; r.Events++ {
		e := q.pop()
		state, next := m.step(r.States[e.Object], e)
		r.States[e.Object] = state
		q.add(next)
	}
	return r
}

// A result is the outcome of a run, or one worker's part of it.
type result struct {
	States       []uint64 // by object; 0 for those of other workers
	Events       int      // committed
	Rollbacks    int
	AntiMessages int // sent to other workers
}

func (r *result) add(part result) {
	for object, state := range part.States {
		r.States[object] += state
	}
	r.Events += part.Events
	r.Rollbacks += part.Rollbacks
	r.AntiMessages += part.AntiMessages
}

// String describes what must be the same in every run of a model.
func (r result) String() string {
	sum := sha256.Sum256(fmt.Append(nil, r.States))
	return fmt.Sprintf("%d events, state %x", r.Events, sum[:8])
}
