package health

import (
	"cmp"
	"slices"
)

// Severity says how bad a condition is.
type Severity string

// The severities, the worst first.
const (
	Error   Severity = "error"   // this node does not do what it is there for
	Warning Severity = "warning" // degraded, or soon to be
	Info    Severity = "info"    // could be better; nothing is wrong
)

// rank orders severities, the worst first.
func (s Severity) rank() int { return slices.Index([]Severity{Error, Warning, Info}, s) }

// Code names a kind of condition. It never changes: alerts are written by it.
type Code string

// The codes.
const (
	Removed         Code = "removed"
	OldCopy         Code = "old-copy"
	CopyRefused     Code = "copy-refused"
	ReplicasDiffer  Code = "replicas-differ"
	NoQuorum        Code = "no-quorum"
	NotAdmitted     Code = "not-admitted"
	NoVote          Code = "no-vote"
	NoSession       Code = "no-session"
	NotMounted      Code = "not-mounted"
	Leaving         Code = "leaving"
	Disconnected    Code = "disconnected"
	LoginEnded      Code = "login-ended"
	CannotMount     Code = "cannot-mount"
	OfflineBlocked  Code = "offline-blocked"
	OfflineDamaged  Code = "offline-damaged"
	Conflicts       Code = "conflicts"
	MemberDead      Code = "member-dead"
	PowerFailed     Code = "power-failed"
	OtherVersion    Code = "other-version"
	Unreachable     Code = "unreachable"
	FewVoters       Code = "few-voters"
	NoReplacement   Code = "no-replacement"
	BlocksLost      Code = "blocks-lost"
	BlocksMissing   Code = "blocks-missing"
	StripesNarrow   Code = "stripes-narrow"
	ChangesLost     Code = "changes-lost"
	Unpublished     Code = "files-unpublished"
	DiskFailed      Code = "disk-failed"
	DiskLoading     Code = "disk-loading"
	DiskRetiring    Code = "disk-retiring"
	DiskLow         Code = "disk-low"
	ReserveUsed     Code = "reserve-used"
	NoAuthority     Code = "no-authority"
	CertificateEnds Code = "certificate-ends"
	ClockDiffers    Code = "clock-differs"
	ReplicaBehind   Code = "replica-behind"
	LogLong         Code = "log-long"
	DescriptorsLow  Code = "descriptors-low"
	MetricsOff      Code = "metrics-off"
	LeaderFailing   Code = "leader-failing"
	ScheduleFailing Code = "schedule-failing"
	BackupFailed    Code = "backup-failed"
	BackupOverdue   Code = "backup-overdue"

	BackupDamaged    Code = "backup-damaged"
	BackupUnverified Code = "backup-unverified"

	SiteUnreachable  Code = "site-unreachable"
	MirrorBehind     Code = "mirror-behind"
	MirrorDiverged   Code = "mirror-diverged"
	MirrorReplaced   Code = "mirror-replaced"
	MirrorIncomplete Code = "mirror-incomplete"
	RepeatedRefusals Code = "repeated-refusals"

	UpgradeUnfinished Code = "upgrade-unfinished"
	ClusterTooOld     Code = "cluster-too-old"
	ClientTooOld      Code = "client-too-old"

	HostCertificate Code = "https-certificate"
	ShareDown       Code = "share-down"
	ServiceDegraded Code = "service-degraded"
	ServicePort     Code = "service-port"
	NamesDown       Code = "names-down"
	Indexing        Code = "indexing"
	IndexWrong      Code = "index-wrong"
	PeopleDiffer    Code = "people-differ"
	TwoNodes        Code = "two-nodes"
)

// Kind is what holds for all conditions of a code.
type Kind struct {
	Code     Code
	Severity Severity
	Means    string // one line
	Remedy   string // what to do, where a condition does not say it better
}

// table has all kinds, in the order in which conditions of one severity are shown.
var table = []Kind{
	{ClusterTooOld, Error, "the cluster's version is too old for this node's release, as while a conversion waits for some nodes", "convert and start the nodes that the text names, or remove them; on a client node, install the cluster's release"},
	{Removed, Error, "this node was removed from its cluster: the other nodes reject its requests", "unum down, then move its data directory away; to rejoin as a new node, run unum token on another node, then run the command that it prints on this one"},
	{OldCopy, Error, "this machine is a clone or an old copy of a node, and other nodes refuse it; it keeps its data", "if the original still exists, switch this machine off. Otherwise run unum token on another node, then here unum down and unum join --repair ADDR TOKEN, which makes it a new node. If several machines were restored, first read \"Nodes that are virtual machines\" in the guide"},
	{ReplicasDiffer, Error, "two replicas of a group have committed different entries: disks have lost writes that they had confirmed", "stop all nodes (unum down) and copy the data directories of all voters before anything else: one of them may have the only copy of changes. This node frees no space meanwhile. Then keep one history, as the recovery guide describes under \"Replicas differ\""},
	{NotAdmitted, Error, "this node has joined, but the cluster has not admitted it yet", "wait a few seconds; if it persists, unum status on another node shows what is missing there"},
	{NoQuorum, Error, "a group has no leader, so its data cannot be changed", "start the missing nodes (unum nodes lists them); a majority of the voters must be up. To delete a volume that is no longer needed: unum volume delete --force NAME"},
	{NoVote, Error, "this node should be a voter in a group but is not one yet", "wait a few seconds; if it persists, check that this node can reach the other nodes' addresses (unum nodes)"},
	{NoSession, Error, "this node has no session with a volume's leader, so that volume's files are unavailable here; if it is the root volume, all files are", "wait a few seconds; if it persists, check that this node can reach the leader"},
	{NotMounted, Error, "the shared file system is not mounted on this node", "see the daemon's log; restarting unum mounts it"},
	{Leaving, Warning, "this node is marked as leaving, but no unum leave is running: it accepts no jobs, and other nodes have replaced it as a voter", "run unum leave on this node to resume leaving; interrupt that command with Ctrl-C to cancel, and the node stays"},
	{Disconnected, Warning, "this client node reaches no server node: only cached files of volumes that allow offline work are available", "connect to the cluster's network; the node reconnects by itself"},
	{LoginEnded, Warning, "the login of the user who has the shared file system on this client node has expired or was revoked", "unum user invite NAME on a server node, then unum login here"},
	{CannotMount, Warning, "a user has logged in on this client node, but the shared file system cannot be mounted", "run the daemon as root, on a machine with /dev/fuse; it keeps retrying"},
	{OfflineBlocked, Warning, "the cluster answers, but a volume of this client node stays disconnected, for example because a change was refused", "unum offline shows why; remove the cause, then run unum offline sync"},
	{OfflineDamaged, Warning, "an offline cache of this client node cannot be read, and any unsent changes in it are missing", "check the disk and your recent files, move a damaged cache out of the data directory, and run unum keep again"},
	{Conflicts, Warning, "changes that this client node made offline conflict with changes in the cluster", "unum conflicts"},
	{CopyRefused, Warning, "a clone or an old copy of a member has tried to take part, and is refused", "switch that machine off, or make it a new node: unum status there shows how"},
	{MemberDead, Warning, "a member does not answer, or a different node answers at its address because the machine rejoined as a new node", "start unum there, or check the network connection to it"},
	{PowerFailed, Warning, "a node did not suspend or did not wake, and is no longer suspended automatically", "switch the machine on if it is off, and check its power settings; sudo unum power auto, or off, clears this warning"},
	{ClientTooOld, Warning, "a client node runs a release that is too old for this cluster, and is refused", "upgrade Unum on that machine, which keeps its unsent changes until then"},
	{OtherVersion, Warning, "a member runs a different version of unum and cannot communicate with this node", "upgrade the older of the two"},
	{Unreachable, Warning, "a member that is up cannot be reached by other nodes, or cannot reach them", "allow TCP connections to the nodes' port in both directions"},
	{FewVoters, Warning, "a group has fewer voters than the members allow: it tolerates fewer failures than it could", "start the nodes that are missing"},
	{NoReplacement, Warning, "a voter is dead and no other storage node is available to replace it", "restart it, or add a storage node: run unum token here, then run the command that it prints on the new machine"},
	{BlocksLost, Warning, "file content is damaged and no node has a good copy, so reading it fails", "start the other storage nodes, if any is off; then sudo unum fsck, which names the files"},
	{BlocksMissing, Warning, "this node lacks copies of blocks that it should have; until it has them, it reads from other nodes", "wait: they are being fetched; if the number does not fall, start the other storage nodes"},
	{StripesNarrow, Warning, "an erasure-coded volume has fewer storage nodes or failure domains than shards: it tolerates fewer failures, and new data stays replicated", "add a storage node (unum token), or choose a narrower layout with unum volume set --ec"},
	{ChangesLost, Warning, "changes made by programs on this node are not in the shared file system: the node was cut off before it could flush them, and has set them aside", "unum lost list on this node, then unum lost restore ID or unum lost drop ID"},
	{Unpublished, Warning, "files of session volumes could not be published, and did not fit among the lost changes", "as root on this node, move each file to where it belongs, or remove it"},
	{DiskFailed, Warning, "an extra data disk was taken out: its blocks are fetched again from other nodes", "mount the disk or an empty replacement at that path, or add the path to the setting retire-disks; then restart that node"},
	{DiskLoading, Warning, "a node is building the index of a disk's blocks, after an upgrade or because it was damaged; other nodes serve those blocks meanwhile", "wait, and do not stop other storage nodes; after a restart, the build continues"},
	{DiskRetiring, Warning, "a disk in the setting retire-disks is not retired yet, or is unknown", "keep the disk mounted until this warning ends; if the node's other disks are full, add one or remove files"},
	{DiskLow, Warning, "little space is left on a node's disk: below 96 MiB, new data lacks this node's copy, or is refused if too few nodes have room", "free space there, or use a larger disk. Removing files from the shared file system frees their space within two minutes, unless a snapshot contains them (unum volume snapshots)"},
	{ReserveUsed, Warning, "the disk was full, and the space reserved for the Raft logs is in use", "free space on the disk: the daemon stops when its logs cannot be written"},
	{NoAuthority, Warning, "this voter cannot sign certificates: its copy of the certificate authority's key is missing, damaged or no longer private", "check that it can reach the other voters, from which it fetches the key; if no node has it, restore identity/ca.key from a backup"},
	{CertificateEnds, Warning, "this node's certificate expires soon or has expired, and has not been renewed", "check that this node can reach a node that stores the cluster state"},
	{ClockDiffers, Warning, "the clock of a node differs from the others' by more than a second: the times of its jobs and local files are wrong; beyond a day, nodes may fail to connect", "correct the clock, and keep it synchronised with an NTP client, such as chrony"},
	{ReplicaBehind, Warning, "a replica has yet to apply much of what its group has committed", "wait; if it does not catch up, that node's disk or processor is too slow"},
	{LogLong, Warning, "the log of a group is much longer than it should be", "wait; if it keeps growing, check why a replica is not keeping up"},
	{DescriptorsLow, Warning, "the daemon is close to its limit of open files", "raise the limit of open files (ulimit -n, or LimitNOFILE= in the unit) and restart unum"},
	{MetricsOff, Warning, "metrics are unavailable because the daemon cannot listen on the metrics address", "set another address, or stop the program that listens there; the daemon keeps retrying"},
	{LeaderFailing, Warning, "the leader of the cluster state has failed at one of its duties for 30 seconds, such as scheduling the queue or controlling the services", "see the daemon's log on that node; it keeps retrying, and another node takes over if you restart it"},
	{BackupFailed, Warning, "the last backup to a destination failed or was skipped", "sudo unum backup status shows why; the next successful backup there clears this"},
	{BackupOverdue, Warning, "a scheduled backup has not succeeded by its next planned time, or within 12 hours", "sudo unum backup status; unum queue shows whether its job is waiting for a node"},
	{BackupDamaged, Warning, "a verification found backups that cannot be restored completely", "sudo unum backup status names them; make a new backup, remove them with unum backup prune --backup, and verify again"},
	{BackupUnverified, Warning, "the last verification of a destination did not finish, or a scheduled one is overdue", "sudo unum backup status shows why; the next verification that reads all backups clears this"},
	{SiteUnreachable, Warning, "a linked site has not been connected for a minute", "sudo unum site list, at both sites; unum site remove ends the link"},
	{MirrorBehind, Warning, "a mirror is further behind than two intervals and 20 seconds, or has no complete copy", "sudo unum volume mirrors shows its progress or problem"},
	{MirrorDiverged, Warning, "a promoted mirror and its former source are both writable", "at the site that is to follow: sudo unum volume mirror SITE:VOLUME --demote; or revoke the grant to keep two separate volumes"},
	{MirrorReplaced, Warning, "a mirror's source was restored, rolled back or created again, or has lost its snapshot; the mirror keeps its earlier state", "copy what the source lacks from the mirror's .snapshot directory; then sudo unum volume snapshot --delete VOLUME SNAPSHOT"},
	{MirrorIncomplete, Warning, "a mirror lacks files whose content its source has lost", "at the source: sudo unum fsck, and restore or remove those files; the mirror's snapshots before-loss-* may have earlier versions"},
	{RepeatedRefusals, Warning, "this node has refused many logins or requests from one machine or site", "sudo unum audit shows them; the condition ends ten minutes after the last"},
	{HostCertificate, Warning, "the certificate of a service's host name could not be obtained or renewed, or is about to expire", "sudo unum https list shows why; then unum https renew HOST, or unum https import"},
	{ScheduleFailing, Warning, "the last run of a schedule failed or was skipped", "unum schedule list shows why; the next successful run clears this, and unum schedule run NAME starts one"},
	{ShareDown, Warning, "this node cannot serve a share: its port is in use, the certificate is unusable, its directory was removed, or no node holds its floating address", "unum share list shows which nodes serve it; the daemon keeps retrying"},
	{ServiceDegraded, Warning, "a service or a virtual machine lacks replicas: they fail, stay unhealthy, find no node, or exceed their user's limit", "unum service list NAME shows the cause"},
	{ServicePort, Warning, "a service cannot be reached through this node or at its address: its port is in use, or no node holds its floating address", "free the port (ss -ltnp shows the program), or give the service another; the daemon keeps retrying"},
	{NamesDown, Warning, "this node cannot publish the names of services: it cannot write its hosts file, or open its DNS port", "check the settings hosts-file and dns-addr; the daemon keeps retrying"},
	{IndexWrong, Warning, "this node's index of a volume lacks a block that a file uses, which is a bug: the index is rebuilt, and until then the volume frees no space", "wait, and then run sudo unum fsck, which names any files that have lost content; if this persists, sudo unum fsck --repair; please report it"},
	{Indexing, Warning, "a volume's or a node's index is being built, as after an upgrade: until then its blocks are neither collected nor repaired, and user quotas count too little", "wait; if it makes no progress, check that the volume has a leader and that the data directories of its replicas have 48 MiB free"},
	{UpgradeUnfinished, Info, "this node runs a newer release than the cluster's version: the new release's incompatible features are off, and until finalization begins any node can return to the previous release", "unum upgrade shows each node's release; when all are upgraded and you do not want to go back, run sudo unum upgrade finalize"},
	{PeopleDiffer, Info, "a member's user or group IDs differ from those of an older member; they are translated by name", "unum user map shows the mapping"},
	{TwoNodes, Info, "two nodes and no third voter: both must be up for anything to be changed", "run unum token --witness here, then run the command that it prints on any third machine; or add a third storage node (unum token)"},
}

// Kinds returns the table: each kind once, the order of the list.
func Kinds() []Kind { return slices.Clone(table) }

// place returns where a code stands in the table; Decide makes no other codes.
func place(c Code) int { return slices.IndexFunc(table, func(k Kind) bool { return k.Code == c }) }

// Condition is one thing that is not as it should be.
type Condition struct {
	Code     Code     `cbor:"1,keyasint" json:"code"`
	Severity Severity `cbor:"2,keyasint" json:"severity"`
	Subject  string   `cbor:"3,keyasint" json:"subject"` // n2, group 2, a path
	Text     string   `cbor:"4,keyasint" json:"text"`
	Remedy   string   `cbor:"5,keyasint" json:"remedy"`
}

// Sort orders conditions: the most severe first, then as in the table, then by
// subject.
func Sort(cs []Condition) {
	slices.SortStableFunc(cs, func(a, b Condition) int {
		return cmp.Or(cmp.Compare(a.Severity.rank(), b.Severity.rank()), cmp.Compare(place(a.Code), place(b.Code)), cmp.Compare(a.Subject, b.Subject))
	})
}
