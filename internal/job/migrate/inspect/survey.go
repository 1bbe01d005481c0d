package inspect

import (
	"cmp"
	"path/filepath"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/handoff"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// Place says how a file comes to another node.
type Place uint8

// The places. The numbers travel between nodes.
const (
	Tree    Place = iota + 1 // it is there: the same inode
	Copied                   // it is of /tmp or the like, or has no name
	Machine                  // each machine has its own, and they must be alike
	Kernel                   // the kernel there makes one: /proc, /sys, /dev/null
	Disk                     // it is on one node's disk, which every node reads by the same path in /unum/@
)

// File is a file or directory that some process has open, has mapped, or works in.
type File struct {
	Path     []byte `cbor:"1,keyasint"`
	Place    Place  `cbor:"2,keyasint"`
	Nameless bool   `cbor:"3,keyasint,omitempty"` // it was removed
	Write    bool   `cbor:"4,keyasint,omitempty"`
	Ino      uint64 `cbor:"5,keyasint"`
	Mount    uint64 `cbor:"6,keyasint"`
	Mode     uint32 `cbor:"7,keyasint"`
	UID      uint32 `cbor:"8,keyasint,omitempty"`
	GID      uint32 `cbor:"9,keyasint,omitempty"`
	Size     int64  `cbor:"10,keyasint,omitempty"`
	Sum      []byte `cbor:"11,keyasint,omitempty"` // of the contents of a Machine's file, after Sums.Add
	Device   uint64 `cbor:"12,keyasint"`
	Read     bool   `cbor:"13,keyasint,omitempty"` // it is open for reading, or mapped
	Mapped   bool   `cbor:"14,keyasint,omitempty"`
	Relinked bool   `cbor:"15,keyasint,omitempty"` // it was opened under a name that is removed; Path is another one
	Changed  int64  `cbor:"16,keyasint,omitempty"` // the change time of a file of a Disk, a snapshot or a mirror, whose inode number does not identify it
	Source   []byte `cbor:"17,keyasint,omitempty"` // its path in the shared file system, if Path leads through a bind mount

	Overwrites bool `cbor:"18,keyasint,omitempty"` // a descriptor writes to it without O_APPEND; only for a Tree's file

	Kept     bool  `cbor:"19,keyasint,omitempty"` // it is a Machine's, and the job reopens the same file on its first node
	Modified int64 `cbor:"20,keyasint,omitempty"` // of such a file, in Unix nanoseconds, after Survey.Settle

	Via     string `cbor:"-"` // a link in /proc that leads to it
	version version
}

// SharedPath returns the path that a file of the shared file system has outside the job.
func (f *File) SharedPath() string { return cmp.Or(string(f.Source), string(f.Path)) }

// Survey is what a job holds.
type Survey struct {
	Files   []File   `cbor:"1,keyasint"`
	Sockets [][]byte `cbor:"2,keyasint,omitempty"` // the paths of those that have one
	PIDs    []int    `cbor:"3,keyasint"`           // in the job's namespace, zombies too; the program's first
	Groups  []string `cbor:"4,keyasint,omitempty"` // its control groups: lines of /proc/PID/cgroup
	Memory  int64    `cbor:"5,keyasint"`           // bytes that are in no file

	// Over all its processes. Release 0502f17 does not count them.
	Threads     int `cbor:"34,keyasint,omitempty"`
	Descriptors int `cbor:"35,keyasint,omitempty"`

	Terminal string       `cbor:"6,keyasint,omitempty"`  // its path
	Ptys     []jobapi.Pty `cbor:"21,keyasint,omitempty"` // the pseudo-terminals that it has made
	Risks    Risks        `cbor:"20,keyasint,omitempty"`

	// What CRIU does not restore, and Reinstate does.
	Settings []Settings   `cbor:"30,keyasint,omitempty"`
	Ranges   []Range      `cbor:"31,keyasint,omitempty"` // only of a frozen job
	Listed   []Descriptor `cbor:"32,keyasint,omitempty"` // of directories outside the shared file system, read to the end

	Watched [][]byte `cbor:"33,keyasint,omitempty"` // the paths in /tmp and the like that it watches by inotify
	Reset   []uint64 `cbor:"36,keyasint,omitempty"` // the inodes of sockets that are restored as reset by their peers

	Kept *jobstate.Kept `cbor:"160,keyasint,omitempty"` // as in Job

	// What means something on this node only.
	Multipath   bool                 `cbor:"-"` // it listens with Multipath TCP
	Here        map[int]int          `cbor:"-"` // the processes' numbers on the node, by PIDs
	Open        []handoff.Descriptor `cbor:"-"` // of files in the tree
	Programs    []ids.Inode          `cbor:"-"` // the files in the tree that it executes
	TwoWayPipes int                  `cbor:"-"` // see criu.Images.TwoWayPipes
	Aliases     []Alias              `cbor:"-"` // its descriptors of /dev/tty
	// Tied says why the job may miss this machine although it can move; "": nothing shows that.
	Tied string `cbor:"-"`
	// LocalUse says which file of this machine the job would lose by a move; "": it holds none.
	LocalUse string `cbor:"-"`

	external [][2]int // PID and descriptor of the TCP sockets that move with its address
}

// Job says where to look.
type Job struct {
	Shim    int    // process 1 of its namespace, by its number on the node
	Program int    // in the namespace; 0: the eldest child of the shim
	Not     int    // a child of the shim that is not the job's, by its number in the namespace
	Tree    string // where the tree is mounted; "": nowhere
	// Shares says that it can have the same files at another node, but for those in jobapi.Own.
	Shares bool
	// Rooted says that it has them wherever it runs: they do not tie it.
	Rooted bool
	// Kept is set if it keeps its first node's files, and Departs if it is still on that node.
	Kept    *jobstate.Kept
	Departs bool
	// OwnAddress says that its address moves with it, and so do its connections.
	OwnAddress bool
	// Layer is set if it has an image.
	Layer tmpfiles.Layer

	// Images is set while a restore is not complete: the device of its images, of which the
	// processes still hold something.
	Images uint64
}

func cannot(format string, args ...any) error {
	return errs.E(errs.NotSupported, "", "", format, args...)
}

// surveyor takes one survey.
type surveyor struct {
	Survey
	treePath  string
	images    uint64
	shares    bool
	layer     tmpfiles.Layer
	tree      uint64                     // its device
	mounts    map[uint64]bool            // of the job
	binds     map[uint64]*procinfo.Mount // those that show the shared file system at another path
	spaces    map[string]string          // the namespaces that each process is to be in
	seen      map[fileKey]int            // in Files
	twoWay    map[string]bool            // pipes, by their inodes
	mappings  []mapping                  // of kept files, for which mayShareMemory holds
	readers   []reader
	still     bool
	links     links
	datagrams datagrams
	sockets   sockets
	terminals terminals
}

// Scratch returns the paths in /tmp and the like that the job needs as they are.
func (s *Survey) Scratch() (paths []string) {
	for _, f := range s.Files {
		if f.Place == Copied && !f.Nameless {
			paths = append(paths, string(f.Path))
		}
	}
	for _, path := range s.Watched {
		paths = append(paths, string(path))
	}
	for _, path := range s.Sockets {
		paths = append(paths, filepath.Dir(string(path)))
	}
	return paths
}
