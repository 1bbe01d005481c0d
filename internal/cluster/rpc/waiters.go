package rpc

import (
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/yamux"
)

// While a yamux session shuts down, its blocked reads and writes spin until it has closed their streams. Hundreds of
// them starve that work, and the rest of the process, for seconds. Only a deadline ends the loop.

// waiters are the streams of a link that are being read or written.
type waiters struct {
	mu      sync.Mutex
	streams map[*yamux.Stream]int
	expired bool
}

// expire makes all reads and writes fail instead of waiting. Data that has arrived can still be read.
func (w *waiters) expire() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.expired = true
	for ys := range w.streams {
		ys.SetDeadline(time.Unix(1, 0))
	}
}

func (w *waiters) enter(ys *yamux.Stream) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.streams == nil {
		w.streams = map[*yamux.Stream]int{}
	}
	if w.streams[ys]++; w.expired {
		ys.SetDeadline(time.Unix(1, 0))
	}
}

// leave returns the operation's error, with a timeout that expire has caused replaced.
func (w *waiters) leave(ys *yamux.Stream, err error) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.streams[ys]--; w.streams[ys] == 0 {
		delete(w.streams, ys)
	}
	if w.expired && errors.Is(err, yamux.ErrTimeout) {
		return yamux.ErrSessionShutdown
	}
	return err
}

// muxStream is a yamux stream that registers with its link's waiters.
type muxStream struct {
	*yamux.Stream
	waiters *waiters
}

func (s muxStream) Read(p []byte) (int, error) {
	s.waiters.enter(s.Stream)
	n, err := s.Stream.Read(p)
	return n, s.waiters.leave(s.Stream, err)
}

func (s muxStream) Write(p []byte) (int, error) {
	s.waiters.enter(s.Stream)
	n, err := s.Stream.Write(p)
	return n, s.waiters.leave(s.Stream, err)
}
