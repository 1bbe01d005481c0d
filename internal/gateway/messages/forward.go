package messages

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/api"
)

// Stream names the RPC service that carries one request to its orderer: a frame with an envelope and the request,
// and one back with a failure and the response. Waiting readers would use up the slots of calls.
const Stream = "messages.order"

// forwardLimit bounds a forwarded request. It exceeds api.ChannelWait.
const forwardLimit = time.Minute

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

// bound interrupts a stream's reads and writes when ctx ends or forwardLimit has passed.
func bound(ctx context.Context, conn net.Conn) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, forwardLimit)
	context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	return ctx, cancel
}

func (s *Service) forward(ctx context.Context, to ids.Node, env envelope, req *api.ChannelRequest) (*api.ChannelResponse, error) {
	conn, err := s.cfg.Dial(ctx, to, Stream)
	if errs.Has(err, errs.NotSupported) {
		return nil, errs.E(errs.NotSupported, "", "", "%v leads the file's volume, and does not serve groups and ports", to).WithRemedy("upgrade that node")
	} else if err != nil {
		return nil, errs.E(errs.NotLeader, "", "", "reach %v, which orders the messages: %v", to, err)
	}
	_, cancel := bound(ctx, conn)
	defer cancel()
	defer conn.Close()
	var f failure
	resp := &api.ChannelResponse{}
	if err = writeFrame(conn, env, req); err == nil {
		err = readFrame(conn, &f, resp)
	}
	switch {
	case err != nil:
		return nil, errs.E(errs.Unavailable, "", "", "%v, which orders the messages, has not answered: %v", to, err)
	case f.Text != "":
		return nil, &errs.Error{Class: f.Class, Err: errors.New(f.Text), Remedy: f.Remedy}
	}
	return resp, nil
}

// Serve answers a stream of another storage node.
func (s *Service) Serve(ctx context.Context, _ ids.Node, conn net.Conn) {
	ctx, cancel := bound(ctx, conn)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	var env envelope
	req := &api.ChannelRequest{}
	if readFrame(conn, &env, req) != nil {
		return
	}
	wg.Go(func() {
		io.Copy(io.Discard, conn) // until the caller hangs up
		cancel()
	})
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
	if writeFrame(conn, f, resp) == nil {
		<-ctx.Done() // the caller hangs up when it has read all
	}
}

var errNotLeader = errs.E(errs.NotLeader, "", "", "the leader of the file's volume has changed")
