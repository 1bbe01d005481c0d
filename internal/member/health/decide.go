package health

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/units"
)

// What is too much, or too little.
const (
	// ClockApart is the difference of clocks from which it is said.
	ClockApart = time.Second
	// SpaceLeft is the space below which a disk is low: a few times what writers
	// leave (96 MiB), so that there is time to act; on a small disk a twentieth, but
	// LeastLeft at least.
	SpaceLeft = 1 << 30
	LeastLeft = 192 << 20
	// Behind is how many entries a replica may lag: some seconds of a busy group.
	Behind = 50_000
	// BehindFor is how long a live replica may lack a committed entry.
	BehindFor = 30 * time.Second
	// LogTimes is how much longer than its aim a log may be: it is cut when it has
	// grown to that, and grows to four times for a replica that needs it, or further if that saves a snapshot.
	LogTimes = 5
	// BlocksFor is how long copies may be missing before it is said: a new node
	// lacks all at first, and busy ones a few at any moment.
	BlocksFor = 10 * time.Second
	// LostFor is how long no node may have a good copy of a block before it is said: it may be
	// one that no file has any more, and that is found out within two minutes.
	LostFor = 5 * time.Minute
	// SilentFor is how long a group may be without leader before more is said
	// than that an election is under way.
	SilentFor = 5 * time.Second
)

// Decide returns the conditions that follow from in and those that the checks add, the most severe first.
func Decide(in Input, checks ...Check) []Condition {
	d := newDecision(in)
	if in.Removed != nil { // all else follows from it, or does not matter any more
		d.say(Removed, d.self(), "", "%v is no longer a member: %s", d.here(), words(in.Removed))
		d.lost()
		Sort(d.cs)
		return d.cs
	}
	d.membership()
	for _, g := range in.Groups {
		d.quorum(g)
		d.voters(g)
		d.log(g)
	}
	d.files()
	d.client()
	d.lost()
	d.members()
	d.power()
	d.reach()
	d.clocks()
	d.futureCertificates()
	d.machine()
	d.people()
	for _, check := range checks {
		check(Report{d})
	}
	d.unlisted()
	Sort(d.cs)
	return d.cs
}

// decision collects conditions.
type decision struct {
	in Input
	cs []Condition

	ofVolumes map[Code]int // counts the conditions about groups and volumes, listed or not
}

func newDecision(in Input) *decision {
	return &decision{in: in, cs: []Condition{}, ofVolumes: map[Code]int{}}
}

// say adds a condition; remedy "" takes the table's.
func (d *decision) say(c Code, subject, remedy, format string, args ...any) {
	if strings.HasPrefix(subject, "group ") || strings.HasPrefix(subject, "volume ") {
		if d.ofVolumes[c]++; d.ofVolumes[c] > maxListed {
			return
		}
	}
	k := table[place(c)]
	if remedy == "" {
		remedy = k.Remedy
	}
	d.cs = append(d.cs, Condition{Code: c, Severity: k.Severity, Subject: subject, Text: fmt.Sprintf(format, args...), Remedy: remedy})
}

const (
	// maxListed is how many conditions of one code are listed for groups and volumes. One dead node can cause one in each
	// of thousands of volumes. The cluster state and the root volume come first.
	maxListed = 16
	// otherVolumes is the subject of the condition that stands for the rest.
	otherVolumes = "other volumes"
)

// unlisted adds a condition for each code of which say has left some out.
func (d *decision) unlisted() {
	for c, n := range d.ofVolumes {
		if n > maxListed {
			d.say(c, otherVolumes, "", "other volumes have %s of this kind", many(uint64(n-maxListed), "more condition", "more conditions"))
		}
	}
}

func (d *decision) self() string { return d.in.Self.String() }

// here is how people know this node.
func (d *decision) here() string { return d.member(d.in.Self).name() }

// member returns what is known of n; one that is not a member is dead.
func (d *decision) member(n ids.Node) Member {
	for _, m := range d.in.Members {
		if m.ID == n {
			return m
		}
	}
	return Member{ID: n}
}

// alive reports whether n is a member that answers; this node does.
func (d *decision) alive(n ids.Node) bool { return n == d.in.Self || d.member(n).Alive }

// membership is about this node's place in the cluster.
func (d *decision) membership() {
	if !d.member(d.in.Self).Admitted {
		d.say(NotAdmitted, d.self(), "", "%v is not admitted to the cluster yet", d.here())
	}
	if d.member(d.in.Self).Leaving && !d.in.Departing {
		d.say(Leaving, d.self(), "", "%v is marked as leaving, but no unum leave is running", d.here())
	}
	storing, witness := 0, false
	for _, m := range d.in.Members {
		if m.Stores && !m.Leaving {
			storing++
		}
		witness = witness || m.Witness || m.ComputeOnly
	}
	if storing == 2 && !witness {
		remedy := ""
		if slices.ContainsFunc(d.in.Groups, func(g Group) bool { return g.Leader == 0 && len(g.Voters) > 0 }) { // a token is a change, too
			remedy = "resolve no-quorum first: no node can be added until a majority of the voters is up"
		}
		d.say(TwoNodes, "cluster", remedy, "with two nodes and no third voter, the failure of either stops all changes until it is back")
	}
}

// quorum is about a group without a leader.
func (d *decision) quorum(g Group) {
	if g.Leader != 0 || len(g.Voters) == 0 {
		return
	}
	var missing []string
	var start []string
	denied, astray, invalid := false, false, false
	for _, v := range g.Voters {
		if m := d.member(v); !d.alive(v) {
			denied = denied || m.Denies
			invalid = invalid || m.Invalid != 0
			astray = astray || m.astray()
			missing = append(missing, m.name()+" "+m.silence())
			if how := m.revive(); how != "" && !slices.Contains(start, how) {
				start = append(start, how)
			}
		}
	}
	if len(start) == 0 {
		start = []string{"restore the data directories of the missing nodes"}
	}
	if astray {
		start = append(start, nameOne)
	}
	alive := len(g.Voters) - len(missing)
	have := fmt.Sprintf("%s (%s) has no leader: %d of its %d voters are alive", g.subject(), g.Name, alive, len(g.Voters))
	switch {
	case len(missing) == 0 && g.Leaderless < SilentFor:
		d.say(NoQuorum, g.subject(), "wait: an election takes a second or two", "%s and are electing one", have)
	case len(missing) == 0:
		d.say(NoQuorum, g.subject(), "check that the nodes can reach each other in both directions, and read their logs", "%s and have elected none for %v", have, g.Leaderless.Round(time.Second))
	case invalid:
		d.say(NoQuorum, g.subject(), compareClocks, "%s; %s", have, strings.Join(missing, "; "))
	case denied:
		d.say(NoQuorum, g.subject(), askedWhy, "%s; %s", have, strings.Join(missing, "; "))
	case len(g.Voters) == 2:
		d.say(NoQuorum, g.subject(), fmt.Sprintf("%s: with two voters, both must be up; if it is lost permanently: %s", strings.Join(start, ", or "), d.recovery(g)),
			"%s; %s", have, missing[0])
	default:
		remedy := fmt.Sprintf("%s, or check the network connection to them; %d of %d voters must be up", strings.Join(start, ", or "), len(g.Voters)/2+1, len(g.Voters))
		if alive*2 <= len(g.Voters) {
			remedy += "; if they are lost permanently: " + d.recovery(g)
		}
		d.say(NoQuorum, g.subject(), remedy, "%s; %s", have, strings.Join(missing, "; "))
	}
}

// recovery is the command that continues without the missing nodes. It must name all that have
// replicas, not only the voters of g.
func (d *decision) recovery(g Group) string {
	lost := slices.Clone(g.Voters)
	for _, m := range d.in.Members {
		if m.Stores || m.Witness || m.ComputeOnly {
			lost = append(lost, m.ID)
		}
	}
	slices.Sort(lost)
	command := "sudo unum recover"
	for _, n := range slices.DeleteFunc(slices.Compact(lost), d.alive) {
		command += " " + n.String()
	}
	if d.member(d.in.Self).Witness {
		command += ", on a storage node"
	}
	return command
}

// voters is about who votes, and who could.
func (d *decision) voters(g Group) {
	in := d.in
	vote := slices.Contains(g.Voters, in.Self)
	if self := d.member(in.Self); self.Stores && !self.Leaving && !vote && len(g.Voters) < in.Wanted && g.Leader != 0 {
		d.say(NoVote, g.subject(), "", "%v has no vote in %s (%s) yet", d.here(), g.subject(), g.Name)
	}
	if len(g.Voters) > 0 && len(g.Voters) < in.Wanted {
		var why []string
		for _, m := range in.Members {
			if m.Stores && !m.Leaving && !slices.Contains(g.Voters, m.ID) {
				switch {
				case !d.alive(m.ID):
					why = append(why, m.name()+" is "+m.silence())
				case !m.Admitted:
					why = append(why, m.name()+" is joining")
				default:
					why = append(why, m.name()+" has not caught up")
				}
			}
		}
		if len(why) == 0 {
			why = append(why, "there is no other storage node")
		}
		d.say(FewVoters, g.subject(), "", "%s (%s) has %d of %d voters: %s", g.subject(), g.Name, len(g.Voters), in.Wanted, strings.Join(why, "; "))
	}
	if len(g.Voters) < 3 { // of two the survivor can change nothing: said above
		return
	}
	for _, v := range g.Unreplaced {
		if !d.alive(v) {
			d.say(NoReplacement, g.subject(), "", "%s votes in %s (%s) and is %s; there is no other storage node to take its place", d.member(v).name(), g.subject(), g.Name, d.member(v).silence())
		}
	}
}

// Brief returns conditions as people are to read them: that a voter has no replacement is said
// once, not for each group. It takes apart the text that voters makes, for only that names the node.
func Brief(cs []Condition) []Condition {
	var out []Condition
	first, groups := map[string]int{}, map[string]int{}
	atLeast := ""
	if slices.ContainsFunc(cs, func(c Condition) bool { return c.Code == NoReplacement && c.Subject == otherVolumes }) {
		atLeast = "at least "
	}
	for _, c := range cs {
		who, rest, _ := strings.Cut(c.Text, " votes in ")
		if _, how, ok := strings.Cut(rest, " and is "); ok && c.Code == NoReplacement {
			if groups[who]++; groups[who] > 1 {
				out[first[who]].Text = fmt.Sprintf("%s votes in %s%d groups and is %s", who, atLeast, groups[who], how)
				continue
			}
			first[who] = len(out)
		}
		out = append(out, c)
	}
	return out
}

// log is about a group's log, and who follows it.
func (d *decision) log(g Group) {
	if g.Contradicts != 0 {
		d.say(ReplicasDiffer, g.subject(), "", "%s and %v have committed different entries in %s (%s): one of them lacks acknowledged changes", d.member(g.Contradicts).name(), d.here(), g.subject(), g.Name)
	}
	if g.WrongIndex {
		d.say(IndexWrong, g.subject(), "", "the index of %s on %v disagrees with its files", g.Name, d.here())
	}
	if g.Unindexed > 0 {
		d.say(Indexing, g.subject(), "", "the index of %s is %d%% built%s", g.Name, 100-g.Unindexed, d.indexWaits(g))
	}
	if g.LogAim > 0 && g.LogBytes > LogTimes*g.LogAim {
		d.say(LogLong, g.subject(), "", "the log of %s (%s) is %d MiB on this node; the target is %d MiB", g.subject(), g.Name, g.LogBytes>>20, g.LogAim>>20)
	}
	if g.Commit > g.Applied && g.Commit-g.Applied > Behind {
		d.say(ReplicaBehind, g.subject()+" on "+d.self(), "", "%v has yet to apply %s of %s (%s)", d.here(), many(g.Commit-g.Applied, "entry", "entries"), g.subject(), g.Name)
	}
	for n, r := range g.Replicas {
		if n == d.in.Self || g.Commit <= r.Match || !d.alive(n) || g.Commit-r.Match <= Behind && r.Lag <= BehindFor {
			continue
		}
		snapshot := ""
		if r.Snapshot {
			snapshot = "; it is receiving a snapshot"
		}
		d.say(ReplicaBehind, g.subject()+" on "+n.String(), "", "%s lacks %s of %s (%s) and is %d s behind%s",
			d.member(n).name(), many(g.Commit-r.Match, "entry", "entries"), g.subject(), g.Name, r.Lag/time.Second, snapshot)
	}
}

// files is about the tree on this node.
func (d *decision) files() {
	in := d.in
	if !in.Stores {
		return // it has no tree
	}
	if !in.Session {
		who := "no leader of the root volume is known"
		if in.Leader != 0 {
			who = "the root volume's leader is " + d.member(in.Leader).name()
		}
		d.say(NoSession, d.self(), "", "%v has no session: %s", d.here(), who)
	}
	for _, v := range in.Parted {
		d.say(NoSession, "volume "+v, "", "%v has no session with the leader of volume %s, which is in use on this node", d.here(), v)
	}
	if !in.Mounted {
		remedy := ""
		if !in.Session {
			remedy = "wait: it is mounted when there is a session"
		}
		d.say(NotMounted, in.Mount, remedy, "%s is not mounted on %v", in.Mount, d.here())
	}
	for _, volume := range slices.Sorted(maps.Keys(in.Narrow)) {
		d.say(StripesNarrow, "volume "+volume, "", "%s", in.Narrow[volume])
	}
	if in.NoCopy > 0 && in.NoCopyFor >= LostFor {
		d.say(BlocksLost, d.self(), "", "%s that %v should store: no node has a good copy", many(in.NoCopy, "block", "blocks"), d.here())
		in.Missing -= in.NoCopy
	}
	if in.Missing > 0 && in.MissingFor >= BlocksFor {
		size := ""
		if in.MissesSize > 0 {
			size = " (" + units.Bytes(in.MissesSize) + ")"
		}
		remedy, lost := "", ""
		if in.NoCopy > 0 && in.NoCopyFor < LostFor { // waiting helps only if their files were deleted
			remedy, lost = "sudo unum fsck, which names the files with lost content", "; no node has a good copy of "+many(in.NoCopy, "block", "blocks")
		}
		d.say(BlocksMissing, d.self(), remedy, "%v lacks %s of blocks%s, and has lacked some for %v%s", d.here(), many(in.Missing, "copy", "copies"), size, in.MissingFor.Round(time.Second), lost)
	}
}

// many is how many there are of something.
func many[N int | uint64](n N, one, more string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, more)
}

// lost is about changes that lost sessions left on this node.
func (d *decision) lost() {
	in := d.in
	text := fmt.Sprintf("%v keeps %s of changes that are not in the shared file system", d.here(), many(in.Lost, "set", "sets"))
	if in.LostHeld > 0 {
		text += fmt.Sprintf(", %d of them in memory only until its disk has free space", in.LostHeld)
	}
	if in.LostGone > 0 {
		text += fmt.Sprintf("; %d KiB more were dropped since it started, because too many are kept: the daemon's log names the files", (in.LostGone+1023)>>10)
	}
	if in.Lost > 0 || in.LostGone > 0 {
		d.say(ChangesLost, d.self(), "", "%s", text)
	}
	if u := in.Unpublished; u.Count > 0 {
		d.say(Unpublished, d.self(), "", "%v keeps %s that it could not publish, starting with %s", d.here(), many(u.Count, "file", "files"), u.First)
	}
}

// members is about the others, and all disks.
func (d *decision) members() {
	astray := 0 // one finds the others by itself, or says that it finds none
	for _, m := range d.in.Members {
		if (m.Stores || m.Witness) && !d.alive(m.ID) && m.astray() {
			astray++
		}
	}
	for _, m := range d.in.Members {
		if !m.Stores && !m.Witness && !(m.ComputeOnly && d.alive(m.ID)) {
			continue // clients and compute-only nodes come and go: unum nodes says since when one is away
		}
		if !d.alive(m.ID) && m.Release != 0 {
			d.say(OtherVersion, m.ID.String(), m.revive(), "%s is %s", m.name(), m.silence())
			continue
		}
		if !d.alive(m.ID) && m.Displaced > m.ID {
			d.say(MemberDead, m.ID.String(), m.removeIfReplaced(m.Displaced),
				"%s is gone: %s answers at its address", m.name(), d.member(m.Displaced).name())
			continue
		}
		if !d.alive(m.ID) && m.Successor != 0 {
			d.say(MemberDead, m.ID.String(), m.removeIfReplaced(m.Successor),
				"%s is %s; %v later joined at its address", m.name(), m.silence(), d.member(m.Successor).name())
			continue
		}
		if !d.alive(m.ID) && m.Lives {
			continue // see reach
		}
		if !d.alive(m.ID) && m.Denies {
			d.say(MemberDead, m.ID.String(), askedWhy, "%s is %s", m.name(), m.silence())
			continue
		}
		if !d.alive(m.ID) {
			remedy := "unum up -d on " + m.name()
			if !m.Refuses {
				remedy += ", or check the network connection to it"
			}
			if m.Addr != "" && !m.Refuses {
				remedy += " (TCP port " + port(m.Addr) + " must be open)"
			}
			if astray > 1 && m.astray() {
				remedy += ", or " + nameOne
			}
			if m.Invalid != 0 {
				remedy = compareClocks
			}
			d.say(MemberDead, m.ID.String(), remedy, "%s is %s", m.name(), m.silence())
			continue
		}
		d.disks(m)
	}
}

// reach is about members that are up and do not reach each other. Of all that fails the
// node is named first that has most to do with it: one firewall is one sentence.
func (d *decision) reach() {
	left := slices.Clone(d.in.Misses)
	slices.SortFunc(left, func(a, b Miss) int { return cmp.Or(cmp.Compare(a.To, b.To), cmp.Compare(a.From, b.From)) })
	for len(left) > 0 {
		to, from := map[ids.Node]int{}, map[ids.Node]int{}
		for _, m := range left {
			to[m.To]++
			from[m.From]++
		}
		worst, most, out := ids.Node(0), 0, false
		for _, m := range left { // not the maps, whose order changes
			if to[m.To] > most {
				worst, most, out = m.To, to[m.To], false
			}
			if from[m.From] > most {
				worst, most, out = m.From, from[m.From], true
			}
		}
		var names, places []string
		var first Miss
		left = slices.DeleteFunc(left, func(m Miss) bool {
			if out && m.From != worst || !out && m.To != worst {
				return false
			}
			if first.To == 0 {
				first = m
			}
			names = append(names, d.member(m.From).name())
			places = append(places, d.member(m.To).name()+" at "+m.Addr)
			return true
		})
		name := d.member(worst).name()
		switch {
		case out:
			d.say(Unreachable, worst.String(), fmt.Sprintf("allow %s to connect to TCP port %s of the other nodes: its firewall or network blocks the connections", name, port(first.Addr)),
				"%s cannot reach %s", name, strings.Join(places, ", "))
		case first.Astray:
			d.say(Unreachable, worst.String(), fmt.Sprintf("on %s: unum down, then unum up --addr auto", name),
				"%s announces %s, an address that its machine does not have: it cannot be reached from %s", name, first.Addr, strings.Join(names, ", "))
		default:
			d.say(Unreachable, worst.String(), fmt.Sprintf("open TCP port %s on %s", port(first.Addr), name),
				"%s cannot be reached at %s from %s", name, first.Addr, strings.Join(names, ", "))
		}
	}
}

// futureCertificates reports clocks that are too far apart to connect and compare them. An expired
// certificate proves nothing about clocks: its node may have been off.
func (d *decision) futureCertificates() {
	for _, m := range d.in.Members {
		if m.Invalid < 0 {
			d.say(ClockDiffers, fmt.Sprintf("%v, %v", d.in.Self, m.ID), compareClocks,
				"the clock of %s is at least %s the one that issued the certificate of %s, so they cannot connect", d.here(), ahead(m.Invalid.Round(time.Minute)), m.name())
		}
	}
}

// clocks finds whose clock is wrong, by majority: this node's, if all others agree
// that it is, and those of the fewer, if more agree with this node. Of two, and
// where there is no majority, nobody knows.
func (d *decision) clocks() {
	var off []ids.Node
	for n, by := range d.in.Clocks {
		if by.Abs() > ClockApart && d.alive(n) {
			off = append(off, n)
		}
	}
	slices.Sort(off)
	here := d.here()
	by := make([]time.Duration, 0, len(off))
	for _, n := range off {
		by = append(by, d.in.Clocks[n])
	}
	slices.Sort(by)
	agree := len(d.in.Clocks) - len(off) + 1 // with this node, itself included
	if len(off) > 1 && agree == 1 && by[len(by)-1]-by[0] <= ClockApart {
		d.say(ClockDiffers, d.self(), "", "the clock of %s is %s those of all %d others", here, ahead(-by[len(by)/2]), len(off))
		return
	}
	for _, n := range off {
		if agree > len(off) {
			d.say(ClockDiffers, n.String(), "", "the clock of %s is %s that of %s", d.member(n).name(), ahead(d.in.Clocks[n]), here)
			continue
		}
		d.say(ClockDiffers, fmt.Sprintf("%v, %v", d.in.Self, n), "check which of them is wrong (run date on both), correct it, and keep both synchronised with an NTP client, such as chrony",
			"the clock of either %s or %s is wrong: the second is %s the first; too few other nodes answer to tell which", here, d.member(n).name(), ahead(d.in.Clocks[n]))
	}
}

func ahead(by time.Duration) string {
	if by < 0 {
		return (-by).Round(100*time.Millisecond).String() + " behind"
	}
	return by.Round(100*time.Millisecond).String() + " ahead of"
}

// words puts an error on one line, without what to type.
func words(err error) string {
	var out []string
	for l := range strings.Lines(err.Error()) {
		if l = strings.TrimSpace(l); l != "" && !strings.HasPrefix(l, "try: ") {
			out = append(out, l)
		}
	}
	return strings.Join(out, "; ")
}

// machine is about what this node stands on.
func (d *decision) machine() {
	in := d.in
	if in.ClaimsPaused {
		d.say(Indexing, d.self(), "free space on that disk; the node then continues by itself",
			"%v has paused indexing its blocks, because the disk of its data directory is nearly full", d.here())
	}
	if in.ReserveWhole > 0 && in.Reserve < in.ReserveWhole {
		d.say(ReserveUsed, d.self(), "", "of %d MiB reserved for the Raft logs on the disk of %v, %d MiB are left", in.ReserveWhole>>20, d.here(), in.Reserve>>20)
	}
	switch left := in.Certificate; {
	case left <= 0:
		d.say(CertificateEnds, d.self(), "", "the certificate of %v expired %v ago", d.here(), (-left).Round(time.Minute))
	case left < in.Renewed:
		d.say(CertificateEnds, d.self(), "", "the certificate of %v expires in %v and has not been renewed", d.here(), left.Round(time.Minute))
	}
	if in.Keyless != nil {
		d.say(NoAuthority, d.self(), "", "%v is a voter but cannot sign certificates: %s", d.here(), words(in.Keyless))
	}
	if in.MaxFiles > 0 && in.Files > in.MaxFiles/10*9 {
		d.say(DescriptorsLow, d.self(), "", "the daemon of %v has %d of %d files open", d.here(), in.Files, in.MaxFiles)
	}
	if in.Metrics != nil {
		d.say(MetricsOff, d.self(), "", "cannot serve metrics: %v", in.Metrics)
	}
	for name, err := range in.FailingLoops {
		d.say(LeaderFailing, name, "", "the leader %v cannot manage the %s: %.300s", d.here(), name, words(err))
	}
	for _, source := range in.Refused {
		d.say(RepeatedRefusals, source, "", "requests from %s keep being refused", source)
	}
}

// peopleNamed is how many differences of a member's accounts are spelled out.
const peopleNamed = 3

func (d *decision) people() {
	for _, m := range d.in.Members {
		all, more := d.in.People[m.ID], ""
		if len(all) > peopleNamed {
			all, more = all[:peopleNamed], fmt.Sprintf(", and %d more", len(all)-peopleNamed)
		}
		if len(all) > 0 {
			d.say(PeopleDiffer, m.ID.String(), "", "user or group IDs differ: on %s %s%s", m.name(), strings.Join(all, ", "), more)
		}
	}
}

func (d *decision) power() {
	for _, m := range d.in.Members {
		if m.PowerFailure != "" {
			d.say(PowerFailed, m.ID.String(), "", "%s %s", m.name(), m.PowerFailure)
		}
	}
}
