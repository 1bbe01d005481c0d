package rpc

import (
	"bytes"
	"context"
	"testing"

	"github.com/unum-os/unum/internal/base/buffer"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
)

// The memory of a large call is reused only if its handler has borrowed it and not retained it.
func TestBodiesAreReusedOnlyWhenReleased(t *testing.T) {
	n := newLAN(t)
	bodies := make(chan []byte, 1)
	n.start(2, nil, func(e *Endpoint) {
		e.Handle("own", func(_ context.Context, _ ids.Node, _, data []byte) (any, []byte, error) {
			bodies <- data
			return nil, nil, nil
		})
		for _, method := range []string{"retain", "borrow"} {
			e.HandleBorrowing(method, func(_ context.Context, _ ids.Node, _ []byte, data *buffer.Buffer) (any, []byte, error) {
				if method == "retain" {
					data.Retain()
				}
				bodies <- data.Data
				return nil, nil, nil
			})
		}
	})
	caller := n.start(1, nil, nil)
	if got := caller.Delivered(2); got != 0 {
		t.Errorf("%d bytes were delivered before the first call", got)
	}
	block := bytes.Repeat([]byte{7}, ids.MaxBlock)
	for method, kept := range map[string]bool{"own": true, "retain": true, "borrow": false} {
		if _, err := caller.Call(t.Context(), 2, method, nil, block, nil); err != nil {
			t.Fatal(err)
		}
		if bytes.Equal(<-bodies, block) != kept {
			t.Errorf("%s: want the body kept: %v", method, kept)
		}
	}
	testenv.Await(t, "the blocks count as delivered", func() bool { return caller.Delivered(2) >= 3*ids.MaxBlock })
}
