package server

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// writeGate keeps the versions of some files constant for a moment, by delaying the commands that name them. A fold
// applies only to the version that it names, so without the gate it would always come too late for a busy file. Only
// progress depends on the gate: a change that it misses makes the fold do nothing.
type writeGate struct {
	*tenure

	gateMu   sync.Mutex // a leaf
	inFlight map[*meta.Command]chan struct{}
	closed   map[ids.Inode]bool
	opened   chan struct{}
}

// delays reports whether the command has to wait. The caller holds gateMu.
func (g *writeGate) delays(c *meta.Command) bool {
	return len(g.closed) > 0 && slices.ContainsFunc(c.Ops, func(op meta.Op) bool { return g.closed[op.Ino] })
}

// enter waits until the command may be proposed. The caller calls leave once the proposal has ended.
func (g *writeGate) enter(ctx context.Context, c *meta.Command) (leave func(), err error) {
	if len(c.Ops) == 0 {
		return func() {}, nil
	}
	g.gateMu.Lock()
	for g.delays(c) {
		opened := g.opened
		g.gateMu.Unlock()
		if err := g.awaitAll(ctx, []chan struct{}{opened}, "propose"); err != nil {
			return nil, err
		}
		g.gateMu.Lock()
	}
	defer g.gateMu.Unlock()
	ended := make(chan struct{})
	g.inFlight[c] = ended
	return func() {
		g.gateMu.Lock()
		defer g.gateMu.Unlock()
		delete(g.inFlight, c)
		close(ended)
	}, nil
}

// pause calls f while no command for the files is in flight. Calls must not overlap.
func (g *writeGate) pause(files map[ids.Inode]bool, f func() error) error {
	opened := make(chan struct{})
	g.gateMu.Lock()
	g.closed, g.opened = files, opened
	earlier := maps.Clone(g.inFlight)
	maps.DeleteFunc(earlier, func(c *meta.Command, _ chan struct{}) bool { return !g.delays(c) })
	g.gateMu.Unlock()
	defer func() {
		g.gateMu.Lock()
		defer g.gateMu.Unlock()
		g.closed = nil
		close(opened)
	}()
	if err := g.awaitAll(g.ctx, slices.Collect(maps.Values(earlier)), "move inline data"); err != nil {
		return err
	}
	return f()
}
