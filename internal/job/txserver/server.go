// Package txserver is the daemon's side of unum tx. It ties a transaction to its view, its one job, and the API
// call that holds it.
//
// A transaction commits only if its job has succeeded, all the job's processes have ended, and the caller then asks
// for it. Until then, the end of the call or of the daemon aborts it and kills the job. What it has written then
// becomes lost changes.
//
// The caller may be on another node, which forwards its call (remote.go). unum tx --agree holds several transactions
// in that way, and compares them before it commits one (compare.go).
//
// Server.mu is a leaf; a view takes it under its own lock.
package txserver

import (
	"context"
	"log/slog"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/tx"
	"github.com/unum-os/unum/internal/fs/tx/txfs"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

const (
	// maxOpen bounds the open transactions of a node, and maxOpenByUser those of one user. Each has a FUSE connection
	// and buffers up to about 40 MiB of content.
	maxOpen       = 32
	maxOpenByUser = 16
	// maxMemory bounds the metadata of all their views, in bytes, and maxMemoryByUser that of one user's.
	maxMemory       = 1 << 30
	maxMemoryByUser = 512 << 20
	// maxRequests is how many FUSE requests of one transaction run at once.
	maxRequests = 16
)

// Config is what New needs.
type Config struct {
	Self   ids.Node
	RPC    RPC
	Engine *tx.Manager
	// Resolve finds a node by its name. Place chooses a node for a user's command.
	Resolve func(name string) (ids.Node, error)
	Place   func(ctx context.Context, uid uint32, notOn []ids.Node) (ids.Node, error)
	// Lost keeps the files of transactions that do not commit.
	Lost *lostfound.Store
	// View lacks the fields that differ for each transaction.
	View txfs.Config
	// Local gives a view this machine's user and group IDs.
	Local func(vfs.Tree) vfs.Tree
	Mount string
	Log   *slog.Logger
}

// Server implements the control API's service Transactions, and agent.Transactions.
type Server struct {
	api.UnimplementedTransactionsServer
	cfg Config

	mu   sync.Mutex
	open []*transaction
}

// transaction is an open transaction. Its fields are guarded by Server.mu.
type transaction struct {
	owner  caller
	memory int

	id       string // empty until it has a view and a mount
	view     *txfs.View
	mount    *fusefs.Detached
	isolated bool // see driver.Spec

	sandbox                       int           // of its job while that runs
	exited                        chan struct{} // closed when that has ended
	entered, succeeded, inputRead bool
}

// New returns a server, which also serves the other nodes.
func New(cfg Config) *Server {
	s := &Server{cfg: cfg}
	cfg.RPC.HandleStream(service, s.serve)
	return s
}

// usage returns the number of a user's transactions, their memory, and everyone's. The caller holds s.mu.
func (s *Server) usage(uid uint32) (count, own, all int) {
	for _, t := range s.open {
		if all += t.memory; t.owner.UID == uid {
			count, own = count+1, own+t.memory
		}
	}
	return count, own, all
}

func (s *Server) add(owner caller) (*transaction, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if count, _, _ := s.usage(owner.UID); count >= maxOpenByUser || len(s.open) >= maxOpen {
		return nil, errs.E(errs.Busy, "", "", "this node has %d open transactions, %d of them yours; the limits are %d and %d", len(s.open), count, maxOpen, maxOpenByUser)
	}
	t := &transaction{owner: owner, exited: make(chan struct{})}
	s.open = append(s.open, t)
	return t, nil
}

func (s *Server) remove(t *transaction) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open = slices.DeleteFunc(s.open, func(o *transaction) bool { return o == t })
}

// resize is txfs.Config.Memory. Only the transaction that grows beyond a limit fails.
func (s *Server) resize(t *transaction, memory int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch _, own, all := s.usage(t.owner.UID); {
	case own-t.memory+memory > maxMemoryByUser:
		return errs.E(errs.NoSpace, "", "", "the transaction is too large: the metadata of your transactions on this node exceeds %d MiB", maxMemoryByUser>>20)
	case all-t.memory+memory > maxMemory:
		return errs.E(errs.NoSpace, "", "", "the metadata of all transactions on this node exceeds %d MiB", maxMemory>>20)
	}
	t.memory = memory
	return nil
}

// find returns an open transaction or nil. The caller holds s.mu.
func (s *Server) find(id string) *transaction {
	if i := slices.IndexFunc(s.open, func(t *transaction) bool { return t.id == id }); i >= 0 && id != "" {
		return s.open[i]
	}
	return nil
}

// Enter implements agent.Transactions.
func (s *Server) Enter(id string, home ids.Node, uid uint32, sandbox int, spec *driver.Spec) (<-chan struct{}, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.find(id)
	if t == nil || t.owner.Home != home || t.owner.Local != uid || t.entered {
		return nil, errs.E(errs.NotFound, "", "", "you have no such transaction that waits for its command")
	}
	t.entered, t.sandbox = true, sandbox
	view, err := t.mount.File()
	spec.View, spec.Isolated = view, t.isolated
	return t.view.Doomed(), err
}

// Exited implements agent.Transactions.
func (s *Server) Exited(id string, succeeded, inputRead bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.find(id); t != nil && t.sandbox != 0 {
		close(t.exited)
		t.sandbox, t.succeeded, t.inputRead = 0, succeeded, inputRead
	}
}

// Admit refuses the control socket to the processes of transactions: what the daemon did for them could not be undone.
func (s *Server) Admit(peer socket.Cred) error {
	var sandboxes []int
	s.mu.Lock()
	for _, t := range s.open {
		if t.sandbox != 0 {
			sandboxes = append(sandboxes, t.sandbox)
		}
	}
	s.mu.Unlock()
	if len(sandboxes) == 0 || !slices.Contains(sandboxes, procinfo.Sandbox(peer.PID)) {
		return nil
	}
	return errs.E(errs.Permission, "", "", "unum cannot be used inside a transaction, because it would act outside of it").
		WithRemedy("run the command directly, or after unum tx has ended")
}
