package shim

import (
	"io"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// Arg is the hidden first argument that makes the light binary the shim.
const Arg = "__shim"

// linkFD is the link: a stream socket that carries frames of wire. With the spec of
// a detached job comes one of its directory.
// From ringFD on the shim is born with the descriptors of a ringbuf.Set, and with that of
// the file in which it locks process numbers (Numbers); after these come those of its door.
const (
	linkFD    = 3
	ringFD    = 4
	NumbersFD = ringFD + ringbuf.Files
	maxFiles  = toolFiles + MaxGiven // descriptors that come with a message
)

// Verb is the verb of the control socket by which a shim gives its job to the next
// daemon. That one answers with the shim's end of a new link and the descriptors of a new
// ringbuf.Set, and takes the job when it hears that the streams are there.
const Verb = "shim"

// Back is the request of Verb.
type Back struct {
	Program int      `cbor:"1,keyasint"` // its pid in its namespace
	Note    []byte   `cbor:"2,keyasint"` // of the spec
	Argv    [][]byte `cbor:"3,keyasint"` // not in Note: the spec would have it twice
	Size    int64    `cbor:"4,keyasint"` // of FromShim
}

// ExitFile is the name, in the job's directory, of what a detached job's shim
// leaves when the program ended: one CBOR Exited.
const ExitFile = "exit"

// Files in the directory of a detached job.
const (
	// LeaseFile holds the end of the lease once the link has ended: a clock.Instant in eight bytes, little endian.
	LeaseFile = "lease"
	// SuspendedFile exists from before the daemon suspends the job until after it has continued it.
	SuspendedFile = "suspended"
	// PausedFile exists while the job waits for the next mount.
	PausedFile = "paused"
	// LingerFile replaces ToShim.Linger. It holds a decimal number.
	LingerFile = "linger"
)

// GroupSuffix turns the name of a job's cgroup into that of the sibling to which its shim moves.
const GroupSuffix = ".init"

// Spec says what to start and as whom.
type Spec struct {
	Program  jobapi.Program `cbor:"1,keyasint"`
	UID      uint32         `cbor:"2,keyasint"`
	GID      uint32         `cbor:"3,keyasint"`
	Groups   []uint32       `cbor:"4,keyasint"`
	Deadline int64          `cbor:"5,keyasint"` // of the lease, a clock.Instant; 0: none
	Socket   string         `cbor:"6,keyasint"` // where the next daemon is found
	Note     []byte         `cbor:"7,keyasint"` // what it must know, in words of the manager's
	Numbers  Numbers        `cbor:"8,keyasint"`
	Output   logs.Bound     `cbor:"12,keyasint"`            // how much is kept of what a detached job prints
	Hosts    string         `cbor:"130,keyasint,omitempty"` // the path of jobstate.HostsFile
	Cgroup   string         `cbor:"150,keyasint,omitempty"` // the job's directory in the unified hierarchy, if it has one

	Secrets map[string][]byte `cbor:"110,keyasint,omitempty"` // by file name
	Server  bool              `cbor:"111,keyasint,omitempty"` // see SecretPermissions

	Look bool `cbor:"9,keyasint,omitempty"`  // see first whether the node has what it needs: another may
	Away bool `cbor:"10,keyasint,omitempty"` // it was typed on another node
	Only bool `cbor:"11,keyasint,omitempty"` // look, and start nothing

	Stays bool `cbor:"18,keyasint,omitempty"` // after a detached job, wait for ToShim.Next as after an attached one

	Files int `cbor:"90,keyasint,omitempty"` // the program inherits so many descriptors, the last that come with the spec

	View     string `cbor:"140,keyasint,omitempty"` // where to attach the mount that is the first descriptor of the spec
	Isolated bool   `cbor:"141,keyasint,omitempty"` // see isolate

	Binds []jobapi.Bind `cbor:"142,keyasint,omitempty"` // see confine

	Job      uint64 `cbor:"13,keyasint,omitempty"` // its number, for who comes through the door
	Arrives  bool   `cbor:"14,keyasint,omitempty"` // from another node, by the door: of Program only Argv, Env and Stdio count
	Terminal int    `cbor:"17,keyasint,omitempty"` // with Arrives: the number of its terminal, if it has one

	Root   *Root   `cbor:"15,keyasint,omitempty"` // nil: the node's
	Grafts []Graft `cbor:"160,keyasint,omitempty"`
	// Like, without Root: if the node's files are not so, the shim says that and waits for another Spec.
	Like *jobapi.Likeness `cbor:"16,keyasint,omitempty"`
}

// ToShim is a message of the manager: a jobapi.Tell, or one of the other fields.
type ToShim struct {
	Spec     *Spec          `cbor:"1,keyasint,omitempty"`
	Signal   int            `cbor:"2,keyasint,omitempty"`
	Deadline int64          `cbor:"3,keyasint,omitempty"` // the lease now ends here
	Window   *jobapi.Window `cbor:"4,keyasint,omitempty"`
	Front    bool           `cbor:"5,keyasint,omitempty"`
	Turn     int            `cbor:"6,keyasint,omitempty"`
	Next     bool           `cbor:"7,keyasint,omitempty"` // this job is done with; the descriptors of a ringbuf.Set for the next one come with it
	RunUntil int64          `cbor:"8,keyasint,omitempty"` // an attached job is frozen from then on, until a later time arrives
	Linger   int64          `cbor:"9,keyasint,omitempty"` // nanoseconds for which other processes may outlive the program; negated if they get TERM
}

// FromShim is a message of the shim: one of its fields is set, but for Size and Crowded.
type FromShim struct {
	Started int     `cbor:"1,keyasint,omitempty"` // pid of the program in its namespace
	Failed  *Failed `cbor:"2,keyasint,omitempty"`
	Exited  *Exited `cbor:"3,keyasint,omitempty"`
	Ready   bool    `cbor:"4,keyasint,omitempty"` // after Next: another Spec may come; after a Spec with Only: nothing is missing
	Size    int64   `cbor:"6,keyasint,omitempty"` // with Started: of the program's file, if it is known

	Stopped *jobapi.Stopped `cbor:"5,keyasint,omitempty"` // of an attached job
	Crowded bool            `cbor:"7,keyasint,omitempty"` // with Started: most of the node's process numbers were taken
	Unlike  string          `cbor:"8,keyasint,omitempty"` // a path that is not as Spec.Like has it
}

// Step is the part of a start that failed.
type Step uint8

// The steps.
const (
	StepNone Step = iota
	StepSetup
	StepIdentity
	StepTerminal
	StepChdir
	StepExec
	StepRoot
)

// Failed says why the program was not started.
type Failed struct {
	Step  Step   `cbor:"1,keyasint"`
	Errno int    `cbor:"2,keyasint"`
	IsDir bool   `cbor:"3,keyasint,omitempty"` // the command is a directory
	Text  string `cbor:"4,keyasint,omitempty"` // for StepSetup and StepRoot: what was being done; for StepExec, if it is not the command itself: what is missing
}

// Lacks reports whether it is the node that does not have what the program needs: another
// may have it.
func (f *Failed) Lacks() bool { return f.Step == StepChdir || f.Step == StepExec }

// Exited says how the program ended.
type Exited struct {
	Code   int    `cbor:"1,keyasint"`
	Signal int    `cbor:"2,keyasint,omitempty"`
	CPU    int64  `cbor:"3,keyasint,omitempty"` // nanoseconds, of the program and what it waited for
	End    int64  `cbor:"4,keyasint,omitempty"` // Unix nanoseconds
	Taken  *int64 `cbor:"5,keyasint,omitempty"` // bytes of its input that it has read, if that Rewinds
	Peak   int64  `cbor:"6,keyasint,omitempty"` // bytes of memory that it has had at most

	Stragglers bool     `cbor:"7,keyasint,omitempty"` // see awaitStragglers
	Leftovers  []string `cbor:"8,keyasint,omitempty"` // see shim.leftovers

	Problem string `cbor:"200,keyasint,omitempty"` // why a job with spread programs, or a child, has failed whatever its program says
}

// Write sends one message on the link.
func Write(w io.Writer, m any) error {
	b, err := wire.Marshal(m)
	if err != nil {
		return err
	}
	return wire.WriteFrame(w, 0, b, nil)
}

// Read receives one message into m.
func Read(r io.Reader, m any) error {
	f, err := wire.ReadFrame(r, wire.MaxFrame)
	if err != nil {
		return err
	}
	return wire.Unmarshal(f.Header, m)
}

// Give sends a message with its descriptors, which stay the caller's.
func Give(link *net.UnixConn, m ToShim, files []*os.File) error {
	return Write(&giver{link, files}, m)
}

type giver struct {
	link  *net.UnixConn
	files []*os.File
}

func (g *giver) Write(b []byte) (int, error) {
	if len(g.files) == 0 {
		return g.link.Write(b)
	}
	fds := make([]int, len(g.files))
	for i, f := range g.files {
		fds[i] = int(f.Fd())
	}
	g.files = nil
	n, _, err := g.link.WriteMsgUnix(b, unix.UnixRights(fds...), nil)
	if err != nil || n == len(b) {
		return n, err
	}
	m, err := g.link.Write(b[n:])
	return n + m, err
}
