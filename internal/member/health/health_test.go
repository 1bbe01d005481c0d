package health

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// three is a sound cluster of three nodes as n1 sees it.
func three() Input {
	in := Input{Self: 1, Mount: "/unum", Wanted: 3, Stores: true, Session: true, Leader: 1, Mounted: true, Reserve: 64 << 20, ReserveWhole: 64 << 20,
		Certificate: 20 * time.Hour, Renewed: 7 * time.Hour, Files: 100, MaxFiles: 1024, Clocks: map[ids.Node]time.Duration{2: 0, 3: 10 * time.Millisecond}}
	for n := ids.Node(1); n <= 3; n++ {
		in.Members = append(in.Members, Member{ID: n, Host: string("abc"[n-1]), Admitted: true, Stores: true, Alive: true, Free: 50 << 30, Disk: 100 << 30})
	}
	for g := ids.Group(1); g <= 2; g++ {
		in.Groups = append(in.Groups, Group{ID: g, Name: [...]string{"", "the record", "the tree"}[g], Leader: 1, Voters: []ids.Node{1, 2, 3}, Commit: 1e6, Applied: 1e6,
			LogBytes: 1 << 20, LogAim: 16 << 20, Replicas: map[ids.Node]Replica{1: {Match: 1e6}, 2: {Match: 1e6}, 3: {Match: 1e6}}})
	}
	return in
}

// die kills a member some time ago.
func (in *Input) die(n ids.Node, ago time.Duration) {
	in.Members[n-1].Alive, in.Members[n-1].Silent = false, ago
	delete(in.Clocks, n)
}

// bury says that nobody can take the seats of the dead voters.
func (in *Input) bury() {
	for i := range in.Groups {
		for _, v := range in.Groups[i].Voters {
			if int(v) > len(in.Members) || !in.Members[v-1].Alive {
				in.Groups[i].Unreplaced = append(in.Groups[i].Unreplaced, v)
			}
		}
	}
}

// shrink leaves the first n members, all voters.
func (in *Input) shrink(n int) {
	in.Members, in.Wanted = in.Members[:n], n
	for i := range in.Groups {
		in.Groups[i].Voters = in.Groups[i].Voters[:n]
	}
	for k := range in.Clocks {
		if int(k) > n {
			delete(in.Clocks, k)
		}
	}
}

// grow adds a member that does not vote.
func (in *Input) grow() {
	n := ids.Node(len(in.Members) + 1)
	in.Members = append(in.Members, Member{ID: n, Host: fmt.Sprint("host", n), Admitted: true, Stores: true, Alive: true})
}

func TestDecide(t *testing.T) {
	none := func(*Input) {}
	for _, c := range []struct {
		name   string
		change func(*Input)
		want   []string // code subject; words of the text; of the remedy
	}{
		{"all is well", none, nil},
		{"a client is away", func(in *Input) { in.Stores, in.Session, in.Client = false, false, &Client{User: "ana"} },
			[]string{"disconnected n1; no server node; reconnects"}},
		{"a client's login has ended", func(in *Input) { in.Client = &Client{Connected: true, User: "ana", LoginEnded: true} },
			[]string{"login-ended ana; expired; unum login"}},
		{"a client without FUSE", func(in *Input) { in.Client = &Client{Connected: true, User: "ana", MountError: errors.New("no FUSE")} },
			[]string{"cannot-mount /unum; no FUSE; /dev/fuse"}},
		{"a client's offline work", func(in *Input) {
			in.Client = &Client{Connected: true, Offline: Offline{Blocked: []string{"home"}, Conflicts: 2, Damage: []error{errors.New("bad checksum")}}}
		}, []string{"offline-blocked home; cannot reconnect; unum offline", "offline-damaged n1; bad checksum; disk", "conflicts n1; 2; unum conflicts"}},
		{"one node", func(in *Input) { in.shrink(1) }, nil},
		{"people differ", func(in *Input) { in.People = map[ids.Node][]string{2: {"a", "b", "c", "d", "e"}} }, []string{"people-differ n2;on n2 (b) a, b, c, and 2 more;unum user map"}},
		{"two nodes", func(in *Input) { in.shrink(2) }, []string{"two-nodes cluster;the failure of either;unum token"}},
		{"two nodes and a witness", func(in *Input) { in.Members[2].Stores, in.Members[2].Witness = false, true }, nil},
		{"one of three is dead", func(in *Input) { in.die(3, 14*time.Second); in.bury() },
			[]string{"member-dead n3;n3 (c) is unresponsive for 14s;unum up -d on n3 (c)", "no-replacement group 1;n3 (c) votes in group 1;add a storage node", "no-replacement group 2;"}},
		{"one of three is dead and another could vote", func(in *Input) { in.die(3, time.Minute); in.grow() }, []string{"member-dead n3;"}},
		{"another is in its place", func(in *Input) { in.die(3, time.Second); in.Members[2].Displaced = 4; in.grow() },
			[]string{"member-dead n3;n3 (c) is gone: n4 (hostn4) answers at its address;unum remove n3"}},
		{"another was in its place, and left", func(in *Input) { in.die(3, time.Minute); in.Members[2].Successor = 7; in.grow() },
			[]string{"member-dead n3;n3 (c) is unresponsive for 1m0s; n7 later joined at its address;unum remove n3, if its machine has become n7"}},
		{"no quorum of two, and the other is another node now", func(in *Input) {
			in.shrink(2)
			in.die(2, 5*time.Second)
			in.Members[1].Successor = 3
			in.Groups[0].Leader = 0
		}, []string{"no-quorum group 1;restore the data directories of the missing nodes: with two voters, both must be up;sudo unum recover n2", "member-dead n2;", "two-nodes cluster;"}},
		{"another has moved to its address", func(in *Input) { in.die(3, time.Second); in.Members[2].Displaced = 2; in.grow() }, []string{"member-dead n3;n3 (c) is unresponsive for 1s;unum up -d on n3 (c)"}},
		{"nobody listens there", func(in *Input) {
			in.die(3, time.Second)
			in.Members[2].Addr, in.Members[2].Refuses = "c:7400", true
			in.grow()
		},
			[]string{"member-dead n3;nothing is listening at c:7400;unum up -d on n3 (c)"}},
		{"there is no answer", func(in *Input) { in.die(3, time.Second); in.Members[2].Addr = "c:7400"; in.grow() },
			[]string{"member-dead n3;no answer from c:7400;TCP port 7400 must be open"}},
		{"one runs an older version", func(in *Input) { in.die(3, time.Second); in.Members[2].Release = -1; in.grow() },
			[]string{"other-version n3;n3 (c) is running an older version of unum;upgrade unum on n3 (c)"}},
		{"most run a newer version", func(in *Input) {
			in.die(2, time.Second)
			in.die(3, time.Second)
			in.Members[1].Release, in.Members[2].Release, in.Groups[0].Leader = 1, 1, 0
		}, []string{"no-quorum group 1;n2 (b) running a newer version of unum;upgrade unum on this machine; 2 of 3", "other-version n2;", "other-version n3;"}},
		{"nobody reaches one", func(in *Input) {
			in.die(3, time.Second)
			in.Members[2].Addr, in.Members[2].Lives = "c:7400", true
			in.Misses = []Miss{{From: 2, To: 3, Addr: "c:7400"}, {From: 1, To: 3, Addr: "c:7400"}}
			in.grow()
		}, []string{"unreachable n3;n3 (c) cannot be reached at c:7400 from n1 (a), n2 (b);open TCP port 7400 on n3 (c)"}},
		{"one announces what it does not have", func(in *Input) { in.Misses = []Miss{{From: 2, To: 1, Addr: "a:7400", Astray: true}} },
			[]string{"unreachable n1;n1 (a) announces a:7400, an address that its machine does not have;unum up --addr auto"}},
		{"one reaches one member only", func(in *Input) {
			in.grow()
			in.Misses = []Miss{{From: 4, To: 2, Addr: "b:7400"}, {From: 4, To: 3, Addr: "c:7400"}, {From: 2, To: 4, Addr: "d:7400"}, {From: 3, To: 4, Addr: "d:7400"}}
		}, []string{"unreachable n4;n4 (hostn4) cannot reach n2 (b) at b:7400, n3 (c) at c:7400;allow n4 (hostn4) to connect", "unreachable n4;n4 (hostn4) cannot be reached at d:7400 from n2 (b), n3 (c);open TCP port 7400"}},
		{"never seen", func(in *Input) { in.die(3, 20*time.Second); in.Members[2].Never = true; in.grow() }, []string{"member-dead n3;not seen in the 20s since this node started;"}},
		{"no quorum of three", func(in *Input) {
			in.die(2, 7*time.Second)
			in.die(3, 14*time.Second)
			in.Groups[1].Leader, in.Leader, in.Session = 0, 0, false
			in.bury()
		}, []string{"no-quorum group 2;1 of its 3 voters are alive; n2 (b) unresponsive for 7s; n3 (c) unresponsive for 14s;unum up -d on n2 (b), or unum up -d on n3 (c), or unum up --peer ADDR here if addresses have changed (use the same machine's ADDR on all other nodes), or check the network connection to them; 2 of 3 voters must be up; if they are lost permanently: sudo unum recover n2 n3",
			"no-session n1;no leader of the root volume;", "member-dead n2;", "member-dead n3;", "no-replacement group 1;", "no-replacement group 1;", "no-replacement group 2;", "no-replacement group 2;"}},
		{"two of four have found each other", func(in *Input) {
			in.grow()
			in.Groups[0].Voters, in.Groups[0].Leader = []ids.Node{1, 2, 3, 4}, 0
			in.die(3, time.Minute)
			in.die(4, time.Minute)
		}, []string{"no-quorum group 1;2 of its 4 voters are alive;unum up --peer ADDR here", "member-dead n3;;unum up --peer ADDR here", "member-dead n4;;unum up --peer ADDR here"}},
		{"no quorum of two", func(in *Input) { in.shrink(2); in.die(2, 5*time.Second); in.Groups[0].Leader = 0 },
			[]string{"no-quorum group 1;1 of its 2 voters are alive; n2 (b) unresponsive for 5s;unum up -d on n2 (b), or unum up --peer ADDR here if addresses have changed (use the same machine's ADDR on all other nodes): with two voters, both must be up", "member-dead n2;", "two-nodes cluster;resolve no-quorum first"}},
		{"a voter that is no member any more", func(in *Input) {
			in.shrink(2)
			in.Groups[0].Voters = []ids.Node{1, 2, 9}
			in.Groups[0].Leader = 0
			in.bury()
		},
			[]string{"no-quorum group 1;n9;", "no-replacement group 1;n9;", "two-nodes cluster;"}},
		{"an election", func(in *Input) { in.Groups[1].Leader = 0 }, []string{"no-quorum group 2;electing;wait"}},
		{"an election without end", func(in *Input) { in.Groups[1].Leader, in.Groups[1].Leaderless = 0, time.Minute },
			[]string{"no-quorum group 2;elected none for 1m0s;reach each other in both directions"}},
		{"replicas differ", func(in *Input) { in.Groups[1].Contradicts = 2 }, []string{"replicas-differ group 2;n2 (b) and n1 (a) have committed different entries;copy the data directories"}},
		{"the other one of two refuses this node", func(in *Input) {
			in.shrink(2)
			in.die(2, time.Second)
			in.Members[1].Addr, in.Members[1].Denies, in.Groups[0].Leader = "b:7400", true, 0
		}, []string{"no-quorum group 1;n2 (b) refusing this node at b:7400;wait: this node is asking why", "member-dead n2;n2 (b) is refusing this node;wait", "two-nodes cluster;"}},
		{"this clock is a month behind", func(in *Input) {
			in.shrink(2)
			in.die(2, time.Minute)
			in.Members[1].Invalid, in.Groups[0].Leader = -700*time.Hour, 0
		}, []string{"no-quorum group 1;not yet valid by this node's clock;run date", "member-dead n2;not yet valid;run date", "clock-differs n1, n2;at least 700h0m0s behind;run date", "two-nodes cluster;"}},
		{"an expired certificate", func(in *Input) { in.die(3, 3*time.Second); in.Members[2].Invalid = time.Hour },
			[]string{"member-dead n3;has expired by this node's clock;run date"}},
		{"removed, which explains all else", func(in *Input) {
			in.shrink(2)
			in.die(2, time.Minute)
			in.Groups[0].Leader, in.Session, in.Lost = 0, false, 1
			in.Removed = errs.E(errs.Unauthorized, "renew certificate", "n1", "it has been removed from the cluster").WithRemedy("x")
		}, []string{"removed n1;it has been removed from the cluster;data directory", "changes-lost n1;"}},
		{"just joined", func(in *Input) {
			in.Members[0].Admitted, in.Session, in.Mounted, in.Leader = false, false, false, 0
			in.Groups = []Group{{ID: 1}, {ID: 2}}
		}, []string{"not-admitted n1;", "no-session n1;", "not-mounted /unum;;when there is a session"}},
		{"no vote yet", func(in *Input) { in.Groups[1].Voters = []ids.Node{2, 3}; in.Groups[1].Leader = 2 },
			[]string{"no-vote group 2;", "few-voters group 2;has 2 of 3 voters: n1 (a) has not caught up;"}},
		{"few voters, dead", func(in *Input) { in.Groups[1].Voters = []ids.Node{1, 2}; in.die(3, 3*time.Second) },
			[]string{"member-dead n3;", "few-voters group 2;n3 (c) is unresponsive for 3s;"}},
		{"few voters, joining", func(in *Input) { in.Groups[1].Voters = []ids.Node{1, 2}; in.Members[2].Admitted = false },
			[]string{"few-voters group 2;n3 (c) is joining;"}},
		{"few voters, nobody", func(in *Input) { in.Groups[1].Voters = []ids.Node{1, 2}; in.Members[2].Stores = false },
			[]string{"few-voters group 2;there is no other storage node;", "two-nodes cluster;"}},
		{"a member leaves", func(in *Input) { in.shrink(2); in.Members = three().Members; in.Members[2].Leaving = true }, []string{"two-nodes cluster;"}},
		{"this node leaves, and has given up its seat", func(in *Input) {
			in.Members[0].Leaving, in.Departing, in.Wanted = true, true, 2
			in.Groups[0].Voters, in.Groups[1].Voters = []ids.Node{2, 3}, []ids.Node{2, 3}
		}, []string{"two-nodes cluster;"}},
		{"this node leaves, and nobody waits for it", func(in *Input) { in.grow(); in.Members[0].Leaving = true }, []string{"leaving n1;no unum leave is running;unum leave"}},
		{"a client is away", func(in *Input) { in.grow(); in.Members[3].Stores, in.Members[3].Alive = false, false }, nil},
		{"a witness is dead", func(in *Input) { in.Members[2].Stores, in.Members[2].Witness = false, true; in.die(3, time.Second) }, []string{"member-dead n3;"}},
		{"as a client sees it", func(in *Input) {
			in.Members[0].Stores, in.Stores, in.Session, in.Mounted, in.Groups = false, false, false, false, nil
		}, []string{"two-nodes cluster;"}},
		{"no session with a leader", func(in *Input) { in.Session = false; in.Leader = 2 }, []string{"no-session n1;leader is n2 (b);"}},
		{"no session with the leader of another volume", func(in *Input) { in.Parted = []string{"src"} }, []string{"no-session volume src;n1 (a) has no session with the leader of volume src"}},
		{"not mounted", func(in *Input) { in.Mounted = false }, []string{"not-mounted /unum;/unum is not mounted on n1 (a);see the daemon's log"}},
		{"copies missing for a moment", func(in *Input) { in.Missing, in.MissingFor = 5, BlocksFor-1 }, nil},
		{"too few nodes for stripes", func(in *Input) { in.Narrow = map[string]string{"v": "4+2 needs 6"} }, []string{"stripes-narrow volume v;4+2 needs 6;"}},
		{"blocks that nobody has", func(in *Input) {
			in.Missing, in.MissingFor, in.NoCopy, in.NoCopyFor = 5, time.Hour, 2, LostFor
		}, []string{"blocks-lost n1;2 blocks that n1;", "blocks-missing n1;lacks 3 copies;"}},
		{"blocks that nobody has, perhaps because no file has them", func(in *Input) {
			in.Missing, in.MissingFor, in.NoCopy, in.NoCopyFor = 2, time.Second, 2, LostFor-1
		}, nil},
		{"waiting does not bring back a block without a copy", func(in *Input) {
			in.Missing, in.MissingFor, in.NoCopy, in.NoCopyFor = 2, BlocksFor, 2, LostFor-1
		}, []string{"blocks-missing n1;no node has a good copy of 2 blocks;unum fsck"}},
		{"many copies missing", func(in *Input) { in.Missing, in.MissesSize, in.MissingFor = 5, 3<<30, time.Minute }, []string{"blocks-missing n1;5 copies of blocks (3 GiB)"}},
		{"copies missing", func(in *Input) { in.Missing, in.MissingFor = 5, time.Minute }, []string{"blocks-missing n1;lacks 5 copies;"}},
		{"changes set aside", func(in *Input) { in.Lost = 2 }, []string{"changes-lost n1;n1 (a) keeps 2 sets of changes that are not in the shared file system;unum lost list"}},
		{"one set of them", func(in *Input) { in.Lost = 1 }, []string{"changes-lost n1;keeps 1 set of changes;"}},
		{"unpublished files", func(in *Input) { in.Unpublished = Files{2, "/f"} }, []string{"files-unpublished n1;2 files that it could not publish, starting with /f;move"}},
		{"changes held", func(in *Input) { in.Lost, in.LostHeld = 2, 1 }, []string{"changes-lost n1;1 of them in memory only;"}},
		{"changes dropped", func(in *Input) { in.LostGone = 5000 }, []string{"changes-lost n1;5 KiB more were dropped;"}},
		{"a disk is low", func(in *Input) { in.Members[1].Free = SpaceLeft - 1 }, []string{"disk-low n2;n2 (b) has 1023 MiB free;"}},
		{"only the metadata disk is low", func(in *Input) { in.Members[1].PrimaryDisk = 1 << 30 }, []string{"disk-low n2;disk of its data directory;"}},
		{"a disk has failed", func(in *Input) { in.Members[1].DiskProblems = []DiskProblem{{"/d", true, "why", false}} }, []string{"disk-failed n2:/d;disk /d of n2 (b) has failed: why;replacement"}},
		{"a disk is loading", func(in *Input) { in.Members[1].DiskProblems = []DiskProblem{{"/d", false, "40%", true}} }, []string{"disk-loading n2:/d;cannot be read yet: 40%;wait"}},
		{"a disk is retiring", func(in *Input) { in.Members[1].DiskProblems = []DiskProblem{{"/d", false, "why", false}} }, []string{"disk-retiring n2:/d;retire disk /d: why;mounted"}},
		{"a small disk is not low", func(in *Input) { in.Members[1].Disk, in.Members[1].Free = 1<<30, 200<<20 }, nil},
		{"a small disk is low", func(in *Input) { in.Members[1].Disk, in.Members[1].Free = 1<<30, 100<<20 }, []string{"disk-low n2;;unum volume snapshots"}},
		{"a disk that is not known", func(in *Input) { in.Members[1].Disk, in.Members[1].Free = 0, 0 }, nil},
		{"the disk of a dead member", func(in *Input) { in.die(2, 1); in.Members[1].Free = 0; in.grow() }, []string{"member-dead n2;"}},
		{"the reserve is used", func(in *Input) { in.Reserve = 60 << 20 }, []string{"reserve-used n1;of 64 MiB reserved;free space"}},
		{"the authority's key is damaged", func(in *Input) { in.Keyless = fmt.Errorf("read key: no PEM\ntry: pray\nnobody has it") },
			[]string{"no-authority n1;n1 (a) is a voter but cannot sign certificates: read key: no PEM;nobody has it;identity/ca.key"}},
		{"the certificate ends", func(in *Input) { in.Certificate = 6 * time.Hour }, []string{"certificate-ends n1;expires in 6h0m0s;"}},
		{"the certificate has ended", func(in *Input) { in.Certificate = -time.Hour }, []string{"certificate-ends n1;expired 1h0m0s ago;"}},
		{"another's clock is ahead", func(in *Input) { in.Clocks[2] = 90 * time.Second }, []string{"clock-differs n2;clock of n2 (b) is 1m30s ahead of that of n1 (a);"}},
		{"another's clock is behind", func(in *Input) { in.Clocks[2] = -2 * time.Second }, []string{"clock-differs n2;is 2s behind that of n1 (a);"}},
		{"one second is not said", func(in *Input) { in.Clocks[2] = -time.Second }, nil},
		{"this clock", func(in *Input) { in.Clocks[2], in.Clocks[3] = 5*time.Second, 6*time.Second }, []string{"clock-differs n1;clock of n1 (a) is 6s behind those of all 2 others;"}},
		{"of two nobody knows whose", func(in *Input) { in.shrink(2); in.Clocks[2] = time.Hour },
			[]string{"clock-differs n1, n2;the clock of either n1 (a) or n2 (b) is wrong: the second is 1h0m0s ahead of the first;which of them is wrong", "two-nodes cluster;"}},
		{"of three, of which one is dead, neither", func(in *Input) { in.die(3, 1); in.grow(); in.Clocks[2] = -time.Hour },
			[]string{"member-dead n3;", "clock-differs n1, n2;the second is 1h0m0s behind the first;"}},
		{"all three differ", func(in *Input) { in.Clocks[2], in.Clocks[3] = 5*time.Second, -5*time.Second },
			[]string{"clock-differs n1, n2;5s ahead of the first;", "clock-differs n1, n3;5s behind the first;"}},
		{"two against two", func(in *Input) { in.grow(); in.Clocks[2], in.Clocks[3], in.Clocks[4] = time.Minute, time.Minute, 0 },
			[]string{"clock-differs n1, n2;too few other nodes;", "clock-differs n1, n3;"}},
		{"a long log", func(in *Input) { in.Groups[0].LogBytes = 81 << 20 }, []string{"log-long group 1;is 81 MiB on this node; the target is 16 MiB;"}},
		{"this replica is behind", func(in *Input) { in.Groups[1].Applied -= Behind + 1 }, []string{"replica-behind group 2 on n1;n1 (a) has yet to apply 50001 entries;"}},
		{"an index is wrong", func(in *Input) { in.Groups[1].WrongIndex = true }, []string{"index-wrong group 2;disagrees with its files;fsck"}},
		{"an index is being built", func(in *Input) { in.Groups[1].Unindexed = 60 }, []string{"indexing group 2;the index of the tree is 40% built;"}},
		{"an index waits for space", func(in *Input) {
			in.Groups[1].Unindexed, in.Members[1].Disk, in.Members[1].Free = 60, 1<<30, 40<<20
		}, []string{"disk-low n2;40 MiB free;", "indexing group 2;waits for 48 MiB of free space in the data directory of n2;"}},
		{"claims wait for space", func(in *Input) { in.ClaimsPaused = true }, []string{"indexing n1;has paused indexing its blocks;"}},
		{"another is behind", func(in *Input) { in.Groups[1].Replicas[3] = Replica{} }, []string{"replica-behind group 2 on n3;n3 (c) lacks 1000000 entries;"}},
		{"another lags briefly", func(in *Input) { in.Groups[1].Replicas[3] = Replica{Match: 1e6 - 9, Lag: BehindFor} }, nil},
		{"another lags for long", func(in *Input) { in.Groups[1].Replicas[3] = Replica{1e6 - 9, 45 * time.Second, true} }, []string{"replica-behind group 2 on n3;is 45 s behind;"}},
		{"another is dead, not behind", func(in *Input) { in.Groups[1].Replicas[3] = Replica{}; in.die(3, 1); in.grow() }, []string{"member-dead n3;"}},
		{"descriptors", func(in *Input) { in.Files = 950 }, []string{"descriptors-low n1;950 of 1024;ulimit -n"}},
		{"leader", func(in *Input) { in.FailingLoops = map[string]error{"queue": errors.New("no space")} }, []string{"leader-failing queue;cannot manage the queue: no space;log"}},
		{"refusals", func(in *Input) { in.Refused = []string{"n7"} }, []string{"repeated-refusals n7;from n7;unum audit"}},
		{"power", func(in *Input) { in.Members[1].PowerFailure = "did not wake" }, []string{"power-failed n2;did not wake;unum power auto"}},
		{"metrics", func(in *Input) { in.Metrics = errors.New("in use") }, []string{"metrics-off n1;in use;"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			in := three()
			c.change(&in)
			got := Decide(in)
			if again := Decide(in); !slices.Equal(got, again) {
				t.Errorf("not the same twice:\n%+v\n%+v", got, again)
			}
			if len(got) != len(c.want) {
				t.Fatalf("got %d conditions, want %d:\n%+v", len(got), len(c.want), got)
			}
			for i, w := range c.want {
				f := strings.SplitN(w, ";", 2)
				if have := string(got[i].Code) + " " + got[i].Subject; have != f[0] {
					t.Errorf("%d is %q, want %q", i, have, f[0])
				}
				for _, words := range strings.Split(f[1], ";") {
					words = strings.TrimSpace(words)
					if !strings.Contains(got[i].Text+"\n"+got[i].Remedy, words) {
						t.Errorf("%q lacks %q: %s\ntry: %s", f[0], words, got[i].Text, got[i].Remedy)
					}
				}
				if got[i].Text == "" || got[i].Remedy == "" || got[i].Severity == "" {
					t.Errorf("incomplete: %+v", got[i])
				}
			}
		})
	}
}

// Nothing is advised that cannot be done: a token is a change, for which a
// majority is needed; who has become another node does not come up.
func TestAdviceCanBeTaken(t *testing.T) {
	in := three()
	in.shrink(2)
	in.die(2, time.Minute)
	in.Groups[0].Leader = 0
	for _, c := range Decide(in) {
		if strings.Contains(c.Remedy, "unum token") {
			t.Errorf("a token without a majority: %+v", c)
		}
	}
	in = three()
	in.die(2, time.Minute)
	in.die(3, time.Minute)
	in.Members[1].Successor, in.Members[2].Displaced = 7, 8
	in.Groups[0].Leader = 0
	for _, c := range Decide(in) {
		if strings.Contains(c.Remedy, "unum up -d on") {
			t.Errorf("who has become another is to come up: %+v", c)
		}
	}
}

// Each code is in the table once, is decided somewhere, is tried by TestDecide
// or by its feature's test, and is explained in the docs with its severity and its meaning.
func TestTableIsWhole(t *testing.T) {
	read := func(name string) string {
		b, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	doc, decide, tests := read("../../../docs/reference/health.md"), read("decide.go")+read("disks.go")+read("client.go"), read("health_test.go")
	for _, pattern := range []string{"../../*/*/conditions.go", "../../*/*/*/conditions.go"} { // the features' checks
		files, _ := filepath.Glob(pattern)
		for _, file := range files {
			if rules := read(file); strings.Contains(rules, "health.Report") {
				decide, tests = decide+rules, tests+read(strings.TrimSuffix(file, ".go")+"_test.go")
			}
		}
	}
	consts := regexp.MustCompile(`(?m)^\t(\w+)\s+Code = "([a-z-]+)"$`).FindAllStringSubmatch(read("health.go"), -1)
	if len(consts) != len(table) || len(consts) == 0 {
		t.Fatalf("%d codes, %d in the table", len(consts), len(table))
	}
	for _, m := range consts {
		name, code := m[1], Code(m[2])
		i := place(code)
		if i < 0 {
			t.Errorf("%s is not in the table", code)
			continue
		}
		k := table[i]
		if k.Severity.rank() < 0 || k.Means == "" || k.Remedy == "" || strings.Contains(k.Means, "\n") {
			t.Errorf("%s is incomplete: %+v", code, k)
		}
		if !strings.Contains(decide, "d.say("+name+",") && !strings.Contains(decide, "(health."+name+",") {
			t.Errorf("nothing decides %s", code)
		}
		if !strings.Contains(tests, `"`+string(code)+" ") {
			t.Errorf("no test decides %s", code)
		}
		if line := fmt.Sprintf("| `%s` | %s | %s |", code, k.Severity, k.Means); !strings.Contains(doc, line) {
			t.Errorf("docs/reference/health.md lacks the line\n%s", line)
		}
	}
	for i, k := range Kinds() {
		if i > 0 && k.Severity.rank() < table[i-1].Severity.rank() {
			t.Errorf("%s stands behind a milder one", k.Code)
		}
	}
}

// TestBrief: each dead voter without a replacement is named once, and the rest stays.
func TestBrief(t *testing.T) {
	in := three()
	in.die(2, time.Minute)
	in.die(3, time.Hour)
	in.bury()
	all := Decide(in)
	other := func(c Condition) bool { return c.Code != NoReplacement }
	var got []string
	for _, c := range Brief(all) {
		if !other(c) {
			got = append(got, c.Text)
		}
	}
	const why = "; there is no other storage node to take its place"
	if want := []string{"n2 (b) votes in 2 groups and is unresponsive for 1m0s" + why, "n3 (c) votes in 2 groups and is unresponsive for 1h0m0s" + why}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
	if brief := Brief(all); len(brief) != len(all)-2 || !slices.ContainsFunc(brief, other) {
		t.Errorf("of %v is left %v", all, brief)
	}
}

// TestManyVolumes: a dead node yields a short list, whatever the number of volumes.
func TestManyVolumes(t *testing.T) {
	in := three()
	for g := in.Groups[1]; len(in.Groups) < 1000; {
		g.ID++
		in.Groups = append(in.Groups, g)
	}
	in.die(2, time.Minute)
	in.bury()
	all := slices.DeleteFunc(Decide(in), func(c Condition) bool { return c.Code != NoReplacement })
	if len(all) != maxListed+1 || all[0].Subject != "group 1" {
		t.Fatalf("%d conditions, beginning with %v", len(all), all[0])
	}
	brief := Brief(all)
	if len(brief) != 2 || !strings.Contains(brief[0].Text, "at least 16 groups") || brief[1].Text != "other volumes have 984 more conditions of this kind" {
		t.Errorf("%v", brief)
	}
}
