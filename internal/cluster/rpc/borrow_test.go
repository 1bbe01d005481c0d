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
	block := bytes.Repeat([]byte{7}, ids.MaxBlock)
	for method, kept := range map[string]bool{"own": true, "retain": true, "borrow": false} {
		if _, err := caller.Call(t.Context(), 2, method, nil, block, nil); err != nil {
			t.Fatal(err)
		}
		if bytes.Equal(<-bodies, block) != kept {
			t.Errorf("%s: want the body kept: %v", method, kept)
		}
	}
}

// Requests for reads share the bulk lane. They must not make a put that waits for the peer's disk seem to advance.
func TestOnlyLargeCallsCountAsDelivered(t *testing.T) {
	n := newLAN(t)
	n.start(2, nil, func(e *Endpoint) {
		e.Handle("m", func(context.Context, ids.Node, []byte, []byte) (any, []byte, error) { return nil, nil, nil })
	})
	caller := n.start(1, nil, func(e *Endpoint) { e.Bulk("m") })
	call := func(size int) {
		if _, err := caller.Call(t.Context(), 2, "m", nil, make([]byte, size), nil); err != nil {
			t.Fatal(err)
		}
	}
	if call(100); caller.Delivered(2) != 0 {
		t.Errorf("%d bytes were delivered before the first large call", caller.Delivered(2))
	}
	call(ids.MaxBlock)
	testenv.Await(t, "the block counts as delivered", func() bool { return caller.Delivered(2) >= ids.MaxBlock })
	for range 10 {
		call(bulkFrom / 2)
	}
	if got := caller.Delivered(2); got > ids.MaxBlock+bulkFrom {
		t.Errorf("%d bytes count as delivered after one block and some small calls", got)
	}
}
