package health

import (
	"fmt"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// Member is a member of the cluster as this node sees it.
type Member struct {
	ID          ids.Node
	Host        string
	Admitted    bool
	Stores      bool // keeps replicas and blocks
	Witness     bool // votes, and keeps no state
	ComputeOnly bool // keeps replicas and no blocks, votes like a witness, and may come and go
	Leaving     bool // its seat and its blocks are being taken over
	Alive       bool
	Lives       bool          // it is not alive for this node, which cannot connect to it, but is heard of
	Addr        string        // where this node fails to connect to it; empty: it does not try, or does not fail
	Refuses     bool          // its machine does: nobody listens there
	Denies      bool          // it answers there, and refuses this node
	Release     int           // below 0: it runs an older version of unum, above 0: a newer one
	Silent      time.Duration // for how long it has been dead
	Never       bool          // it has not been heard of since this node started
	// Invalid is how long ago its certificate expired by this node's clock, or, if negative, how long it is
	// until it becomes valid. It is 0 unless that is why this node cannot connect.
	Invalid time.Duration
	// Displaced is the member that answers at its address in its place; 0: none.
	Displaced ids.Node
	// Successor is the last member that came after it at its address, which may
	// have left since; 0: none. The machine may be the same, and then this member
	// does not come back.
	Successor ids.Node
	Free      uint64 // bytes on its disk, as it says
	Disk      uint64 // size of it; 0: unknown
	// PrimaryFree and PrimaryDisk are the data directory's part of these, if the member has several disks.
	PrimaryFree, PrimaryDisk uint64
	DiskProblems             []DiskProblem
	// PowerFailure completes a sentence about a member that did not suspend or wake.
	PowerFailure string
}

// name is how people know the member.
func (m Member) name() string {
	if m.Host == "" || m.Host == m.ID.String() {
		return m.ID.String()
	}
	return fmt.Sprintf("%v (%s)", m.ID, m.Host)
}

// removeIfReplaced is the remedy for a dead member whose machine may have joined again as another node.
func (m Member) removeIfReplaced(by ids.Node) string {
	name := m.ID.String()
	if label, _, _ := strings.Cut(m.Host, "."); strings.EqualFold(label, name) { // the new node has this host name too
		name = m.ID.ExactName()
	}
	return fmt.Sprintf("unum remove %s, if its machine has become %v, or its disk will not come back; otherwise unum up -d there", name, by)
}

// silence says how a member is dead for this node, and since when.
func (m Member) silence() string {
	switch {
	case m.Release < 0:
		return "running an older version of unum"
	case m.Release > 0:
		return "running a newer version of unum"
	case m.Invalid < 0:
		return "answering with a certificate that is not yet valid by this node's clock"
	case m.Invalid > 0:
		return "answering with a certificate that has expired by this node's clock"
	case m.Denies:
		return "refusing this node at " + m.Addr
	case m.Lives:
		return "unreachable at " + m.Addr
	}
	how := "unresponsive for " + m.Silent.Round(time.Second).String()
	if m.Never {
		how = fmt.Sprintf("not seen in the %v since this node started", m.Silent.Round(time.Second))
	}
	switch {
	case m.Addr == "":
		return how
	case m.Refuses:
		return how + " (nothing is listening at " + m.Addr + ")"
	}
	return how + " (no answer from " + m.Addr + ")"
}

// revive says what brings a dead member back; "" if its machine has become another.
func (m Member) revive() string {
	switch {
	case m.Release < 0:
		return "upgrade unum on " + m.name()
	case m.Release > 0:
		return "upgrade unum on this machine"
	case m.Lives:
		return "open TCP port " + port(m.Addr) + " on " + m.name()
	case m.Displaced > m.ID || m.Successor != 0:
		return ""
	}
	return "unum up -d on " + m.name()
}

// astray reports whether a dead member may be at another address: nothing says why it is
// silent.
func (m Member) astray() bool {
	return !m.Lives && !m.Refuses && !m.Denies && m.Release == 0 && m.revive() != ""
}

// nameOne is what to do when addresses have changed and nodes do not find each other. Pairs
// that name each other do not find the rest.
const nameOne = "unum up --peer ADDR here if addresses have changed (use the same machine's ADDR on all other nodes)"

// askedWhy is what to do about a member that is there and refuses this node: never to go
// on without it, for it may have gone on without this one.
const askedWhy = "wait: this node is asking why it is refused and will report the reason within seconds; if it does not, compare the two nodes' clocks"

// compareClocks is the remedy for a member whose certificate is invalid at this time. The member is up, so
// the remedy must not be to continue without it.
const compareClocks = "run date here and on the other nodes, and correct the clock that is wrong (timedatectl set-ntp true); certificates are renewed automatically"

func port(addr string) string { return addr[strings.LastIndex(addr, ":")+1:] }

// Miss is a member that is up, and that another cannot connect to.
type Miss struct {
	From, To ids.Node
	Addr     string // where it tries
	Astray   bool   // the machine of To says that it has no such address
}

// Replica is what a group's leader knows of one of its replicas.
type Replica struct {
	Match    uint64        // the last entry that it has
	Lag      time.Duration // the age of the first committed entry that it lacks
	Snapshot bool          // it is being sent a snapshot
}

// Group is a replicated group as this node's replica of it sees it.
type Group struct {
	ID          ids.Group
	Name        string // what it keeps
	Leader      ids.Node
	Leaderless  time.Duration // for how long, if Leader is 0
	Voters      []ids.Node
	Commit      uint64
	Applied     uint64
	LogBytes    int64
	LogAim      int64                // what its log should not much exceed
	Replicas    map[ids.Node]Replica // only on the leader
	Contradicts ids.Node             // who has other entries committed than this node; 0: nobody
	Unreplaced  []ids.Node           // voters silent for long whose seat nobody can take
	Unindexed   int                  // percent of a volume's index that remain to be built
	WrongIndex  bool                 // this replica's index has failed its verification
}

func (g Group) subject() string { return fmt.Sprintf("group %d", g.ID) }

// Input is what the conditions of the node itself follow from. A feature reports its own through a Check.
type Input struct {
	Self    ids.Node
	Mount   string
	Members []Member // all that are in the cluster, this node included
	Misses  []Miss
	Groups  []Group
	Wanted  int // voters that so many members should have

	Stores     bool // what this node is: only then what follows means something
	Session    bool
	Parted     []string // other volumes that are used here, without a session for longer than SilentFor
	Leader     ids.Node // of the root volume
	Mounted    bool
	Missing    int           // copies of blocks
	MissesSize uint64        // about how many bytes these are; 0: not known
	MissingFor time.Duration // for how long there have been any
	NoCopy     int           // of Missing: no node has a good copy
	NoCopyFor  time.Duration // for how long there have been any
	Lost       int           // sets of changes that never came into the tree
	LostHeld   int           // of these: in memory only, for want of space
	LostGone   int64         // bytes of such changes that could not even be kept

	ClaimsPaused bool // the data directory lacks space to record which volumes need the stored blocks

	Unpublished Files // of session volumes, for which the lost changes had no room

	People       map[ids.Node][]string // where a member's accounts differ from those of older ones, a phrase each
	FailingLoops map[string]error      // of the leader, by name
	Refused      []string              // sources whose requests this node keeps refusing

	Narrow map[string]string // by volume: why its stripes lack nodes

	Client *Client // nil unless this is a client node

	Reserve, ReserveWhole int64                      // bytes kept for the logs, now and wanted
	Certificate           time.Duration              // that is left of it
	Renewed               time.Duration              // that is left when it should have been renewed long ago
	Clocks                map[ids.Node]time.Duration // how far ahead of this node's
	Files, MaxFiles       uint64
	Metrics               error // why they cannot be read
	Keyless               error // why this voter cannot sign
	Departing             bool  // somebody has this node leave
	Removed               error // what others say when this node asks whether it is a member, if it is none
}

// Files summarizes a list of local files.
type Files struct {
	Count int
	First string
}
