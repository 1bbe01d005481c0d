package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/members"
)

// LoginsConfig holds the dependencies of Logins.
type LoginsConfig struct {
	Self    ids.Node
	Role    state.Role
	Log     *slog.Logger
	Dir     datadir.Dir
	Holder  *pki.Holder
	RPC     *rpc.Endpoint
	Catalog *catalog.Catalog
	Tracker *members.Tracker
}

// Logins holds the credentials of a client node's users. A user spends an invitation for a credential, which the
// node saves and renews. Only storage nodes decide that a login has ended, because this machine's clock may be wrong.
type Logins struct {
	early atomic.Bool // see RenewEarly
	cfg   LoginsConfig

	changing sync.Mutex // held while by and a file change together; taken before mu
	mu       sync.Mutex
	by       map[uint32]*Login // by local UID
	changed  notify.Broadcast
}

// NewLogins creates the Logins.
func NewLogins(cfg LoginsConfig) *Logins { return &Logins{cfg: cfg} }

const (
	// MethodLogin spends an invitation for a credential: loginRequest -> loginReply.
	MethodLogin   = "node.login"   // loginRequest -> loginReply; a storage voter signs
	MethodRelogin = "node.relogin" // SignedOn.Renewal, with a proof as the data -> loginReply
)

type loginRequest struct {
	Secret principal.Invite `cbor:"1,keyasint"`
}

type loginReply struct {
	Proof     principal.Proof `cbor:"1,keyasint"`
	Renewal   []byte          `cbor:"2,keyasint,omitempty"`
	Challenge Challenge       `cbor:"3,keyasint,omitzero"` // instead of a proof
}

// Login is the credential of one local user of a client node.
type Login struct {
	Proof      principal.Proof
	Credential *principal.Credential
	tried      time.Time     // when a newer one was last asked for
	retry      time.Duration // the pause after tried
}

// Of returns a local user's login, or nil.
func (lg *Logins) Of(uid uint32) *Login {
	lg.mu.Lock()
	defer lg.mu.Unlock()
	return lg.by[uid]
}

// First returns the login with the lowest local UID, or nil.
func (lg *Logins) First() (uid uint32, l *Login) {
	for u, x := range lg.all() {
		if l == nil || u < uid {
			uid, l = u, x
		}
	}
	return uid, l
}

// Changed returns a channel that is closed when a login begins, ends or is renewed.
func (lg *Logins) Changed() <-chan struct{} { return lg.changed.Wait() }

// Parse checks that a proof was issued to this node, at any time.
func (lg *Logins) Parse(p principal.Proof) (*Login, error) {
	c, err := principal.VerifyIssued(lg.cfg.Holder.Trust(), p, lg.cfg.Self)
	if err != nil {
		return nil, err
	}
	return &Login{Proof: p, Credential: c}, nil
}

func (lg *Logins) set(uid uint32, x *Login) {
	defer lg.changed.Notify()
	lg.mu.Lock()
	defer lg.mu.Unlock()
	if lg.by == nil {
		lg.by = map[uint32]*Login{}
	}
	if x == nil {
		delete(lg.by, uid)
	} else {
		lg.by[uid] = x
	}
}

// replace puts x in the place of was, if that is still there, and reports whether
// it was.
func (lg *Logins) replace(uid uint32, was, x *Login) bool {
	lg.mu.Lock()
	defer lg.mu.Unlock()
	if lg.by[uid] != was {
		return false
	}
	lg.by[uid] = x
	return true
}

func (lg *Logins) all() map[uint32]*Login {
	lg.mu.Lock()
	defer lg.mu.Unlock()
	out := map[uint32]*Login{}
	for uid, x := range lg.by {
		out[uid] = x
	}
	return out
}

func (lg *Logins) path(uid uint32) string {
	return lg.cfg.Dir.Join(datadir.DirLogins, strconv.FormatUint(uint64(uid), 10))
}

// Load reads the logins that were saved before the last stop.
func (lg *Logins) Load() error {
	names, err := lg.cfg.Dir.FS.List(lg.cfg.Dir.Join(datadir.DirLogins))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return errs.Wrap(err, "load logins", lg.cfg.Dir.Join(datadir.DirLogins))
	}
	for _, name := range names {
		uid, err := strconv.ParseUint(name, 10, 32)
		if err != nil {
			continue // half written, or not a login
		}
		p, err := pki.Load(lg.cfg.Dir.FS, lg.path(uint32(uid)))
		if err != nil {
			return err
		}
		l, err := lg.Parse(p)
		if err != nil {
			lg.cfg.Log.Info("ignoring an invalid login", "uid", uid, "err", errs.Line(err))
			continue
		}
		lg.set(uint32(uid), l)
	}
	return nil
}

// save stores a local user's proof. If it renews was, the user must not have logged out or in again meanwhile;
// otherwise the error has class Stale.
func (lg *Logins) save(uid uint32, r loginReply, was *Login) (*Login, error) {
	l, err := lg.Parse(r.Proof)
	if err != nil {
		return nil, err
	}
	lg.changing.Lock()
	defer lg.changing.Unlock()
	if was != nil && lg.Of(uid) != was {
		return nil, errs.E(errs.Stale, "save login", l.Credential.String(), "uid %d no longer uses this login", uid)
	}
	if err := lg.cfg.Dir.FS.MkdirAll(lg.cfg.Dir.Join(datadir.DirLogins), 0o700); err != nil {
		return nil, errs.Wrap(err, "save login", lg.cfg.Dir.Join(datadir.DirLogins))
	}
	if err := lg.saveRenewal(uid, r.Renewal); err != nil { // first, because the provider may have withdrawn the previous one
		return nil, err
	}
	if err := disk.Replace(lg.cfg.Dir.FS, lg.path(uid), r.Proof); err != nil {
		return nil, err
	}
	lg.set(uid, l)
	return l, nil
}

// RequestProof calls a login method on the storage nodes until one can sign.
func (lg *Logins) RequestProof(ctx context.Context, method string, req any, proof []byte) (principal.Proof, error) {
	r, err := lg.request(ctx, method, req, proof)
	return r.Proof, err
}

func (lg *Logins) request(ctx context.Context, method string, req any, proof []byte) (loginReply, error) {
	err := error(errs.E(errs.Unavailable, "", "", "no server node is known"))
	for _, p := range lg.cfg.Catalog.StorageNodes() {
		var r loginReply
		if _, err = lg.cfg.RPC.Call(ctx, p, method, req, proof, &r); err == nil {
			return r, nil
		}
		if c := errs.ClassOf(err); c == errs.Unauthorized && method == MethodRelogin && !lg.cfg.RPC.Connected(p) {
			err = errs.E(errs.Unavailable, "", "", "%s", errs.Line(err)) // the node's certificate was refused, not its user
		} else if c != errs.Unavailable && c != errs.Timeout {
			break
		}
	}
	return loginReply{}, err
}

func (lg *Logins) checkRole() error {
	if lg.cfg.Role == state.RoleClient {
		return nil
	}
	return errs.E(errs.Invalid, "log in", lg.cfg.Self.String(), "it is a %s node: its users need not log in", lg.cfg.Role)
}

// Login spends an invitation, so that a local user acts as the invited user from now on.
func (lg *Logins) Login(ctx context.Context, uid uint32, text string) (*Login, error) {
	v, err := principal.ParseInvite(text)
	if err != nil {
		return nil, err
	}
	if err := lg.checkRole(); err != nil {
		return nil, err
	}
	p, err := lg.RequestProof(ctx, MethodLogin, loginRequest{v}, nil)
	if err != nil {
		return nil, err
	}
	return lg.save(uid, loginReply{Proof: p}, nil)
}

// Logout ends a local user's login.
func (lg *Logins) Logout(uid uint32) error {
	l := lg.Of(uid)
	if l == nil {
		return errs.E(errs.NotFound, "log out", fmt.Sprintf("uid %d", uid), "nobody has logged in")
	}
	return lg.remove(uid, nil)
}

// remove forgets, on the disk first, what a local user speaks by; if only is
// given, only if it is that.
func (lg *Logins) remove(uid uint32, only *Login) error {
	lg.changing.Lock()
	defer lg.changing.Unlock()
	if only != nil && lg.Of(uid) != only {
		return nil
	}
	err := cmp.Or(lg.saveRenewal(uid, nil), lg.cfg.Dir.FS.Remove(lg.path(uid)))
	if err == nil {
		err = disk.SyncDir(lg.cfg.Dir.FS, lg.cfg.Dir.Join(datadir.DirLogins))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return errs.Wrap(err, "log out", lg.path(uid))
	}
	lg.set(uid, nil)
	return nil
}

// Run calls Renew until ctx ends. It waits for other nodes, so it is not part of the reconciler.
func (lg *Logins) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		fetched := lg.cfg.Catalog.Changed() // with the cluster's time, as soon as the network returns
		lg.Renew(ctx)
		select {
		case <-fetched:
		case <-time.After(pollEvery):
		case <-ctx.Done():
		}
	}
	return nil
}

// RenewEarly makes the next Renew include the credentials that are not due.
func (lg *Logins) RenewEarly() { lg.early.Store(true) }

// Renew renews the credentials that have less than half of their lifetime left.
func (lg *Logins) Renew(ctx context.Context) {
	var renewing sync.WaitGroup
	defer renewing.Wait()
	if len(lg.cfg.Tracker.Reachable()) == 0 {
		return
	}
	early := lg.early.Swap(false)
	for uid, l := range lg.all() {
		left := time.Duration(l.Credential.Expires - lg.cfg.Tracker.ClusterTime().UnixNano())
		if !early && (left > principal.Validity/2 || left > 0 && l.Credential.Expires == l.Credential.Renewable) || time.Since(l.tried) < l.retry {
			continue
		}
		connected := slices.ContainsFunc(lg.cfg.Catalog.StorageNodes(), lg.cfg.RPC.Connected)
		trying := &Login{Proof: l.Proof, Credential: l.Credential, tried: time.Now(), retry: l.nextRetry(connected)}
		if !lg.replace(uid, l, trying) {
			continue
		}
		l = trying
		renewing.Go(func() {
			r, err := lg.renew(ctx, uid, l)
			switch {
			case err == nil:
				_, err = lg.save(uid, r, l)
			case errs.Has(err, errs.Unauthorized) || errs.Has(err, errs.NotFound): // permanently
				err = errors.Join(err, lg.remove(uid, l))
			}
			if err != nil && ctx.Err() == nil && !errs.Has(err, errs.Stale) {
				lg.cfg.Log.Warn("cannot renew a credential", "of", l.Credential.String(), "err", errs.Line(err))
			}
		})
	}
}
