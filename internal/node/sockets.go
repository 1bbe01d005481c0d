package node

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/sockets"
	"github.com/unum-os/unum/internal/volume/usermount"
)

const (
	// methodSocketLive is sockets.Service.Live for a client node: socketLiveRequest -> bool.
	methodSocketLive = server.UntrustedPrefix + "socket.live"
	// socketLiveLimit bounds one such call.
	socketLiveLimit = 5 * time.Second
	// socketLiveCost is the work that it is charged as.
	socketLiveCost = 5 * time.Millisecond
)

type socketLiveRequest struct {
	Proof principal.Proof `cbor:"1,keyasint"`
	Inode ids.Inode       `cbor:"2,keyasint"`
	Born  int64           `cbor:"3,keyasint"` // shows that the user could look the file up
}

// openSockets builds what connects Unix sockets across nodes, after openFiles. openMount adds its layer.
func (n *Node) openSockets(*cleanup) error {
	n.fs.sockets = sockets.New(sockets.Config{RPC: n.ep, Files: n.fs.direct, Accounts: n.fs.people, Patience: n.catalog.Patience, Log: n.part("sockets"),
		JobState: func(id ids.Job) (jobstate.State, error) { j, err := n.state.View().Job(id); return j.State, err }, Committed: n.committedAttr,
		Gone: func(p ids.Node, limit time.Duration) bool {
			if m, known := n.catalog.Known()[p]; known && !m.State.Belongs() {
				return true
			}
			if n.tracker.Alive(p) {
				return false
			}
			silence, _ := n.tracker.Silence(p)
			return silence >= limit
		}})
	n.ep.Handle(methodSocketLive, n.serveSocketLive)
	return nil
}

func (n *Node) committedAttr(ctx context.Context, ino ids.Inode) (a meta.Attr, err error) {
	if v := ino.Volume(); v != 0 {
		err = n.catalog.FindVolume(ctx, v)
	}
	if err == nil {
		err = n.replicas.Sync(ctx, ino.Volume())
	}
	if err == nil {
		err = n.replicas.View(ino.Volume(), func(v meta.View) (err error) { a, err = v.GetAttr(ino); return err })
	}
	return a, err
}

func (n *Node) serveSocketLive(ctx context.Context, from ids.Node, req, _ []byte) (any, []byte, error) {
	ctx, cancel := context.WithTimeout(ctx, socketLiveLimit)
	defer cancel()
	var q socketLiveRequest
	if err := n.gate.AdmitWork(from, socketLiveCost, false); err != nil {
		return nil, nil, err
	}
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	if _, err := n.gate.IdentifyUser(ctx, from, q.Proof); err != nil {
		return nil, nil, err
	}
	live, err := n.fs.sockets.Live(ctx, q.Inode, q.Born)
	return live, nil, err
}

// askSocketLive returns the sockets.LiveFunc of a client node.
func (n *Node) askSocketLive(u *usermount.User, s *usermount.Stack) sockets.LiveFunc {
	return func(ctx context.Context, node ids.Inode, born int64) (live bool, err error) {
		q := socketLiveRequest{u.Proof(), s.Offline.Inode(s.Sessions.Inode(node)), born}
		for _, p := range n.tracker.Reachable() {
			call, cancel := context.WithTimeout(ctx, socketLiveLimit)
			_, err = n.ep.Call(call, p, methodSocketLive, q, nil, &live)
			if cancel(); err == nil {
				return live, nil
			}
		}
		if s.Offline.Manages(node.Volume()) { // disconnected work must go on
			return false, nil
		}
		return false, errs.E(errs.Unavailable, "remove a socket", "", "no storage node says whether its server is alive")
	}
}
