package access

import (
	"context"
	"os"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/member/rekey"
)

// CallersConfig holds the dependencies of Callers.
type CallersConfig struct {
	Self   ids.Node
	Role   state.Role
	Clock  clock.Clock
	Holder *pki.Holder
	Keys   rekey.Keys
	State  *stateclient.Client
	Gate   *Gate
	Logins *Logins
}

// Callers acts on the cluster state in the name of the local processes that call the control API.
type Callers struct {
	cfg CallersConfig
}

// NewCallers creates the Callers.
func NewCallers(cfg CallersConfig) *Callers { return &Callers{cfg: cfg} }

// vouched is the principal for which this node vouches when a local process asks.
// Whoever runs the daemon is its root.
func (cs *Callers) vouched(c socket.Cred) principal.Principal {
	return principal.Principal{Node: cs.cfg.Self, UID: LocalUID(c)}
}

// Principal returns the principal of a local process and its proof. A storage node vouches for its users, so
// they need none.
func (cs *Callers) Principal(c socket.Cred) (principal.Principal, principal.Proof, error) {
	switch cs.cfg.Role {
	case state.RoleStore:
		return cs.vouched(c), nil, nil
	case state.RoleClient:
		if l := cs.cfg.Logins.Of(LocalUID(c)); l != nil {
			return l.Credential.Principal(), l.Proof, nil
		}
		return principal.Principal{}, nil, errs.E(errs.Unauthorized, "contact the cluster", "", "nobody has logged in as uid %d on this client node", c.UID).
			WithRemedy("unum login")
	}
	return principal.Principal{}, nil, errs.E(errs.Unauthorized, "contact the cluster", "", "this node is a witness and has no users").
		WithRemedy("run the command on a server node")
}

// LocalUID returns the UID of a local process. The daemon's own user counts as root.
func LocalUID(c socket.Cred) uint32 {
	if int(c.UID) == os.Geteuid() {
		return 0
	}
	return c.UID
}

// Read queries the cluster state for the caller of the control API.
func (cs *Callers) Read(ctx context.Context, q stateclient.Query) (*stateclient.Reply, error) {
	who, proof, err := cs.Principal(api.Peer(ctx))
	if err != nil {
		return nil, err
	}
	q.Who = who
	return cs.cfg.State.Read(ctx, q, proof)
}

// Do applies a command for the caller of the control API.
func (cs *Callers) Do(ctx context.Context, c state.Command) (*state.Result, error) {
	who, proof, err := cs.Principal(api.Peer(ctx))
	if err != nil {
		return nil, err
	}
	c.Who = who
	return cs.cfg.State.DoAs(ctx, c, proof)
}

const (
	// TokenLife is how long a join token is good if nobody says, MaxTokenLife how
	// long it may be: who has it may become a node. Its uses have no bound.
	TokenLife    = 24 * time.Hour
	MaxTokenLife = 366 * 24 * time.Hour
)

// NewToken creates a join token and stores its hash in the cluster state. The defaults are one use, TokenLife
// and the storage role.
func (cs *Callers) NewToken(ctx context.Context, uses uint32, life time.Duration, role state.Role) (string, error) {
	if uses == 0 {
		uses = 1
	}
	if life <= 0 {
		life = TokenLife
	}
	if life > MaxTokenLife {
		return "", errs.E(errs.Invalid, "create token", "", "invalid lifetime %v: the limit is %v", life, MaxTokenLife).WithRemedy("unum token --expires 720h, or any shorter time")
	}
	if role == 0 {
		role = state.RoleStore
	}
	t, err := pki.NewToken(cs.cfg.Holder.Trust().Fingerprint())
	if err != nil {
		return "", err
	}
	_, err = cs.Do(ctx, state.Command{AddToken: &state.Token{ID: t.ID(), Uses: uses, Expires: cs.cfg.Clock.Wall().UnixNano() + int64(life), Role: role}})
	if err == nil {
		err = cs.cfg.State.Sync(ctx)
	}
	if secret, replaced := cs.cfg.Keys.Current(); replaced {
		t.Voucher = secret.Voucher()
	}
	return t.String(), err
}

// RequireAdmin refuses a caller of the control API who is not an administrator, and audits the refusal.
func (cs *Callers) RequireAdmin(ctx context.Context, what string) error {
	who := cs.vouched(api.Peer(ctx))
	if !cs.IsAdmin(ctx) {
		return cs.cfg.Gate.Refuse(ctx, who, what, cs.cfg.Self, errs.E(errs.Permission, "", "", "%v may not: it takes an administrator", who))
	}
	return nil
}

// IsAdmin reports whether the caller of the control API is an administrator.
func (cs *Callers) IsAdmin(ctx context.Context) bool {
	r, err := cs.cfg.State.View().Rights(cs.vouched(api.Peer(ctx)))
	return err == nil && r.Admin()
}
