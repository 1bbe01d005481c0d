package txserver

import (
	"context"
	"net"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/api"
)

// A node holds a transaction for a caller on another node for as long as a stream between the two lasts. Each frame's
// body is a message of Transactions.Run, and the header of the first is the caller.

const (
	service = "tx.run"
	// helloLimit is how long a new stream may take to deliver its first frame.
	helloLimit = 10 * time.Second
	// maxRefusals is how many nodes may fail to begin a transaction before its caller gets the error.
	maxRefusals = 3
)

// RPC connects the nodes.
type RPC interface {
	Dial(ctx context.Context, to ids.Node, service string) (net.Conn, error)
	HandleStream(service string, h func(ctx context.Context, from ids.Node, c net.Conn))
}

// caller is a user, for whom the node Home vouches.
type caller struct {
	UID   uint32   `cbor:"1,keyasint"`           // in the cluster
	Also  []uint32 `cbor:"2,keyasint,omitempty"` // see socket.Cred
	Local uint32   `cbor:"3,keyasint"`           // on Home
	Home  ids.Node `cbor:"-"`
}

func writeMessage(c net.Conn, header []byte, m proto.Message) error {
	body, err := proto.Marshal(m)
	if err != nil {
		return err
	}
	return wire.WriteFrame(c, 0, header, body)
}

func readMessage(c net.Conn, m proto.Message) (header []byte, err error) {
	f, err := wire.ReadFrame(c, wire.MaxFrame)
	if err != nil {
		return nil, err
	}
	return f.Header, proto.Unmarshal(f.Body, m)
}

// forward has the node that a request chooses hold the transaction, and relays the call's messages.
func (s *Server) forward(local call, who caller, begin *api.TransactionRequest) error {
	ctx, cancel := context.WithCancel(local.Context())
	defer cancel()
	conn, node, resp, err := s.place(ctx, who, begin)
	if err != nil {
		return err
	}
	go func() { // ends with the call
		for {
			if req, err := local.Recv(); err != nil || writeMessage(conn, nil, req) != nil {
				if err != nil { // otherwise the last response may still be unread
					cancel()
				}
				return
			}
		}
	}()
	resp.Node = node.String() // the client shows this name, and starts the command by it
	if _, err := s.cfg.Resolve(resp.Node); errs.Has(err, errs.Invalid) {
		resp.Node = node.ExactName()
	}
	for {
		if err := local.Send(resp); err != nil || resp.Outcome != api.TransactionResponse_NONE {
			return err
		}
		resp = &api.TransactionResponse{}
		if _, err := readMessage(conn, resp); err != nil {
			return errs.E(errs.Unavailable, "", "", "the connection to node %v was lost", node)
		}
	}
}

// place begins a transaction on a node. The connection ends with ctx.
func (s *Server) place(ctx context.Context, who caller, begin *api.TransactionRequest) (_ net.Conn, node ids.Node, _ *api.TransactionResponse, err error) {
	var notOn []ids.Node
	for _, name := range begin.NotOn {
		if node, err = s.cfg.Resolve(name); err != nil {
			return nil, 0, nil, err
		}
		notOn = append(notOn, node)
	}
	var only ids.Node
	if begin.On != "" {
		if only, err = s.cfg.Resolve(begin.On); err != nil {
			return nil, 0, nil, err
		} else if slices.Contains(notOn, only) {
			return nil, 0, nil, errs.E(errs.Invalid, "", "", "node %v is named twice", only)
		}
	}
	var refusal error
	for range maxRefusals {
		if node = only; only == 0 {
			if node, err = s.cfg.Place(ctx, who.UID, notOn); err != nil && refusal == nil {
				return nil, 0, nil, err
			} else if err != nil {
				break
			}
		}
		conn, resp, err := s.beginOn(ctx, node, who, begin)
		if err == nil {
			return conn, node, resp, nil
		}
		if refusal, notOn = errs.Wrap(err, "", "node "+node.String()), append(notOn, node); only != 0 || ctx.Err() != nil {
			break
		}
	}
	return nil, 0, nil, refusal
}

func (s *Server) beginOn(ctx context.Context, node ids.Node, who caller, begin *api.TransactionRequest) (net.Conn, *api.TransactionResponse, error) {
	conn, err := s.cfg.RPC.Dial(ctx, node, service)
	if errs.Has(err, errs.NotSupported) {
		return nil, nil, errs.E(errs.NotSupported, "", "", "it runs no transactions")
	} else if err != nil {
		return nil, nil, err
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	resp := &api.TransactionResponse{}
	if err = writeMessage(conn, wire.MustMarshal(who), begin); err == nil {
		_, err = readMessage(conn, resp)
	}
	if err == nil && resp.Outcome != api.TransactionResponse_NONE {
		err = errs.E(errs.Busy, "", "", "%s", resp.Reason)
	}
	if err != nil {
		conn.Close()
		return nil, nil, err
	}
	return conn, resp, nil
}

// remoteCall is the far end of forward.
type remoteCall struct {
	ctx      context.Context // ends with the stream
	conn     net.Conn
	requests chan *api.TransactionRequest
}

func (c *remoteCall) Context() context.Context { return c.ctx }
func (c *remoteCall) Send(resp *api.TransactionResponse) error {
	return writeMessage(c.conn, nil, resp)
}

func (c *remoteCall) Recv() (*api.TransactionRequest, error) {
	select {
	case req := <-c.requests:
		return req, nil
	case <-c.ctx.Done():
		return nil, c.ctx.Err()
	}
}

// serve holds a transaction for another node's caller.
func (s *Server) serve(ctx context.Context, from ids.Node, conn net.Conn) {
	defer conn.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() })
	begin, who := &api.TransactionRequest{}, caller{Home: from}
	slow := time.AfterFunc(helloLimit, cancel)
	header, err := readMessage(conn, begin)
	if slow.Stop(); err != nil || wire.Unmarshal(header, &who) != nil {
		return
	}
	c := &remoteCall{ctx, conn, make(chan *api.TransactionRequest, 1)} // an abort can follow an unanswered step
	go func() {
		defer cancel()
		for {
			req := &api.TransactionRequest{}
			if _, err := readMessage(conn, req); err != nil {
				return
			}
			select {
			case c.requests <- req:
			case <-ctx.Done():
			}
		}
	}()
	resp, err := s.hold(c, who, begin)
	if err != nil {
		resp = &api.TransactionResponse{Outcome: api.TransactionResponse_FAILED, Reason: api.Text(errs.Line(err))}
	}
	_ = c.Send(resp) // the caller sees a lost connection otherwise
}
