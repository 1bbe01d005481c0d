package messages

import (
	"bytes"
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/api"
)

// Stream names the RPC service that carries requests to their orderers, one at a time: a frame with an envelope and
// the request, and one back with a failure and the response. Waiting readers would use up the slots of calls.
const Stream = "messages.order"

const (
	// forwardLimit bounds a forwarded request. It exceeds api.ChannelWait.
	forwardLimit = time.Minute
	// idleLimit is how long a stream is kept for another request. It is short, because a failure of a kept stream
	// leaves the request's outcome unknown.
	idleLimit = 100 * time.Millisecond
)

// failure is an error, unless its text is empty.
type failure struct {
	Class  errs.Class `cbor:"1,keyasint,omitempty"`
	Text   string     `cbor:"2,keyasint,omitempty"`
	Remedy string     `cbor:"3,keyasint,omitempty"`
}

func writeFrame(conn net.Conn, header any, body proto.Message) error {
	b, err := proto.Marshal(body)
	if err != nil {
		return err
	}
	var frame bytes.Buffer // one write is one packet
	if err := wire.WriteFrame(&frame, 0, wire.MustMarshal(header), b); err != nil {
		return err
	}
	_, err = conn.Write(frame.Bytes())
	return err
}

func readFrame(conn net.Conn, header any, body proto.Message) error {
	f, err := wire.ReadFrame(conn, wire.MaxFrame)
	if err != nil {
		return err
	}
	return errors.Join(wire.Unmarshal(f.Header, header), proto.Unmarshal(f.Body, body))
}

// interrupt ends a stream's reads and writes when ctx ends.
func interrupt(ctx context.Context, conn net.Conn) (stop func() bool) {
	return context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
}

// idleStream waits for another request until its timer closes it.
type idleStream struct {
	conn  net.Conn
	timer *time.Timer
}

// stream returns an idle stream if there is one, because opening another costs a round trip.
func (s *Service) stream(ctx context.Context, to ids.Node) (net.Conn, error) {
	s.mu.Lock()
	if n := len(s.idle[to]) - 1; n >= 0 && s.idle[to][n].timer.Stop() {
		defer s.mu.Unlock()
		conn := s.idle[to][n].conn
		s.idle[to] = s.idle[to][:n]
		return conn, nil
	}
	delete(s.idle, to) // the older ones have expired too
	s.mu.Unlock()
	return s.cfg.Dial(ctx, to, Stream)
}

func (s *Service) forward(ctx context.Context, to ids.Node, env envelope, req *api.ChannelRequest) (*api.ChannelResponse, error) {
	conn, err := s.stream(ctx, to)
	if err != nil {
		return nil, errs.E(errs.NotLeader, "", "", "reach %v, which orders the messages: %v", to, err)
	}
	ctx, cancel := context.WithTimeout(ctx, forwardLimit)
	defer cancel()
	stop := interrupt(ctx, conn)
	var f failure
	resp := &api.ChannelResponse{}
	if err = writeFrame(conn, env, req); err == nil {
		err = readFrame(conn, &f, resp)
	}
	if stop() && err == nil {
		s.mu.Lock()
		s.idle[to] = append(s.idle[to], idleStream{conn, time.AfterFunc(idleLimit, func() { conn.Close() })})
		s.mu.Unlock()
	} else {
		conn.Close()
	}
	switch {
	case err != nil:
		return nil, errs.E(errs.Unavailable, "", "", "%v, which orders the messages, has not answered: %v", to, err)
	case f.Text != "":
		return nil, &errs.Error{Class: f.Class, Err: errors.New(f.Text), Remedy: f.Remedy}
	}
	return resp, nil
}

// Serve answers a stream of another storage node. It keeps reading, so that a request ends when its caller hangs up.
func (s *Service) Serve(ctx context.Context, _ ids.Node, conn net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	interrupt(ctx, conn)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for {
		var env envelope
		req := &api.ChannelRequest{}
		if readFrame(conn, &env, req) != nil {
			return
		}
		wg.Wait()
		wg.Go(func() {
			if s.answer(ctx, conn, env, req) != nil {
				cancel()
			}
		})
	}
}

func (s *Service) answer(ctx context.Context, conn net.Conn, env envelope, req *api.ChannelRequest) error {
	var resp *api.ChannelResponse
	var f failure
	err := error(errNotLeader)
	if s.cfg.Leaders.Leader(ctx, env.Ino.Volume()) == s.cfg.Self {
		resp, err = s.order(ctx, env, req)
	}
	if err != nil {
		f.Class, f.Text = errs.ClassOf(err), errs.Line(err)
		if e, ok := errors.AsType[*errs.Error](err); ok {
			f.Remedy = e.Remedy
		}
	}
	return writeFrame(conn, f, resp)
}

var errNotLeader = errs.E(errs.NotLeader, "", "", "the leader of the file's volume has changed")
