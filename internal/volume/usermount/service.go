package usermount

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/members"
)

// checkEvery is how often a mount that has failed is tried again.
const checkEvery = 2 * time.Second

// Config holds the dependencies of a Service.
type Config struct {
	Mount   string
	Log     *slog.Logger
	Dir     datadir.Dir
	Logins  *access.Logins
	Tracker *members.Tracker
	Node    string // names this node, for fusefs.Inherit
	// Open builds a Stack without starting it. The Keep may have the previous daemon's mount.
	Open func(*User, *fusefs.Keep) (*Stack, error)
}

// Service mounts and unmounts the file system as users log in and out.
type Service struct {
	cfg Config

	mu      sync.Mutex // serializes changes of the fields below
	running bool
	owner   atomic.Pointer[User]
	stack   atomic.Pointer[Stack]
	failure atomic.Pointer[error]
}

// ownerRecord is the content of datadir.FileOwner.
type ownerRecord struct {
	Account uint32          `cbor:"1,keyasint"`
	Proof   principal.Proof `cbor:"2,keyasint"` // names the user after the login has ended
}

// New creates the Service, after the logins have been loaded.
func New(cfg Config) *Service {
	sv := &Service{cfg: cfg}
	var r ownerRecord
	var l *access.Login
	err := cfg.Dir.LoadRecord(datadir.FileOwner, &r)
	if err == nil {
		l, err = cfg.Logins.Parse(r.Proof)
	}
	if err == nil {
		sv.owner.Store(newUser(r.Account, l))
	} else if !errors.Is(err, fs.ErrNotExist) {
		cfg.Log.Warn("cannot read who owns the mount", "err", err)
	}
	return sv
}

// Owner returns the user whom the file system belongs to, or nil.
func (sv *Service) Owner() *User { return sv.owner.Load() }

// Stack returns the mounted file system, or nil.
func (sv *Service) Stack() *Stack { return sv.stack.Load() }

// Failure returns why the owner's file system could not be mounted, or nil.
func (sv *Service) Failure() error {
	if err := sv.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// Ended reports whether the owner must log in again.
func (sv *Service) Ended() bool {
	u := sv.Owner()
	return u != nil && sv.cfg.Logins.Of(u.Account.UID) == nil
}

// Hold calls f with the owner, or nil. Nothing is mounted or unmounted meanwhile.
func (sv *Service) Hold(f func(*User) error) error {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	return f(sv.Owner())
}

// Settle flushes all pending changes.
func (sv *Service) Settle(ctx context.Context) error {
	if s := sv.Stack(); s != nil {
		if err := s.Sessions.AwaitReleased(ctx); err != nil {
			return err
		}
		return s.Files.Settle(ctx)
	}
	return nil
}

// Run keeps the mount in step with the logins until ctx ends.
func (sv *Service) Run(ctx context.Context) error {
	for {
		changed, running := sv.cfg.Logins.Changed(), ctx.Err() == nil
		sv.mu.Lock()
		sv.running = running
		sv.reconcile()
		sv.mu.Unlock()
		if !running {
			return nil
		}
		select {
		case <-changed:
		case <-time.After(checkEvery):
		case <-ctx.Done():
		}
	}
}

// Await returns the mount point when it is there for an account that has just logged in, or says why it is not.
func (sv *Service) Await(account uint32) (string, error) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sv.reconcile()
	switch u := sv.Owner(); {
	case sv.Failure() != nil:
		return "", sv.Failure()
	case u == nil || sv.Stack() == nil:
		return "", errs.E(errs.Unavailable, "mount", sv.cfg.Mount, "the daemon is starting or stopping")
	case u.Account.UID != account:
		return "", errs.E(errs.Busy, "mount", sv.cfg.Mount, "it belongs to local uid %d, logged in as %s, until that account runs unum logout", u.Account.UID, u.Name)
	}
	return sv.cfg.Mount, nil
}

// Logout ends an account's login, after unmounting its file system.
func (sv *Service) Logout(account uint32) error {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if u := sv.Owner(); u == nil || u.Account.UID != account {
		return sv.cfg.Logins.Logout(account)
	}
	defer sv.reconcile()
	sv.unmount()
	if err := sv.cfg.Dir.RemoveRecord(datadir.FileOwner); err != nil {
		return err
	}
	sv.owner.Store(nil)
	if err := sv.cfg.Logins.Logout(account); !errs.Has(err, errs.NotFound) { // it may have been revoked
		return err
	}
	return nil
}

// reconcile makes the mount match the logins. The caller holds sv.mu.
func (sv *Service) reconcile() {
	if !sv.running {
		sv.unmount()
		return
	}
	if s := sv.Stack(); s != nil && len(s.failed) > 0 {
		sv.cfg.Log.Warn("mounting the shared file system again", "err", <-s.failed)
		sv.unmount()
	}
	err := sv.chooseOwner()
	if u := sv.Owner(); err == nil && u != nil && sv.Stack() == nil {
		err = sv.mount(u)
	}
	if err != nil && sv.Failure() == nil {
		sv.cfg.Log.Warn("cannot mount the shared file system", "err", err)
	}
	sv.failure.Store(&err)
}

// chooseOwner gives the owner its latest credential, or replaces the owner.
func (sv *Service) chooseOwner() error {
	u := sv.Owner()
	account, l := sv.cfg.Logins.First()
	if u != nil {
		account, l = u.Account.UID, sv.cfg.Logins.Of(u.Account.UID)
	}
	switch {
	case l == nil:
		return nil
	case u != nil && u.is(l):
		u.renew(l)
		return nil
	}
	sv.unmount() // flushes with the previous user's credential
	if err := sv.cfg.Dir.SaveRecord(datadir.FileOwner, ownerRecord{account, l.Proof}); err != nil {
		return err
	}
	sv.owner.Store(newUser(account, l))
	return nil
}

func (sv *Service) mount(u *User) error {
	if os.Geteuid() != 0 {
		return errs.E(errs.Permission, "mount", sv.cfg.Mount, "the daemon does not run as root")
	}
	if err := fusefs.Check(sv.cfg.Mount); err != nil { // before a session is opened in vain
		return err
	}
	kept, err := fusefs.Inherit(sv.cfg.Mount, fmt.Sprint(sv.cfg.Node, u.Account.UID, u.UID, " ", u.Name), sv.cfg.Log)
	if err != nil {
		return err
	}
	s, err := sv.open(u, kept)
	if err != nil {
		return errors.Join(err, kept.Close())
	}
	s.stops = append(s.stops, kept.Memory.Discard)
	if err = s.start(); err == nil {
		sv.stack.Store(s)
	}
	return err
}

func (sv *Service) open(u *User, kept *fusefs.Keep) (*Stack, error) {
	if !kept.Inherited() {
		// A killed daemon's mount, which answers nothing, is replaced.
		if err := os.MkdirAll(sv.cfg.Mount, 0o755); err != nil && !errors.Is(err, syscall.ENOTCONN) && !errors.Is(err, syscall.EEXIST) {
			return nil, errs.Wrap(err, "mount", sv.cfg.Mount)
		}
	}
	return sv.cfg.Open(u, kept)
}

// HandOver prepares the mount for the next daemon, within limit for each step. With unflushed, it leaves that daemon
// the changes that cannot be flushed now. Class NotSupported: nothing is mounted.
func (sv *Service) HandOver(limit time.Duration, unflushed bool) error {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	s := sv.Stack()
	if s == nil {
		return errs.E(errs.NotSupported, "hand over", sv.cfg.Mount, "there is nothing that the next daemon could take over")
	}
	s.Watch.Pause(2 * limit)
	return s.Mount.HandOver(limit, unflushed, func(ctx context.Context) error { return errors.Join(s.Offline.Save(), s.Files.Settle(ctx)) })
}

func (sv *Service) unmount() {
	if s := sv.stack.Swap(nil); s != nil {
		s.stop()
	}
}

// Describe implements prometheus.Collector. It describes nothing, because the metrics come and go with the mount.
func (sv *Service) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (sv *Service) Collect(ch chan<- prometheus.Metric) {
	if s := sv.Stack(); s != nil {
		for _, c := range s.Collectors {
			c.Collect(ch)
		}
	}
}
