// Package socketlive lets a client node ask whether a Unix socket in the shared file system has a live server, which the
// client must know before it removes the socket's name.
package socketlive

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/sockets"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/volume/usermount"
)

const (
	// method is sockets.Service.Live for a client node: request -> bool.
	method = server.UntrustedPrefix + "socket.live"
	// callLimit bounds one such call.
	callLimit = 5 * time.Second
	// callCost is the work that it is charged as.
	callCost = 5 * time.Millisecond
)

type request struct {
	Proof principal.Proof `cbor:"1,keyasint"`
	Inode ids.Inode       `cbor:"2,keyasint"`
	Born  int64           `cbor:"3,keyasint"` // shows that the user could look the file up
}

// Serve makes a server node answer client nodes.
func Serve(ep *rpc.Endpoint, gate *access.Gate, isLive sockets.LiveFunc) {
	ep.Handle(method, func(ctx context.Context, from ids.Node, req, _ []byte) (any, []byte, error) {
		ctx, cancel := context.WithTimeout(ctx, callLimit)
		defer cancel()
		var q request
		if err := gate.AdmitWork(from, callCost, false); err != nil {
			return nil, nil, err
		}
		if err := wire.Unmarshal(req, &q); err != nil {
			return nil, nil, err
		}
		if _, err := gate.IdentifyUser(ctx, from, q.Proof); err != nil {
			return nil, nil, err
		}
		live, err := isLive(ctx, q.Inode, q.Born)
		return live, nil, err
	})
}

// Ask returns the sockets.LiveFunc of a client node.
func Ask(ep *rpc.Endpoint, tracker *members.Tracker, u *usermount.User, s *usermount.Stack) sockets.LiveFunc {
	return func(ctx context.Context, node ids.Inode, born int64) (live bool, err error) {
		q := request{u.Proof(), s.Offline.Inode(s.Sessions.Inode(node)), born}
		for _, p := range tracker.Reachable() {
			call, cancel := context.WithTimeout(ctx, callLimit)
			_, err = ep.Call(call, p, method, q, nil, &live)
			if cancel(); err == nil {
				return live, nil
			}
		}
		if s.Offline.Manages(node.Volume()) { // disconnected work must go on
			return false, nil
		}
		return false, errs.E(errs.Unavailable, "remove a socket", "", "no server node says whether its server is alive")
	}
}
