package multiraft

import (
	"context"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// slowLink delays each message by a tick. A follower's read takes four messages, which is longer than readRetryTicks.
type slowLink struct {
	Transport
	delay time.Duration
}

func (l slowLink) Send(to ids.Node, msg []byte) error {
	time.AfterFunc(l.delay, func() { _ = l.Transport.Send(to, msg) })
	return nil
}

func TestReadOverSlowLinks(t *testing.T) {
	n := newNetwork()
	n.more = func(c *Config) {
		c.Tick = 40 * time.Millisecond
		c.Transport = slowLink{c.Transport, c.Tick}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for _, nd := range three(t, n) {
		if _, err := nd.h.Group(tg).ReadIndex(ctx); err != nil {
			t.Fatal(err)
		}
	}
}
