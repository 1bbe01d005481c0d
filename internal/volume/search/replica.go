package search

import (
	"context"
	"io"
	"net"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/find"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/walk"
)

// stream is the RPC service that searches one volume: a frame with a find.Search, then frames with batches.
const stream = "volume.find"

const (
	// batchResults is how many results a batch holds at most.
	batchResults = 1000
	// batchBytes is the size of paths at which a batch is sent.
	batchBytes = 256 << 10
	// syncLimit bounds the wait for pending writes, and for a replica to catch up: longer than an election.
	syncLimit = 10 * time.Second
	// volumeLimit bounds the search of one volume, because its view keeps obsolete metadata on disk.
	volumeLimit = time.Hour
)

type batch struct {
	Matches  []find.Match   `cbor:"1,keyasint,omitempty"`
	Volumes  []walk.Start   `cbor:"2,keyasint,omitempty"`
	Problems []problem      `cbor:"3,keyasint,omitempty"`
	Last     bool           `cbor:"4,keyasint,omitempty"`
	Failure  *problem       `cbor:"5,keyasint,omitempty"` // why the last batch came early
	At       *walk.Position `cbor:"6,keyasint,omitempty"` // up to which the results are sent, if the search has begun
}

func (b *batch) results() int { return len(b.Matches) + len(b.Volumes) + len(b.Problems) }

// problem is a path that was not searched.
type problem struct {
	Path  string     `cbor:"1,keyasint,omitempty"`
	Class errs.Class `cbor:"2,keyasint"`
	Text  string     `cbor:"3,keyasint"`
}

func newProblem(path string, err error) *problem {
	p := &problem{path, errs.ClassOf(err), api.Text(err.Error())}
	if p.aboutPath() {
		p.Text = p.Class.Errno().Error()
	}
	return p
}

// aboutPath reports whether every replica would answer alike.
func (p *problem) aboutPath() bool {
	return p.Class == errs.NotFound || p.Class == errs.NotDir || p.Class == errs.Permission
}

// serve searches the local replica of one volume for another node, or for this one.
func (sv *Service) serve(ctx context.Context, _ ids.Node, conn net.Conn) {
	defer conn.Close()
	ctx, cancel := context.WithTimeoutCause(ctx, volumeLimit, errs.E(errs.Timeout, "", "", "the search of this volume took more than %v", volumeLimit))
	defer cancel()
	// The caller gets a moment to read why the search has ended.
	context.AfterFunc(ctx, func() { conn.SetDeadline(time.Now().Add(syncLimit)) })
	var req find.Search
	if f, err := wire.ReadFrame(conn, wire.MaxFrame); err != nil || wire.Unmarshal(f.Header, &req) != nil {
		return
	}
	go func() {
		io.Copy(io.Discard, conn) // until the caller hangs up
		cancel()
	}()
	out := &sender{conn: conn, turns: sv.turns}
	err := sv.within(ctx, func(ctx context.Context) error { return sv.cfg.Replicas.Sync(ctx, req.From.Volume) })
	if err == nil {
		err = sv.cfg.Replicas.View(req.From.Volume, func(v meta.View) error {
			v, err := v.Visible()
			if err != nil {
				return err
			}
			sv.turns <- struct{}{}
			defer func() { <-sv.turns }()
			return req.Run(ctx, v, out)
		})
	}
	if out.Last = true; err != nil {
		out.Failure = newProblem(req.From.Path, err)
	}
	_ = out.write() // the caller notices a missing last batch
}

// sender is the find.Sink that writes batches to a stream. Its search holds a turn.
type sender struct {
	batch
	conn  net.Conn
	turns chan struct{}
	bytes int
}

func (s *sender) Match(m find.Match) {
	s.Matches, s.bytes = append(s.Matches, m), s.bytes+len(m.Path)
}

func (s *sender) Volume(next walk.Start) {
	s.Volumes, s.bytes = append(s.Volumes, next), batchBytes // at once, so that its search runs beside this one
}

func (s *sender) Unreadable(path string, why error) {
	s.Problems, s.bytes = append(s.Problems, *newProblem(path, why)), s.bytes+len(path)
}

func (s *sender) Reached(at *walk.Position) error {
	if s.At = at; s.bytes < batchBytes && s.results() < batchResults {
		return nil
	}
	<-s.turns // a slow reader delays nobody else, and long searches alternate
	defer func() { s.turns <- struct{}{} }()
	return s.write()
}

func (s *sender) write() error {
	err := wire.WriteFrame(s.conn, 0, wire.MustMarshal(&s.batch), nil)
	s.batch, s.bytes = batch{Matches: s.Matches[:0]}, 0
	return err
}
