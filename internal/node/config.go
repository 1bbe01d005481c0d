package node

import (
	"errors"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/migrate"
	settings "github.com/unum-os/unum/internal/member/config"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/diskkey"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/sched/lend"
	"github.com/unum-os/unum/internal/sys/fscrypt"
)

// Config is what a node is started with.
type Config struct {
	Dir      string            // the node's data: identity, metadata groups, blocks, job output
	Mount    string            // where the shared file system is mounted
	Socket   string            // the daemon's control socket
	Addr     string            // host:port that other nodes reach; AddrAuto, or empty on a new node: found out
	Peer     string            // host:port at which some other node of the cluster is; empty: where they were
	Hostname string            // shown to people
	Share    float64           // part of a machine shared with other nodes (a lab); 0: all of it
	Role     state.Role        // what Join asks to become; 0: what the token says
	Without  ids.Node          // the only other voter, if it is permanently lost; otherwise 0
	Restored bool              // all nodes were restored from snapshots, so old copies of the others are accepted
	Labels   map[string]string // recorded when the node is created
	Exe      string            // the light binary, whose shim starts jobs
	Metrics  string            // host:port for Prometheus; empty: none
	Settings []settings.Value  // what it was started with, to be shown
	Build    string            // what this program is: version and commit
	Log      *slog.Logger

	// ConsoleAddr is the host:port of the web console; empty: none.
	ConsoleAddr string
	// Gateways has the ports and the certificate for serving shares.
	Gateways settings.Gateways
	// Names says where the names of services are published.
	Names settings.Names
	// JobOutput is how many bytes are kept of each stream of a detached job.
	JobOutput int64
	// JobSubnet has the addresses of private job networks; zero: the default.
	JobSubnet netip.Prefix
	// Disks are the extra data disks to add and to retire.
	Disks settings.Disks
	// DiskKey protects the extra disks. The caller has opened Dir with it. It may be nil.
	DiskKey *diskkey.Node
	// CacheSize is the limit of the disk cache in bytes.
	CacheSize int64
	// WeakLink is the round trip from which a client's link is weak. With 0, it never is.
	WeakLink time.Duration
	// Resources overrides or adds to the capacity that the node detects.
	Resources queuestate.Amount
	// MailCommand has the words of the command that sends mail about queued jobs. It may be empty.
	MailCommand string
	// Lend says when the node runs guest jobs.
	Lend lend.Rule
	// Power says how the node sleeps, and how it wakes others.
	Power settings.Power
	// JobsGroup is the control group (version 2) that holds the jobs' groups; empty: the root.
	JobsGroup string
	// Restart begins a planned restart of this process into the installed program. It may be nil.
	Restart func() error
	// Repair makes Join set a damaged node in Dir aside first.
	Repair bool
	// FS is the disk on which Dir lies, all of it but the output of jobs; nil: the
	// machine's.
	FS disk.FS
	// Network reaches the other nodes; nil: the machine's.
	Network rpc.Network
	// Memory replaces the memory that a mount keeps for the next daemon. Only a Headless node has one.
	Memory *fusefs.Memory
	// Clock gives the time of day by which certificates and tokens end and jobs
	// begin; nil: the machine's, or what ClockFile says.
	Clock clock.Clock
	// ClockFile, for a lab, holds the offsets of this process's clocks; see
	// clock.ParseShift. It may come and change while the node runs. Empty: none.
	ClockFile string

	shift *clock.Shifted // the Clock that follows ClockFile
	tick  time.Duration  // of the groups; tests are faster
	fold  time.Duration  // server.Config.FoldAfter; likewise
}

// labDuration returns the duration in a variable of a lab's environment, or 0.
func (c *Config) labDuration(variable string) time.Duration {
	d, err := time.ParseDuration(os.Getenv(variable))
	if c.ClockFile == "" || err != nil {
		return 0
	}
	return d
}

// ready fills in what is not set.
func (c *Config) ready() error {
	if c.FS == nil {
		c.FS = disk.Real
	}
	if c.Network == nil {
		c.Network = rpc.TCP
	}
	c.Hostname = printable.String(c.Hostname)
	if c.Clock != nil {
		return nil
	}
	c.Clock = clock.Real
	if c.ClockFile == "" {
		return nil
	}
	c.shift = &clock.Shifted{}
	c.Clock = c.shift
	err := c.shift.Load(c.ClockFile)
	if errors.Is(err, fs.ErrNotExist) { // it may come later
		err = nil
	}
	return err
}

// Formats are the versions of what this program stores and speaks. A data directory of a later format is refused, and
// nodes that speak another protocol do not connect.
type Formats struct {
	Data     int      `json:"data_directory"` // the newest, which a new or finalized cluster has
	Protocol []string `json:"protocol"`

	UnfinalizedData int      `json:"unfinalized_data_directory"` // kept until an upgrade is finalized
	Cluster         []string `json:"cluster_versions"`           // at which this program can run beside their release
}

// FormatVersions returns them.
func FormatVersions() Formats {
	f := Formats{Data: datadir.Version, Protocol: rpc.Protocols(), UnfinalizedData: datadir.FormatFor(clusterversion.Oldest)}
	for v := clusterversion.Oldest; v <= clusterversion.Newest; v++ {
		f.Cluster = append(f.Cluster, v.String())
	}
	return f
}

// dir returns the data directory.
func (c *Config) dir() datadir.Dir { return datadir.Dir{Path: c.Dir, FS: c.FS, Log: c.Log} }

// Exists reports whether dir holds a node. What cannot be looked at is an error:
// that there is none must be certain before one is made in its place.
func Exists(dir string) (bool, error) {
	if err := fscrypt.CheckUnlocked(dir); err != nil {
		return false, err
	}
	return datadir.Dir{Path: dir, FS: disk.Real}.Has(datadir.FileNode)
}

// RoleIn returns what the node in cfg.Dir is for; class NotFound if there is none.
func RoleIn(cfg Config) (state.Role, error) {
	if err := cfg.ready(); err != nil {
		return 0, err
	}
	d, err := cfg.dir().LoadInfo()
	return d.Role, err
}

// findsAddr reports whether a node that is made now finds out where it is.
func (c *Config) findsAddr() bool { return c.Addr == "" || c.Addr == members.AddrAuto }

// address returns where a node that is made now is reached, by way of to.
func (c *Config) address(to string) (string, error) {
	if c.findsAddr() {
		return members.Complete("", to)
	}
	return members.Complete(c.Addr, "")
}

// holdLook is how often a move that is held looks whether it still is.
const holdLook = 5 * time.Millisecond

// holdMigration returns what lets a lab hold moves at a step, so that a fault can meet them there; nil
// outside a lab. While the file beside its clock's, with .hold, names the step, a move waits
// there, and the one with .held names it too.
func (c *Config) holdMigration() func(migrate.Step) {
	if c.ClockFile == "" {
		return nil
	}
	return func(s migrate.Step) {
		for told := false; ; told = true {
			if b, _ := os.ReadFile(c.ClockFile + ".hold"); strings.TrimSpace(string(b)) != string(s) {
				return
			}
			if !told {
				os.WriteFile(c.ClockFile+".held", []byte(s), 0o644)
			}
			time.Sleep(holdLook)
		}
	}
}

const (
	// outputSpare is how much of the disk stays free of what detached jobs print, in bytes:
	// well over what users' writes leave free (package client), so that jobs which print
	// without end cannot keep anybody from writing to the tree.
	outputSpare = 256 << 20
	// outputPart is the part of the disk that one stream of a job has at most.
	outputPart = 32
)

// output says how much is kept of what detached jobs print.
func (c *Config) output() logs.Bound {
	b := logs.Bound{Most: c.JobOutput, Spare: outputSpare}
	if u, err := c.FS.GetDiskUsage(c.Dir); err == nil {
		b.Most = min(b.Most, int64(min(u.TotalBytes, 1<<62))/outputPart)
	}
	return b
}
