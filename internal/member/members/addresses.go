package members

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/gossip"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/replicas"
)

// AddressesConfig holds the dependencies of Addresses.
type AddressesConfig struct {
	Self     ids.Node
	Hostname string
	Log      *slog.Logger
	File     *datadir.NodeFile
	RPC      *rpc.Endpoint
	Gossip   *gossip.Members // nil on a client node
	State    *stateclient.Client
	Catalog  *catalog.Catalog
	Replicas *replicas.Set
	Tracker  *Tracker
	Changed  func() // wakes the reconciler; must not block
}

// Addresses tracks where the members are. An address is only a hint, because certificates identify nodes. A node
// that moves tells its peers directly, since the cluster state's majority may need it. If all nodes move, they
// find each other through a seed address that a user gives.
type Addresses struct {
	cfg AddressesConfig

	atSeed    sync.Map // seed address to the ids.Node last found there
	hints     sync.Map // ids.Node to its latest address, if that was ever not the recorded one
	announced sync.Map // ids.Node to received
	missed    sync.Map // ids.Node to time.Time; see misses
}

// NewAddresses creates the Addresses and registers its handlers.
func NewAddresses(cfg AddressesConfig) *Addresses {
	ad := &Addresses{cfg: cfg}
	cfg.RPC.Handle(MethodMoved, ad.serveMoved)
	if cfg.Gossip != nil {
		cfg.Gossip.OnBroadcast(topicAddress, ad.onAnnouncement)
	}
	return ad
}

const (
	// checkEvery is how often a node looks whether its machine's address has changed.
	checkEvery = time.Second
	// SeedEvery is how often a node that misses a member tries the seed addresses.
	SeedEvery = 5 * time.Second
	// meetFor is how long a node that was found is asked for the others before it is
	// looked for as all are; meetAgain is the pause between two attempts.
	meetFor   = 3 * time.Second
	meetAgain = 100 * time.Millisecond
	// maxSeeds is how many seed addresses are kept, the most recent first.
	maxSeeds = 4
)

// Resolve lists a node's possible addresses, the most recent first. A client node has none, because it does not
// listen; its recorded address is only for display.
func (ad *Addresses) Resolve(p ids.Node) (addrs []string) {
	if ad.cfg.Tracker.isClient(p) {
		return nil
	}
	if v, ok := ad.hints.Load(p); ok {
		addrs = append(addrs, v.(string))
	}
	addr := ad.cfg.File.Info().Peers[p.String()]
	if m, ok := ad.cfg.Catalog.Known()[p]; ok {
		addr = m.Addr
	}
	if addr != "" && !slices.Contains(addrs, addr) {
		addrs = append(addrs, addr)
	}
	return addrs
}

// Hint notes where a node is said to be. The hint may come from anyone.
func (ad *Addresses) Hint(p ids.Node, addr string) {
	was := ad.Resolve(p)
	if p == ad.cfg.Self || ad.cfg.Tracker.isClient(p) || len(was) > 0 && was[0] == addr {
		return
	}
	ad.hints.Store(p, addr)
	ad.cfg.RPC.Retry(p)
	ad.cfg.Log.Info("member's address changed", "member", ad.cfg.Catalog.Name(p), "addr", addr)
}

// topicAddress is the gossip topic of announcements.
const topicAddress = 'a'

// announcement tells the other nodes where the sender is, and whom it cannot reach.
type announcement struct {
	Addr   string `cbor:"1,keyasint"`
	Astray bool   `cbor:"2,keyasint,omitempty"` // the address was given, and its machine has none like it
	Misses []miss `cbor:"3,keyasint,omitempty"`

	Clients []ids.Node `cbor:"4,keyasint,omitempty"` // see Tracker.clients
}

// miss is a member that lives, and that the node which says so cannot connect to.
type miss struct {
	Node ids.Node `cbor:"1,keyasint"`
	Addr string   `cbor:"2,keyasint"` // where it tries
}

// received is a node's latest announcement.
type received struct {
	announcement
	at time.Time
}

const (
	// MissedFor is how long a member must be unreachable before that is reported. By then a restarted one is back,
	// and a dead one is known to be dead.
	MissedFor = 8 * time.Second
	// missedSince is how long it must have been heard of meanwhile: one that has just come back
	// is connected to soon.
	missedSince = 3 * time.Second
	// triedWithin is how old the last attempt may be by which that is said.
	triedWithin = 5 * time.Second
	// announceEvery is how often a node that misses others repeats its announcement, and announceValid
	// how long its misses count. Both are added again for each announceNodes members, because all nodes hear it.
	announceEvery = 5 * time.Second
	announceValid = 15 * time.Second
	announceNodes = 32 // members
	// maxMisses is how many are said: a firewall shows in a few.
	maxMisses = 32
)

// misses lists the live members to which this node cannot connect.
func (ad *Addresses) misses() (out []miss) {
	if ad.cfg.Gossip == nil {
		return nil // client nodes speak with whom they can
	}
	for _, m := range ad.cfg.Catalog.Members() {
		f, failing := ad.cfg.RPC.Failing(m.ID)
		if m.ID == ad.cfg.Self || m.Role == state.RoleClient || !failing || f.For < MissedFor || !ad.HeardOf(m.ID, f.For) {
			ad.missed.Delete(m.ID)
			continue
		}
		since, _ := ad.missed.LoadOrStore(m.ID, time.Now())
		if f.Ago > triedWithin/2 { // it may have been nobody's business since: now it is
			go ad.cfg.RPC.Call(context.Background(), m.ID, MethodClock, nil, nil, nil)
		}
		var other *rpc.OtherVersion
		if at := ad.Resolve(m.ID); f.Ago < triedWithin && time.Since(since.(time.Time)) > missedSince && !errors.As(f.Err, &other) && len(at) > 0 && len(out) < maxMisses {
			out = append(out, miss{m.ID, at[0]})
		}
	}
	return out
}

// HeardOf reports whether a member has shown signs of life although connections to it have failed for the given
// time.
func (ad *Addresses) HeardOf(p ids.Node, failing time.Duration) bool {
	if ad.cfg.Gossip.IsAlive(p) || ad.cfg.RPC.Connected(p) {
		return true
	}
	h, ok := ad.announced.Load(p)
	if !ok {
		return false
	}
	ago := time.Since(h.(received).at)
	return ago < ad.scaled(announceValid) && ago < failing-MissedFor/2
}

// Unreachable lists the pairs of members of which one cannot connect to the other.
func (ad *Addresses) Unreachable() (out []health.Miss) {
	astray := map[ids.Node]bool{ad.cfg.Self: ad.astray()}
	said := map[ids.Node][]miss{ad.cfg.Self: ad.misses()}
	ad.announced.Range(func(k, v any) bool {
		h := v.(received)
		if astray[k.(ids.Node)] = h.Astray; time.Since(h.at) < ad.scaled(announceValid) {
			said[k.(ids.Node)] = h.Misses
		}
		return true
	})
	known := ad.cfg.Catalog.Known()
	for from, ms := range said {
		for _, m := range ms {
			if known[from].State.Belongs() && known[m.Node].State.Belongs() {
				out = append(out, health.Miss{From: from, To: m.Node, Addr: m.Addr, Astray: astray[m.Node]})
			}
		}
	}
	return out
}

// astray reports whether this node advertises a configured address that its machine does not have, which is
// correct behind a forwarding router.
func (ad *Addresses) astray() bool {
	d := ad.cfg.File.Info()
	a, err := netip.ParseAddrPort(d.Addr)
	return err == nil && !d.AddrFound && !a.Addr().IsLoopback() && !isLocal(d.Addr)
}

// Run follows the machine's address and announces it: by gossip, and directly to each member until the cluster
// state has it.
func (ad *Addresses) Run(ctx context.Context) error {
	var told []byte
	var at time.Time
	seen := ad.cfg.File.Addr()
	for ; ctx.Err() == nil; clock.Sleep(ctx, checkEvery) {
		seen = ad.followMachine(seen)
		if m, ok := ad.cfg.Catalog.Known()[ad.cfg.Self]; ok && m.Addr != ad.cfg.File.Addr() {
			ad.sendMove(ctx)
		}
		if ad.cfg.Gossip == nil {
			continue
		}
		a := announcement{Addr: ad.cfg.File.Addr(), Astray: ad.astray(), Misses: ad.misses(), Clients: ad.cfg.Tracker.clients()}
		now, troubled := wire.MustMarshal(a), len(a.Misses) > 0 || ad.cfg.Gossip.Unanswered()
		if bytes.Equal(now, told) && (!troubled || time.Since(at) < ad.scaled(announceEvery)) {
			continue
		}
		if err := ad.cfg.Gossip.Broadcast(topicAddress, now); err != nil {
			ad.cfg.Log.Warn("cannot announce this node's address", "err", err)
			continue
		}
		told, at = now, time.Now()
	}
	return nil
}

// scaled returns a period of announcements for the size of the cluster.
func (ad *Addresses) scaled(d time.Duration) time.Duration {
	return d * time.Duration(1+len(ad.cfg.Catalog.Known())/announceNodes)
}

// onAnnouncement receives another node's announcement.
func (ad *Addresses) onAnnouncement(from ids.Node, b []byte) {
	var p announcement
	if err := wire.Unmarshal(b, &p); err != nil || p.Addr == "" || len(p.Addr) > state.MaxText {
		ad.cfg.Log.Warn("malformed address announcement", "from", from.String(), "err", err)
		return
	}
	ad.announced.Store(from, received{p, time.Now()})
	ad.Hint(from, p.Addr)
	if !ad.cfg.Catalog.IsWitness(from) {
		ad.cfg.Tracker.remote.set(from, p.Clients)
	}
}

// MethodMoved tells a node that the caller's address differs from the recorded one: movedRequest -> nothing.
const MethodMoved = "node.moved"

type movedRequest struct {
	Addr string `cbor:"1,keyasint"`
}

func (ad *Addresses) serveMoved(_ context.Context, from ids.Node, req, _ []byte) (any, []byte, error) {
	var q movedRequest
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	if q.Addr == "" || len(q.Addr) > state.MaxText {
		return nil, nil, errs.E(errs.Invalid, "record the address of", from.String(), "the address has %d bytes, expected 1 to %d", len(q.Addr), state.MaxText)
	}
	addr, err := Complete(q.Addr, "")
	if err != nil {
		return nil, nil, err
	}
	ad.Hint(from, addr)
	return nil, nil, nil
}

// sendMove sends this node's address to all members. The cluster state cannot carry the news if its majority
// needs this node.
func (ad *Addresses) sendMove(ctx context.Context) {
	if ad.cfg.Tracker.isClient(ad.cfg.Self) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, CallLimit)
	defer cancel()
	var wg sync.WaitGroup
	for _, m := range ad.cfg.Catalog.Members() {
		if m.ID == ad.cfg.Self {
			continue
		}
		wg.Go(func() {
			if _, err := ad.cfg.RPC.Call(ctx, m.ID, MethodMoved, movedRequest{ad.cfg.File.Addr()}, nil, nil); err != nil {
				ad.cfg.Log.Debug("cannot send this node's address to a member yet", "member", m.ID.String(), "err", err)
			}
		})
	}
	wg.Wait()
}

// Record updates this node's address and host name in the cluster state, if they have changed.
func (ad *Addresses) Record(ctx context.Context) {
	m, ok := ad.cfg.Catalog.Known()[ad.cfg.Self]
	addr := ad.cfg.File.Addr()
	if !ok || m.Addr == addr && m.Hostname == ad.cfg.Hostname || ad.cfg.Gossip == nil && ad.isolated() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, recordLimit)
	defer cancel()
	if _, err := ad.cfg.State.Do(ctx, state.Command{UpdateMember: &state.UpdateMember{Node: ad.cfg.Self, Addr: addr, Hostname: ad.cfg.Hostname}}); err != nil {
		ad.cfg.Log.Debug("cannot record this node's address yet", "err", err)
	}
}

// followMachine adopts the machine's address, unless the node's address was configured. It returns what it
// observes, and adopts an address only when it observes it twice in a row.
func (ad *Addresses) followMachine(seen string) string {
	was := ad.cfg.File.Info()
	if !was.AddrFound {
		return was.Addr
	}
	var others []string
	for _, m := range ad.cfg.Catalog.Members() {
		if m.ID != ad.cfg.Self {
			others = append(others, ad.Resolve(m.ID)...)
		}
	}
	now := relocated(was.Addr, others)
	if now == was.Addr || now != seen {
		return now
	}
	if err := ad.cfg.File.Update(func(d *datadir.Info) { d.Addr = now }); err != nil {
		ad.cfg.Log.Warn("cannot save this machine's new address", "addr", now, "err", err)
		return now
	}
	ad.cfg.Log.Info("this machine's address changed", "addr", now, "was", was.Addr)
	ad.cfg.Changed()
	return now
}

// Meet contacts whichever member is at addr, and learns the other members' addresses from it.
func (ad *Addresses) Meet(ctx context.Context, addr string) (ids.Node, error) {
	p, err := ad.cfg.RPC.Meet(addr)
	if err != nil {
		return 0, err
	}
	ad.atSeed.Store(addr, p)
	ad.Hint(p, addr)
	if ad.cfg.Gossip != nil {
		// An attempt to reach it where it was may be under way, and fail first.
		for began := time.Now(); ad.cfg.Gossip.Meet(p) != nil && time.Since(began) < meetFor && ctx.Err() == nil; {
			clock.Sleep(ctx, meetAgain)
		}
	}
	ad.cfg.Tracker.Hurry()
	ad.sendMove(ctx)
	ad.cfg.Changed()
	return p, nil
}

// isolated reports whether this node reaches no member, or has long reached too few.
func (ad *Addresses) isolated() bool {
	if ad.cfg.Gossip == nil {
		return !slices.ContainsFunc(ad.cfg.Catalog.Members(), func(m state.Member) bool { return m.ID != ad.cfg.Self && ad.cfg.RPC.Connected(m.ID) })
	}
	return len(ad.cfg.Gossip.Alive()) < 2 && len(ad.cfg.Catalog.Peers()) > 0 || ad.cfg.Replicas.LeaderlessFor(ids.RecordGroup) > Settling
}

// worthTrying reports whether a missing member may be at a seed address. Two nodes that have found each other
// may be the only ones that know where to look for a third.
func (ad *Addresses) worthTrying(door string) bool {
	last, known := ad.atSeed.Load(door)
	missing := func(p ids.Node) bool { return !ad.cfg.Gossip.IsAlive(p) }
	if ad.cfg.Gossip == nil {
		servers := ad.cfg.Tracker.Servers()
		missing = func(p ids.Node) bool { return slices.Contains(servers, p) }
	}
	return ad.isolated() || slices.ContainsFunc(ad.cfg.Catalog.Members(), func(m state.Member) bool {
		return m.ID != ad.cfg.Self && m.Role != state.RoleClient && (!known || m.ID == last) && !ad.cfg.RPC.Connected(m.ID) && missing(m.ID)
	})
}

// TrySeeds contacts the seed addresses while a member is missing. Host names are resolved on every attempt.
func (ad *Addresses) TrySeeds(ctx context.Context) {
	for ; ctx.Err() == nil; clock.Sleep(ctx, SeedEvery) {
		for _, d := range ad.cfg.File.Info().Seeds {
			if ctx.Err() != nil || !ad.worthTrying(d) {
				continue
			}
			if p, err := ad.Meet(ctx, d); err != nil {
				ad.cfg.Log.Debug("no member found at a given address", "addr", d, "err", err)
			} else {
				ad.cfg.Log.Info("member found at a given address", "member", ad.cfg.Catalog.Name(p), "addr", d)
			}
		}
	}
}

// JoinEndpoints lists the possible addresses of storage nodes. The order is random, so that an unresponsive one
// is not always first.
func (ad *Addresses) JoinEndpoints() []string {
	out := slices.Clone(ad.cfg.File.Info().Seeds)
	for _, p := range ad.cfg.Catalog.StorageNodes() {
		if p != ad.cfg.Self {
			out = append(out, ad.Resolve(p)...)
		}
	}
	slices.Sort(out)
	out = slices.Compact(out)
	rand.Shuffle(len(out), func(i, j int) { out[i], out[j] = out[j], out[i] })
	return out
}

// recordLimit bounds the command that records a changed address or host name.
const recordLimit = 5 * time.Second
