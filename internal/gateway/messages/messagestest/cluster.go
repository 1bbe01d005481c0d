// Package messagestest runs the message services of several nodes inside a test, on the file system of package
// sharefstest. The mount is /unum.
package messagestest

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/gateway/messages"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

// Cluster is a running set of services. It ends with the test.
type Cluster struct {
	FS       *sharefstest.Cluster
	Services []*messages.Service
	leaders  []*leader
}

// leader is one node's belief about who orders.
type leader struct{ index atomic.Int32 }

func (l *leader) Leader(context.Context, ids.Volume) ids.Node { return ids.Node(l.index.Load() + 1) }
func (*leader) ForgetLeader(ids.Volume, ids.Node)             {}

// New starts the nodes. The first one orders.
func New(t testing.TB, nodes int) *Cluster {
	c := &Cluster{FS: sharefstest.NewCluster(t, nodes)}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	t.Cleanup(func() { cancel(); wg.Wait() })
	dial := func(_ context.Context, to ids.Node, _ string) (net.Conn, error) {
		ours, theirs := net.Pipe()
		wg.Go(func() {
			defer theirs.Close()
			c.Services[to-1].Serve(ctx, 0, theirs)
		})
		return ours, nil
	}
	for i, n := range c.FS.Nodes {
		l := &leader{}
		s := messages.New(messages.Config{Self: ids.Node(i + 1), Mount: "/unum", Shared: n.Service, Files: n.Files, Direct: n.Files, Client: n.Client,
			Secret:  func() pki.Secret { return pki.Secret{} },
			Leaders: l, Dial: dial, LocalUID: func(uid uint32) uint32 { return uid }})
		c.Services, c.leaders = append(c.Services, s), append(c.leaders, l)
		wg.Go(func() { s.Run(ctx) })
	}
	return c
}

// Believe makes the node with one index take that with another for the orderer.
func (c *Cluster) Believe(node, orderer int) { c.leaders[node].index.Store(int32(orderer)) }
