package access

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/gossip"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/member/rekey"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/sched/load"
)

// GateConfig holds the dependencies of a Gate.
type GateConfig struct {
	Self    ids.Node
	Role    state.Role
	Log     *slog.Logger
	Clock   clock.Clock
	File    *datadir.NodeFile
	Holder  *pki.Holder
	Keys    rekey.Keys
	RPC     *rpc.Endpoint
	State   *stateclient.Client
	Catalog *catalog.Catalog
	Tracker *members.Tracker
}

// Gate decides which peers may connect and what they may call, limits their rate, and audits refusals.
type Gate struct {
	cfg GateConfig

	unknown  *unknownPeers
	limiter  limiter
	refused  refusalCounts
	releases clientReleases
	proofs   sync.Map // ids.Node to verified
}

// NewGate creates the Gate.
func NewGate(cfg GateConfig) *Gate {
	return &Gate{cfg: cfg, unknown: newUnknownPeers(), releases: clientReleases{byNode: map[ids.Node]clientRelease{}}}
}

// allowedMethods lists what witnesses and clients may call. Storage nodes are trusted and may call everything.
var allowedMethods = map[pki.Role][]string{
	pki.RoleWitness: {members.MethodReport, members.MethodMembers, members.MethodMoved, members.MethodStopping, MethodRenew, members.MethodClock, stateclient.MethodForward, stateclient.MethodPropose, replicas.CastRaft, replicas.MethodPlacements, multiraft.Service, gossip.Service, load.MethodExchange},
	pki.RoleClient:  {members.MethodReport, members.MethodMembers, members.MethodMoved, MethodRenew, stateclient.MethodForward, stateclient.MethodRead, MethodLogin, MethodRelogin, MethodSignOn, jobstate.RelayService},
}

// unknownMethods lists what a node may call before this one knows it; see unknownpeers.go.
var unknownMethods = []string{members.MethodReport, MethodRenew}

// Permit decides whether a peer may call a method, and audits refusals.
func (gt *Gate) Permit(p pki.Peer, what string) error {
	if gt.cfg.File.Fenced(p.Node) { // its connections are about to be closed
		return errs.E(errs.Unauthorized, "", "", "%v was declared lost", p.Node)
	}
	if !gt.cfg.Catalog.IsKnown(p.Node) {
		if slices.Contains(unknownMethods, what) {
			return nil
		}
		gt.unknown.meet(p)
		return errs.E(errs.Unavailable, "", "", "%v is not known to this node yet", p.Node)
	}
	if p.Role == pki.RoleClient {
		// An old client keeps its certificate, and needs the members to send the commands that show its user the refusal.
		if err := gt.checkClientRelease(p.Node); err != nil && what != MethodRenew && what != members.MethodMembers {
			return err
		}
	}
	if p.Role == pki.RoleStore || slices.Contains(allowedMethods[p.Role], what) {
		return nil
	}
	if p.Role == pki.RoleClient && (what == server.MethodWhere || strings.HasPrefix(what, server.UntrustedPrefix)) {
		return nil // these check the user themselves
	}
	no := errs.E(errs.Unauthorized, "", "", "%v is a %s node, which may not ask for it", p.Node, p.Role)
	if gt.cfg.Role == state.RoleStore {
		go gt.Refuse(context.Background(), principal.Of(p.Node), "ask for "+what, p.Node, no)
	}
	return no
}

// Authenticate checks that node from may speak for who, and reports whether it is a storage node.
func (gt *Gate) Authenticate(ctx context.Context, from ids.Node, who principal.Principal, proof []byte, what string) (stores bool, err error) {
	m, err := gt.cfg.State.View().Member(from)
	if errs.Has(err, errs.NotFound) { // this replica may be behind
		return false, errs.E(errs.Unavailable, what, from.String(), "the node is not known here yet")
	}
	if err != nil {
		return false, err
	}
	if !m.State.Belongs() {
		return false, gt.Refuse(ctx, who, what, from, errs.E(errs.Unauthorized, what, from.String(), "it is no member any more"))
	}
	stores = m.Role == state.RoleStore
	if err := principal.Believe(from, stores, who, proof, gt.Verify); err != nil {
		return stores, gt.Refuse(ctx, who, what, from, err)
	}
	return stores, nil
}

// Verify returns the credential in a client node's proof.
func (gt *Gate) Verify(from ids.Node, p principal.Proof) (*principal.Credential, error) {
	c, err := principal.Verify(gt.cfg.Holder.Trust(), p, from, gt.cfg.Clock.Wall())
	if err != nil {
		return nil, err
	}
	return c, gt.cfg.Keys.Check(c)
}

// Allow decides whether a peer with a valid certificate may connect. It must be a current member and have the
// key with which it joined, because anyone who once held the CA key can sign a certificate. A peer that is about
// to be dialled has shown no certificate yet.
func (gt *Gate) Allow(p pki.Peer) bool {
	if gt.cfg.File.Fenced(p.Node) {
		return false
	}
	m, ok := gt.cfg.Catalog.Lookup(p.Node)
	if !ok {
		return gt.unknown.meet(p)
	}
	if p.Role != "" && m.Joined != 0 && (m.Key != p.Key || m.Role.String() != string(p.Role)) {
		return false
	}
	return m.State.Belongs()
}
