// Package ipam assigns LAN addresses to jobs and virtual machines. A claim is an object of the cluster state that
// is named after its address.
//
// Invariants:
//   - An address has one claim, and is not also a floating address. The cluster state enforces both.
//   - A claim passes to another holder only when the nodes confirm that the previous one is gone. A job that is
//     merely presumed lost keeps its address.
//   - All incarnations of a job share its claim. Leases and the migration protocol keep them apart.
//
// Failures: a claim that a crash has left behind is taken over by the next holder that needs the address.
package ipam

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/job/proto"
)

// methodHas asks whether a node still has a job: ids.Job -> bool.
const methodHas = "ipam.has"

const (
	// askLimit bounds that question.
	askLimit = 2 * time.Second
	// creationLimit is how long a claim waits for its service to be created.
	creationLimit = time.Minute
)

// Config is what New needs.
type Config struct {
	Self  ids.Node
	State *stateclient.Client // with a replica
	RPC   proto.RPC
	// Has reports whether this node has a job, or cannot tell yet.
	Has func(ids.Job) bool
	// Reserved returns the service that has a floating address, or "".
	Reserved func(v state.View, addr string) (string, error)
}

// Allocator claims addresses for one storage node.
type Allocator struct{ cfg Config }

// New returns an Allocator and registers its handler.
func New(cfg Config) *Allocator {
	cfg.RPC.Handle(methodHas, func(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
		var id ids.Job
		err := wire.Unmarshal(req, &id)
		return cfg.Has(id), nil, err
	})
	return &Allocator{cfg}
}

// Holder is a job, or the service of a virtual machine.
type Holder struct {
	Job     ids.Job `cbor:"1,keyasint,omitempty"`
	Service string  `cbor:"2,keyasint,omitempty"`
}

func (h Holder) String() string {
	if h.Service != "" {
		return "virtual machine " + h.Service
	}
	return fmt.Sprintf("job %d", h.Job)
}

// record is the value of a claim's object.
type record struct {
	Holder
	Time int64 `cbor:"3,keyasint"` // when it was written, in Unix nanoseconds
}

var claimStore = objects.Store[record]{Kind: state.AddressObject}

// sharedWith reports whether h may use the claim as its own. Two attempts to create a virtual machine have the same
// name but never share a claim, because the one that fails releases its own.
func (r record) sharedWith(h Holder) bool { return r.Holder == h && h.Service == "" }

// Claim is an assigned address.
type Claim struct {
	Prefix   netip.Prefix // the address, with the length of its subnet
	Gateway  netip.Addr   // the node's default router there; may be zero
	Revision uint64       // for Release
}

// claims returns the readable claims even with an error.
func claims(v state.View) (map[netip.Addr]objects.Record[record], error) {
	stored, err := v.Objects(state.AddressObject)
	all := map[netip.Addr]objects.Record[record]{}
	for _, o := range stored {
		addr, badName := ParseAddress(o.Name)
		r, badValue := claimStore.Decode(o)
		all[addr], err = r, cmp.Or(err, badName, badValue)
	}
	return all, err
}

func inUse(addr netip.Addr, by any) error {
	return errs.E(errs.Exists, "address", addr.String(), "%v uses it", by)
}

// Permit checks a user's request for the named address, or with "" for one of the pool. uid is a local one.
func (a *Allocator) Permit(ctx context.Context, uid uint32, client bool, named string) error {
	if err := a.cfg.State.Sync(ctx); err != nil {
		return err
	}
	v := a.cfg.State.View()
	if r, err := v.Rights(principal.Principal{Node: a.cfg.Self, UID: uid}); named != "" && (client || err != nil || !r.Admin()) {
		return errs.E(errs.Permission, "", "", "only an administrator on a server node may name an address").WithRemedy("--net without an address, which takes one from the pool")
	}
	_, err := candidates(v, named)
	return err
}

// Fits returns an error of class NotFound if this node is not on the LAN of the address that Claim would return.
func (a *Allocator) Fits(h Holder, named string) error {
	_, _, err := a.choices(h, named)
	return err
}

// choices returns the addresses to try in order, and all claims.
func (a *Allocator) choices(h Holder, named string) (addrs []netip.Addr, all map[netip.Addr]objects.Record[record], err error) {
	v := a.cfg.State.View()
	if all, err = claims(v); err != nil {
		return nil, nil, err
	}
	for addr, r := range all {
		if r.Value.sharedWith(h) && (named == "" || named == addr.String()) {
			addrs = append(addrs, addr)
		}
	}
	if len(addrs) == 0 {
		if addrs, err = candidates(v, named); err != nil {
			return nil, nil, err
		}
		// Jobs that start together try different addresses, and unclaimed ones first.
		first := uint64(h.Job) % uint64(len(addrs))
		addrs = slices.Concat(addrs[first:], addrs[:first])
	}
	slices.SortStableFunc(addrs, func(x, y netip.Addr) int { return cmp.Compare(all[x].Mod, all[y].Mod) })
	for i, addr := range addrs {
		if _, err = jobnet.UplinkFor(addr); err == nil {
			return addrs[i:], all, nil
		}
	}
	return nil, nil, err
}

// Claim assigns the named address, or with "" one of the pool. A job that has one gets it again. Class Exists:
// the address is in use; Busy: all of the pool's are; NotFound: see Fits.
func (a *Allocator) Claim(ctx context.Context, h Holder, named string) (Claim, error) {
	if err := a.cfg.State.Sync(ctx); err != nil {
		return Claim{}, err
	}
	addrs, all, err := a.choices(h, named)
	if err != nil {
		return Claim{}, err
	}
	for _, addr := range addrs {
		c, err := a.take(ctx, h, addr, all[addr])
		if named != "" || !errs.Has(err, errs.Exists) && !errs.Has(err, errs.NotFound) {
			return c, err
		}
	}
	return Claim{}, errs.E(errs.Busy, "", "", "all addresses of the pool (%s) are in use", PoolKey)
}

// take replaces the claim was, which may be zero. Even its own holder rewrites it, so that a late Release fails.
func (a *Allocator) take(ctx context.Context, h Holder, addr netip.Addr, was objects.Record[record]) (Claim, error) {
	up, err := jobnet.UplinkFor(addr)
	if err == nil && !was.Value.sharedWith(h) {
		if err = a.checkFree(ctx, addr, was); err == nil {
			err = up.Probe(ctx, addr)
		}
	}
	if err != nil {
		return Claim{}, err
	}
	r := objects.Record[record]{Name: addr.String(), Mod: was.Mod, Value: record{Holder: h, Time: time.Now().UnixNano()}}
	err = claimStore.Put(ctx, a.cfg.State.Do, "", &r)
	switch {
	case errs.Has(err, errs.NotFound) && was.Mod != 0: // it was just released
		return a.take(ctx, h, addr, objects.Record[record]{})
	case objects.IsConflict(err):
		return Claim{}, inUse(addr, "another job or a floating address")
	case err != nil:
		return Claim{}, err
	}
	return Claim{netip.PrefixFrom(addr, up.Own.Bits()), up.Gateway, r.Mod}, nil
}

// checkFree refuses an address that belongs to something in the cluster, even if that does not answer now.
func (a *Allocator) checkFree(ctx context.Context, addr netip.Addr, was objects.Record[record]) error {
	v := a.cfg.State.View()
	members, err1 := v.Members()
	shares, err2 := v.Shares()
	service, err3 := a.cfg.Reserved(v, addr.String())
	if err := cmp.Or(err1, err2, err3); err != nil {
		return err
	}
	for _, m := range members {
		if m.State.Belongs() && strings.HasPrefix(m.Addr, addr.String()+":") {
			return inUse(addr, "node "+m.ID.String())
		}
	}
	for _, s := range shares {
		if s.Address == addr.String() {
			return inUse(addr, "share "+s.Name)
		}
	}
	if service != "" {
		return inUse(addr, "service "+service)
	}
	return a.checkGone(ctx, addr, was)
}

// checkGone returns nil if a claim, which may be zero, has no holder any more.
func (a *Allocator) checkGone(ctx context.Context, addr netip.Addr, claim objects.Record[record]) error {
	if claim.Mod == 0 {
		return nil
	}
	r, v := claim.Value, a.cfg.State.View()
	if r.Service != "" {
		if _, err := v.Object(state.ServiceObject, r.Service); !errs.Has(err, errs.NotFound) || time.Since(time.Unix(0, r.Time)) < creationLimit {
			return inUse(addr, r.Holder)
		}
		return nil
	}
	last, ended := lastNode(v, r.Job)
	members, err := v.Members()
	if err != nil || !ended {
		return cmp.Or(err, inUse(addr, r.Holder))
	}
	for _, m := range members {
		if m.Role != state.RoleStore || !m.State.Belongs() || last != 0 && m.ID != last {
			continue
		}
		var has bool
		ask, cancel := context.WithTimeout(ctx, askLimit)
		_, err := a.cfg.RPC.Call(ask, m.ID, methodHas, r.Job, nil, &has)
		if cancel(); err != nil {
			return errs.E(errs.Exists, "address", addr.String(), "%v may still use it on node %v, which does not answer", r.Holder, m.ID)
		} else if has {
			return inUse(addr, r.Holder)
		}
	}
	if err := a.cfg.State.Sync(ctx); err != nil {
		return err
	}
	if now, ended := lastNode(a.cfg.State.View(), r.Job); !ended || now != last { // it has moved between the questions
		return inUse(addr, r.Holder)
	}
	return nil
}

// lastNode returns where a job has ended. That is 0 if the job is not recorded, either not yet or no longer.
func lastNode(v state.View, id ids.Job) (node ids.Node, ended bool) {
	j, err := v.Job(id)
	return j.Node, errs.Has(err, errs.NotFound) || err == nil && j.State.Finished()
}

// Claimed reports whether the local replica shows a holder's claim to an address.
func (a *Allocator) Claimed(h Holder, address string) (bool, error) {
	addr, _ := netip.ParseAddr(address) // nobody has an invalid one
	all, err := claims(a.cfg.State.View())
	return all[addr].Value.Holder == h, err
}

// Vacate prepares addr for use as a floating address. It fails with class Exists if a job or a virtual machine has it.
func (a *Allocator) Vacate(ctx context.Context, addr netip.Addr) error {
	if err := a.cfg.State.Sync(ctx); err != nil {
		return err
	}
	all, err := claims(a.cfg.State.View())
	if err != nil || all[addr].Mod == 0 {
		return err
	}
	if err := a.checkGone(ctx, addr, all[addr]); err != nil {
		return err
	}
	return a.Release(ctx, addr.String(), all[addr].Mod)
}

// Release frees an address that its holder no longer uses, unless it has been claimed again since.
func (a *Allocator) Release(ctx context.Context, addr string, revision uint64) error {
	_, err := a.cfg.State.Do(ctx, state.ObjectCommand(state.ObjectChange{Delete: true, Object: state.Object{Kind: state.AddressObject, Name: addr, Mod: revision}}))
	if errs.Has(err, errs.Stale) || errs.Has(err, errs.NotFound) {
		return nil
	}
	return err
}

// OfService returns the revisions of a virtual machine's claims, by address.
func (a *Allocator) OfService(name string) (map[string]uint64, error) {
	all, err := claims(a.cfg.State.View())
	own := map[string]uint64{}
	for addr, r := range all {
		if r.Value.Holder == (Holder{Service: name}) {
			own[addr.String()] = r.Mod
		}
	}
	return own, err
}
