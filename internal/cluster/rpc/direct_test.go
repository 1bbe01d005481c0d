package rpc

import (
	"bytes"
	"encoding/binary"
	"runtime"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// A sender fills the socket of a peer that reads nothing. It must not block, and the frame that the socket took only in
// part must arrive whole, although nothing follows it.
func TestDirectSendsFillTheSocket(t *testing.T) {
	n := newLAN(t)
	a := n.start(1, nil, nil)
	got := make(chan []byte)
	n.start(2, nil, func(e *Endpoint) {
		e.HandleCast("say", func(_ ids.Node, _, data []byte) {
			select {
			case got <- data:
			case <-t.Context().Done():
			}
		})
	})
	message := func(i int) []byte { return bytes.Repeat(binary.BigEndian.AppendUint32(nil, uint32(i)), 3001) }
	expect := func(i int) {
		t.Helper()
		select {
		case data := <-got:
			if !bytes.Equal(data, message(i)) {
				t.Fatalf("cast %d is damaged or out of order", i)
			}
		case <-time.After(time.Minute):
			t.Fatalf("cast %d is lost", i)
		}
	}
	if err := a.Cast(2, "say", nil, message(0)); err != nil {
		t.Fatal(err)
	}
	expect(0)
	lane := a.peer(2).lanes[laneCast]
	lane.mu.Lock()
	l := lane.link
	lane.mu.Unlock()
	sent := 1
	for idle := 0; idle < 100; {
		f := frame{typ: frameCast, header: wire.MustMarshal(callHeader{Method: "say"}), body: message(sent)}
		if l.sendDirect(f) {
			sent, idle = sent+1, 0
		} else if idle++; sent == 1 { // the writer has not finished the first
			idle = 0
			runtime.Gosched()
		}
	}
	for i := 1; i < sent; i++ {
		expect(i)
	}
}

func TestQueueHasOneWriter(t *testing.T) {
	q := newQueue(1 << 10)
	if !q.claim() || q.claim() {
		t.Fatal("an idle queue must have exactly one claim")
	}
	q.put(frame{typ: framePing}, false)
	done := make(chan struct{})
	close(done)
	if q.take(done, nil) != nil {
		t.Error("the writer took a frame during a direct send")
	}
	if q.release(); q.claim() {
		t.Error("a direct send overtook a queued frame")
	}
	if len(q.take(done, nil)) != 1 || q.claim() {
		t.Error("a direct send overtook a frame that is being written")
	}
	if q.take(done, nil); !q.claim() {
		t.Error("the queue is not idle when the writer waits")
	}
}
