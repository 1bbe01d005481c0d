// Package ids defines Unum's typed identifiers.
//
// Numeric IDs are allocated once and never reused, so an old message cannot be mistaken for one
// about a new object.
package ids

import (
	"fmt"
	"strconv"
	"strings"
)

// Node names a machine of the cluster; it is also its raft id. A machine whose
// disk was wiped comes back under a new one. Zero means none.
type Node uint64

// String prints n as people see and type it: n1, n2, ...
func (n Node) String() string {
	if l, _ := n.VisitingClient(); l != 0 {
		return "a node of another site"
	}
	return "n" + strconv.FormatUint(uint64(n), 10)
}

// A name such as n3 can be one node's ID and another's host name. These prefixes say which is meant.
const (
	IDPrefix   = "id:"
	HostPrefix = "host:"
)

// ExactName returns a name for n that cannot be taken for a host name.
func (n Node) ExactName() string { return IDPrefix + n.String() }

// ParseNode reads what String printed.
func ParseNode(s string) (Node, error) {
	v, err := strconv.ParseUint(strings.TrimPrefix(s, "n"), 10, 64)
	if err != nil || v == 0 || !strings.HasPrefix(s, "n") {
		return 0, fmt.Errorf("node %q: want n followed by a number, as in n2", s)
	}
	return Node(v), nil
}

// Group names a replicated metadata group (a raft group).
type Group uint64

// The groups that exist in every cluster. Those after them are other volumes'.
const (
	RecordGroup Group = 1 // the cluster's own record: members, tokens, volumes, jobs
	RootGroup   Group = 2 // the root volume's metadata
)

// Volume names a volume. 0 is the root volume, which every cluster has.
type Volume uint32

// volumeShift is where the volume's number begins in an inode's.
const volumeShift = 40

// MaxVolume is the last number that a volume can have: so the two highest bits of
// an inode's number stay free.
const MaxVolume Volume = 1<<22 - 1

// Group returns the group that keeps the volume's metadata.
func (v Volume) Group() Group { return RootGroup + Group(v) }

// Root returns the volume's root directory.
func (v Volume) Root() Inode { return Inode(v)<<volumeShift | RootInode }

// Volume returns the volume whose metadata the group keeps; 0 and false for the
// record's.
func (g Group) Volume() (Volume, bool) {
	if g < RootGroup || g > MaxVolume.Group() && (g < FirstRemote.Group() || g > LastRemote.Group()) {
		return 0, false
	}
	return Volume(g - RootGroup), true
}

// Inode names a file, in whatever volume: the volume's number stands above the low
// 40 bits. In them 1 is the volume's root directory, as in FUSE.
type Inode uint64

// RootInode is the root directory of the root volume.
const RootInode Inode = 1

// Synthetic is the first inode number that no volume can have: from there on are the
// things of /unum/@ (package procfs).
const Synthetic = Inode(MaxVolume+1) << volumeShift

// Volume returns the volume that the inode is in.
func (i Inode) Volume() Volume { return Volume(i >> volumeShift) }

// Shown is the number by which programs know the inode. Old ones of 32 bits cannot look at
// a file whose number has more. So the first 2^24 inodes of the first 127 volumes change
// numbers with the root volume's inodes from 2^31+2^24 up to 2^32, which few clusters have.
func (i Inode) Shown() Inode {
	const (
		volumes = 1<<7 - 1
		inodes  = 1<<24 - 1
		from    = Inode(1) << 31
	)
	if v, n := Inode(i.Volume()), i&(1<<volumeShift-1); 0 < v && v <= volumes && n <= inodes {
		return from | v<<24 | n
	}
	if v := i >> 24 & volumes; i>>31 == 1 && v > 0 {
		return v<<volumeShift | i&inodes
	}
	return i
}

// Session names one client session with one group: the index of the log entry
// that opened it. A later session of the same node has a greater one.
type Session uint64

// Job names a command run by Unum, cluster-wide.
type Job uint64

// Incarnation counts the lives of a job; an older one has no authority.
type Incarnation uint64
