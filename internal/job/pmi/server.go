// Package pmi is a server for the Process Management Interface, through which the tasks of an MPI program find each
// other. It speaks the wire protocols of PMI-1 and PMI-2, which MPICH and its derivatives use.
//
// Each node of a step has a Server, and each task a socket to it. Tasks put keys, wait at a barrier, and then get the
// keys of all tasks. Spawning further tasks and publishing names are refused.
package pmi

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"strings"
	"sync"

	"github.com/unum-os/unum/internal/base/wire"
)

const (
	// maxMessage bounds a request, in bytes. A value has at most 1,024, and escapes may double that.
	maxMessage = 4096
	// maxStored bounds the bytes of the keys and values that the tasks of one node put.
	maxStored = 16 << 20
)

// Config describes a step, as one of its nodes sees it.
type Config struct {
	Name   string // of the step's key-value space; it has no blanks or semicolons
	Layout []int  // the number of tasks on each node; ranks are consecutive
	Node   int    // this node's place in Layout
	Single bool   // each task has a server of its own, so the tasks of a node cannot share attributes
	// Exchange contributes data to a numbered round, and returns that of all servers. With one server it is not called.
	Exchange func(round int, data []byte) ([][]byte, error)
}

// Server serves the tasks of one node.
type Server struct {
	cfg  Config
	size int

	mu      sync.Mutex // guards what follows
	keys    map[string]string
	fresh   map[string]string // put here since the last barrier
	attrs   map[string]string // shared by this node's tasks only
	changed chan struct{}     // closed and replaced when attrs changes
	stored  int
	round   *round
}

// round is one passage of the barrier.
type round struct {
	number, arrived int
	done            chan struct{}
	err             error
}

const mappingKey = "PMI_process_mapping"

// NewServer returns a server.
func NewServer(cfg Config) *Server {
	s := &Server{cfg: cfg, keys: map[string]string{mappingKey: mapping(cfg.Layout)}, fresh: map[string]string{}, attrs: map[string]string{},
		changed: make(chan struct{}), round: &round{done: make(chan struct{})}}
	for _, n := range cfg.Layout {
		s.size += n
	}
	return s
}

// mapping describes a layout as blocks of first node, nodes and tasks on each.
func mapping(layout []int) string {
	var b strings.Builder
	for first, next := 0, 0; first < len(layout); first = next {
		for next < len(layout) && layout[next] == layout[first] {
			next++
		}
		fmt.Fprintf(&b, ",(%d,%d,%d)", first, next-first, layout[first])
	}
	return "(vector" + b.String() + ")"
}

// Abort is a task's request to end all tasks with an exit code.
type Abort int

func (a Abort) Error() string {
	return fmt.Sprintf("aborted the MPI program with code %d", int(a))
}

var errMalformed = errors.New("sent a malformed PMI request")

// Serve answers a task until it closes the connection. It calls joined with true when the task has initialized MPI, and
// with false when it has finalized it. After an error, which may be an Abort, the other tasks may wait for ever.
func (s *Server) Serve(ctx context.Context, rank int, conn io.ReadWriter, joined func(bool)) error {
	t := &task{Server: s, ctx: ctx, rank: rank, in: bufio.NewReaderSize(conn, maxMessage), out: conn, joined: joined}
	for {
		serve := t.serve1
		if t.second {
			serve = t.serve2
		}
		if err := serve(); err == errGone {
			return nil
		} else if err != nil {
			return err
		}
	}
}

// errGone says that the task has closed its socket. Its exit code tells the rest.
var errGone = errors.New("the task has gone")

// task is the connection to one task.
type task struct {
	*Server
	ctx    context.Context
	rank   int
	in     *bufio.Reader
	out    io.Writer
	joined func(bool)
	second bool // it speaks PMI-2
}

func (t *task) send(text string) error {
	if _, err := io.WriteString(t.out, text); err != nil {
		return errGone
	}
	return nil
}

// put stores a key of the step or, with node, an attribute of this node.
func (s *Server) put(key, value string, node bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stored += len(key) + len(value) + 1; s.stored > maxStored {
		return fmt.Errorf("has exceeded the %d MiB of PMI keys that a node keeps", maxStored>>20)
	}
	if !node {
		s.keys[key], s.fresh[key] = value, value
		return nil
	}
	s.attrs[key] = value
	close(s.changed)
	s.changed = make(chan struct{})
	return nil
}

func (s *Server) get(key string) (string, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	value, ok := s.keys[key]
	return value, ok
}

// attr returns an attribute of this node, and with wait not before it exists.
func (s *Server) attr(ctx context.Context, key string, wait bool) (string, bool) {
	for {
		s.mu.Lock()
		value, ok := s.attrs[key]
		changed := s.changed
		s.mu.Unlock()
		if ok || !wait {
			return value, ok
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return "", false
		}
	}
}

// barrier returns when all tasks of the step have called it, and this node has their keys.
func (s *Server) barrier(ctx context.Context) error {
	s.mu.Lock()
	r, fresh := s.round, s.fresh
	r.arrived++
	last := s.cfg.Single || r.arrived == s.cfg.Layout[s.cfg.Node]
	if last {
		s.round, s.fresh = &round{number: r.number + 1, done: make(chan struct{})}, map[string]string{}
	}
	s.mu.Unlock()
	if last {
		r.err = s.share(r.number, fresh)
		close(r.done)
	}
	select {
	case <-r.done:
		return r.err
	case <-ctx.Done():
		return errGone
	}
}

func (s *Server) share(round int, fresh map[string]string) error {
	if s.size == 1 || len(s.cfg.Layout) == 1 && !s.cfg.Single {
		return nil
	}
	var pairs [][2][]byte // values need not be text
	for key, value := range fresh {
		pairs = append(pairs, [2][]byte{[]byte(key), []byte(value)})
	}
	pieces, err := s.cfg.Exchange(round, wire.MustMarshal(pairs))
	all := map[string]string{}
	for i := 0; i < len(pieces) && err == nil; i++ {
		pairs = nil
		err = wire.Unmarshal(pieces[i], &pairs)
		for _, p := range pairs {
			all[string(p[0])] = string(p[1])
		}
	}
	if err != nil {
		return fmt.Errorf("cannot reach the MPI tasks on other nodes: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.Copy(s.keys, all)
	return nil
}
