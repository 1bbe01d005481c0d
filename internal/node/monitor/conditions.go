package monitor

import (
	"context"
	"crypto/x509"
	"errors"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/gossip"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/voters"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/clones"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/finalize"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/node/leave"
	"github.com/unum-os/unum/internal/node/reconciler"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/volume/blockrefs"
	"github.com/unum-os/unum/internal/volume/offlineapi"
	"github.com/unum-os/unum/internal/volume/usermount"
	"github.com/unum-os/unum/internal/volume/volumes"
)

// Config holds the dependencies of a Monitor.
type Config struct {
	Self         ids.Node
	Role         state.Role
	Build        string
	Mount        string // where the shared file system is mounted
	Clock        clock.Clock
	File         *datadir.NodeFile
	Ballast      *datadir.Ballast
	Holder       *pki.Holder
	RPC          *rpc.Endpoint
	Control      *socket.Server
	Gossip       *gossip.Members // nil on a client node
	Catalog      *catalog.Catalog
	Replicas     *replicas.Set
	Tracker      *members.Tracker
	Addresses    *members.Addresses
	Clocks       *members.Clocks
	Gate         *access.Gate
	Authority    *access.Authority
	Layout       *volumes.Layout
	Leaver       *leave.Leaver
	Reconciler   *reconciler.Reconciler
	Finalizer    *finalize.Finalizer
	Guard        *clones.Guard
	Mounted      func() bool  // reports whether the file system is mounted
	MetricsError func() error // returns why the metrics endpoint is not listening

	UserMount *usermount.Service // nil unless this is a client node
	Lost      *lostfound.Store   // nil on a witness

	// These are nil unless this is a server node.
	Segments *disks.Set
	Repair   *block.RepairStatus
	Ledger   *block.Ledger
	Refs     *blockrefs.Service
	Files    *client.Tree
	FUSE     *fusefs.Mount
	Accounts *access.Accounts
	Manager  *agent.Manager
	Loops    *leader.Runner
	Checks   []health.Check // of the features
}

// Monitor reads the node's other parts to report their status, health and metrics.
type Monitor struct {
	cfg   Config
	sound soundGroups
}

// MethodConditions returns a node's []health.Condition.
const MethodConditions = "node.conditions"

// New creates the Monitor and registers its handlers.
func New(cfg Config) *Monitor {
	mo := &Monitor{cfg: cfg}
	cfg.RPC.Handle(members.MethodReport, func(context.Context, ids.Node, []byte, []byte) (any, []byte, error) { return mo.Report(), nil, nil })
	cfg.RPC.Handle(MethodConditions, func(context.Context, ids.Node, []byte, []byte) (any, []byte, error) { return mo.Conditions(), nil, nil })
	return mo
}

// Conditions lists what is wrong, for status, health and the metrics. It sends no requests.
func (mo *Monitor) Conditions() []health.Condition {
	in := health.Input{Self: mo.cfg.Self, Mount: mo.cfg.Mount, Certificate: mo.cfg.Holder.NotAfter().Sub(mo.cfg.Clock.Wall()), Renewed: access.RenewBefore / 2, Clocks: mo.cfg.Clocks.Offsets(), Metrics: mo.cfg.MetricsError(),
		Departing: mo.cfg.Leaver.Underway()}
	var seats []voters.Member
	for _, m := range mo.cfg.Catalog.Members() {
		x := health.Member{ID: m.ID, Host: m.Hostname, Admitted: m.State != state.Joining, Leaving: m.State == state.Leaving,
			Stores: m.Keeps(), ComputeOnly: m.ComputeOnly(), Witness: m.Role == state.RoleWitness, Alive: mo.cfg.Gossip == nil || mo.cfg.Tracker.Alive(m.ID)} // a client has no opinion
		x.Displaced, x.Successor = mo.cfg.Tracker.Displacer(m.ID), mo.cfg.Catalog.Successor(m)
		x.Silent, x.Never = mo.cfg.Tracker.Silence(m.ID)
		x.PowerFailure = mo.cfg.Catalog.Power(m.ID).Failure
		f, failing := mo.cfg.RPC.Failing(m.ID)
		if failing {
			x.Invalid = outsideValidity(f.Err, mo.cfg.Clock.Wall())
		}
		if failing && !x.Alive {
			var other *rpc.OtherVersion
			switch {
			case !errors.As(f.Err, &other):
			case other.Older():
				x.Release = -1
			default:
				x.Release = 1
			}
			x.Refuses, x.Denies = errors.Is(f.Err, syscall.ECONNREFUSED), f.Refused()
			if at := mo.cfg.Addresses.Resolve(m.ID); len(at) > 0 {
				x.Addr = at[0]
			}
			x.Lives = x.Invalid == 0 && f.For >= members.MissedFor && mo.cfg.Addresses.HeardOf(m.ID, f.For)
		}
		if l, ok := mo.cfg.Tracker.Load(m.ID); ok {
			x.Disk, x.Free = l.DiskTotal, l.DiskTotal-min(l.DiskUsed, l.DiskTotal)
			x.PrimaryDisk, x.PrimaryFree = l.Disks.PrimaryTotal, l.Disks.PrimaryFree
			for _, p := range l.Disks.Problems {
				x.DiskProblems = append(x.DiskProblems, health.DiskProblem(p))
			}
		}
		in.Members = append(in.Members, x)
		if x.Stores || x.ComputeOnly || x.Witness {
			up := x.Alive || m.ID == mo.cfg.Self
			seats = append(seats, voters.Member{ID: m.ID, Witness: x.Witness || x.ComputeOnly, Leaving: x.Leaving, Alive: up, Missed: !up && x.Silent > mo.cfg.Tracker.Grace && !mo.cfg.Tracker.InMaintenance(m.ID)})
		}
	}
	if mo.cfg.Replicas.Host() != nil {
		in.Wanted, in.Leader = mo.wantedVoters(), mo.cfg.Replicas.KnownLeader(0)
		in.Groups = mo.groups(&in, seats)
	}
	if mo.cfg.Role == state.RoleStore {
		in.Stores, in.Session, in.Mounted = true, mo.cfg.Files.Ready(), mo.cfg.Mounted()
		in.Missing, in.MissingFor = mo.cfg.Repair.MissingFor()
		in.ClaimsPaused = mo.cfg.Ledger.Paused()
		in.NoCopy, in.NoCopyFor = mo.cfg.Repair.LostFor()
		if r := mo.cfg.Repair.Restoring(); int(r.Blocks) > in.Missing { // not all of them have been looked for yet
			in.Missing, in.MissesSize, in.MissingFor = int(r.Blocks), r.Bytes, max(in.MissingFor, r.For)
		}
		for _, v := range mo.cfg.Files.Parted(health.SilentFor) {
			x, _ := mo.cfg.Catalog.Volume(v)
			in.Parted = append(in.Parted, x.Name)
		}
		in.Narrow = map[string]string{}
		for _, n := range mo.cfg.Layout.Narrow(0) {
			in.Narrow[n.Volume] = n.String()
		}
		in.People = mo.cfg.Accounts.Differences()
		in.Refused, in.FailingLoops = mo.cfg.Gate.OftenRefused(), mo.cfg.Loops.Failing()
	}
	if um := mo.cfg.UserMount; um != nil {
		in.Client = &health.Client{Connected: len(mo.cfg.Tracker.Reachable()) > 0, LoginEnded: um.Ended(), MountError: um.Failure(),
			ClockAhead: -mo.cfg.Tracker.ClockOffset()}
		if u := um.Owner(); u != nil {
			in.Client.User = u.Name
		}
		if s := um.Stack(); s != nil {
			in.Mounted, in.Session = true, s.Files.Ready()
			in.Client.Offline = offlineapi.Health(s.Offline)
		}
	}
	if mo.cfg.Lost != nil {
		l := mo.cfg.Lost.Summary()
		in.Lost, in.LostHeld, in.LostGone = l.Alarming, l.Held, l.Dropped
		in.Unpublished = health.Files{Count: l.Plain, First: l.FirstPlain}
	}
	in.Misses = mo.cfg.Addresses.Unreachable()
	in.Removed, in.Keyless = mo.cfg.Reconciler.Removed(), mo.cfg.Authority.KeyError()
	in.Reserve, in.ReserveWhole = mo.cfg.Ballast.Size()
	in.Files, in.MaxFiles = openFiles()
	checks := []health.Check{mo.cfg.Finalizer.ReportHealth, mo.cfg.Gate.ReportHealth}
	if mo.cfg.Role != state.RoleClient {
		checks = append(checks, mo.cfg.Guard.ReportHealth)
	}
	return health.Decide(in, append(checks, mo.cfg.Checks...)...)
}

// Healthy returns nil unless a condition has severity error.
func (mo *Monitor) Healthy() error { return problem(mo.cfg.Self, mo.Conditions()) }

// problem makes an error of the worst condition, if that is one.
func problem(self ids.Node, cs []health.Condition) error {
	if len(cs) == 0 || cs[0].Severity != health.Error {
		return nil
	}
	class := errs.Unavailable
	if cs[0].Code == health.NoQuorum {
		class = errs.NoQuorum
	}
	return errs.E(class, "health", self.String(), "%s", cs[0].Text).WithRemedy("%s", cs[0].Remedy)
}

// openFiles returns how many descriptors this process has, and how many it may.
// What cannot be found out is 0.
func openFiles() (n, most uint64) {
	var lim unix.Rlimit
	d, err := os.Open("/proc/self/fd")
	if err != nil || unix.Getrlimit(unix.RLIMIT_NOFILE, &lim) != nil {
		return 0, 0
	}
	defer d.Close()
	names, err := d.Readdirnames(-1)
	if err != nil {
		return 0, 0
	}
	return uint64(len(names)), lim.Cur
}

// wantedVoters returns how many votes the groups should have.
func (mo *Monitor) wantedVoters() int {
	storing, able, witness := 0, 0, false
	voting := mo.cfg.Replicas.StateVoters()
	for _, m := range mo.cfg.Catalog.Members() {
		if m.Keeps() && m.State != state.Leaving {
			storing++
			if mo.cfg.Tracker.Alive(m.ID) || slices.Contains(voting, m.ID) {
				able++
			}
		}
		witness = witness || m.Role == state.RoleWitness || m.ComputeOnly()
	}
	if able == 4 && !witness { // four voters there never are
		storing = able
	}
	return voters.Seats(storing, witness)
}

// outsideValidity returns how far now is after (positive) or before (negative) the validity period of the
// certificate that err rejects. It returns 0 for other errors.
func outsideValidity(err error, now time.Time) time.Duration {
	var invalid x509.CertificateInvalidError
	if !errors.As(err, &invalid) || invalid.Reason != x509.Expired {
		return 0
	}
	return min(now.Sub(invalid.Cert.NotBefore), 0) + max(now.Sub(invalid.Cert.NotAfter), 0)
}
