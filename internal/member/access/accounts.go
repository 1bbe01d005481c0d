package access

import (
	"context"
	"os"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/members"
)

// AccountsConfig holds the dependencies of Accounts.
type AccountsConfig struct {
	Self    ids.Node
	RPC     *rpc.Endpoint
	Catalog *catalog.Catalog
	Tracker *members.Tracker
	Gate    *Gate
	People  *idmapfs.Ledger
}

// Accounts translates between this machine's users and the cluster's, on a storage node.
type Accounts struct {
	cfg AccountsConfig

	differences atomic.Pointer[differences]
}

// NewAccounts creates the Accounts and registers its handlers.
func NewAccounts(cfg AccountsConfig) *Accounts {
	ac := &Accounts{cfg: cfg}
	cfg.RPC.Handle(methodPublish, func(ctx context.Context, _ ids.Node, _, _ []byte) (any, []byte, error) {
		v, err := cfg.People.Whole(ctx)
		return v, nil, err
	})
	return ac
}

// methodPublish makes a node add all its accounts to the table: nothing -> the table's version.
const methodPublish = "people.whole"

// publishLimit bounds the question to another node whether the table has its accounts.
const publishLimit = 15 * time.Second

// PublishAt makes another node publish its accounts before its disk is used, and returns the table's version.
func (ac *Accounts) PublishAt(ctx context.Context, p ids.Node) (version uint64, err error) {
	if _, known := ac.cfg.Catalog.Known()[p]; !known {
		return 0, syscall.ESTALE
	}
	ctx, cancel := context.WithTimeout(ctx, publishLimit)
	defer cancel()
	if !ac.cfg.Tracker.Down(p) {
		if _, err = ac.cfg.RPC.Call(ctx, p, methodPublish, struct{}{}, nil, &version); !errs.Has(err, errs.Unavailable) {
			return version, err
		}
	}
	return 0, syscall.EHOSTDOWN
}

// Translate maps a caller of the control API to cluster UIDs. The Node and Console services are exempt, so that
// they answer without the cluster state.
func (ac *Accounts) Translate(ctx context.Context, method string, c socket.Cred) (socket.Cred, error) {
	if strings.HasPrefix(method, "/"+api.Node_ServiceDesc.ServiceName+"/") || method == api.Console_Login_FullMethodName {
		return c, nil
	}
	local, m := idmap.IDs{UID: c.UID, GID: c.GID, Groups: c.Groups}, ac.cfg.People.Map()
	if !c.Root() && int(c.UID) != os.Geteuid() {
		var err error
		if m, err = ac.cfg.People.Sure(ctx, func(idmap.Map) idmap.IDs { return local }); err != nil {
			return c, err
		}
		c.UID = m.ToTree.Of(idmap.User, c.UID)
	}
	t := m.ToTree.IDs(local)
	c.GID, c.Groups, c.Also = t.GID, t.Groups, m.Others(idmap.User, c.UID)
	for _, g := range append([]uint32{t.GID}, t.Groups...) {
		c.Groups = append(c.Groups, m.Others(idmap.Group, g)...)
	}
	return c, nil
}

// LocalID maps a cluster UID or GID to this machine's.
func (ac *Accounts) LocalID(k idmap.Kind, tree uint32) uint32 {
	return ac.cfg.People.Map().ToLocal.Of(k, tree)
}

// differences is what idmap.Differences has said of a version of the table and some members.
type differences struct {
	roll    *idmapfs.Roll
	members []ids.Node
	said    map[ids.Node][]string
}

// Differences describes how each member's accounts differ from the others'.
func (ac *Accounts) Differences() map[ids.Node][]string {
	now := &differences{roll: ac.cfg.People.Roll()}
	for _, m := range ac.cfg.Catalog.Members() {
		now.members = append(now.members, m.ID)
	}
	if was := ac.differences.Load(); was != nil && was.roll == now.roll && slices.Equal(was.members, now.members) {
		return was.said
	}
	now.said = idmap.Differences(now.members, now.roll.Accounts)
	for _, phrases := range now.said {
		for i := range phrases {
			phrases[i] = printable.String(phrases[i])
		}
	}
	ac.differences.Store(now)
	return now.said
}

// AuditRefusal writes a refusal of the control API to the audit log.
func (ac *Accounts) AuditRefusal(who socket.Cred, method string, why error) {
	go ac.cfg.Gate.Refuse(context.Background(), principal.Principal{Node: ac.cfg.Self, UID: ac.cfg.People.Map().ToTree.Of(idmap.User, LocalUID(who))}, path.Base(method), ac.cfg.Self, why)
}
