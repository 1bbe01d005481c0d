// Package jobapi defines the messages that the front end, the home node's daemon and the shim
// exchange about one command. It holds only data, and must stay cheap to import because the
// front end binary imports it.
//
// A stream kind describes one of the descriptors 0, 1 and 2. An Ask is the front end's request
// to run a command, and an Event is a reply to it. A spec describes what the shim starts.
package jobapi

import (
	"bytes"
	"math"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// Stream kinds of the descriptors 0, 1 and 2 of a command.
const (
	Closed uint8 = iota // the caller has none, the program gets none
	Null                // /dev/null
	Pipe                // a pipe of which every byte is carried
	TTY                 // the job's terminal
	Same                // descriptor 2 only: the same open file as descriptor 1
	Full                // /dev/full
	Broken              // an output only: a pipe that nobody reads
)

// Verb is the verb of the control socket that runs a command.
const Verb = "run"

// VerbFrontEnd is the name under which the front end asks its own daemon for Verb. A daemon before release 0.5 refuses
// that name, and so never ignores a field of the Ask.
const VerbFrontEnd = "run --movable"

// RunVerbs are all names of Verb. A front end of release 0.5 uses each of them.
var RunVerbs = []string{Verb, VerbFrontEnd, "run --limit"}

// VerbSettle is the verb that makes safe what programs on this node have written to the
// tree, and answers nothing else than that.
const VerbSettle = "settle"

// Settle is the request of VerbSettle.
type Settle struct {
	Ago int64 `cbor:"1,keyasint"` // nanoseconds since the oldest of what matters to the caller
	// CheckOnly skips the flush, and only reports files of session volumes that were not published.
	CheckOnly bool `cbor:"2,keyasint,omitempty"`
}

// Rlimit is one resource limit, as setrlimit takes it.
type Rlimit struct {
	Resource int    `cbor:"1,keyasint"`
	Cur      uint64 `cbor:"2,keyasint"`
	Max      uint64 `cbor:"3,keyasint"`
}

// Window is a terminal's size in characters and pixels.
type Window struct {
	Rows uint16 `cbor:"1,keyasint"`
	Cols uint16 `cbor:"2,keyasint"`
	X    uint16 `cbor:"3,keyasint,omitempty"`
	Y    uint16 `cbor:"4,keyasint,omitempty"`
}

// Termios is a terminal's line discipline settings.
type Termios struct {
	Iflag  uint32 `cbor:"1,keyasint"`
	Oflag  uint32 `cbor:"2,keyasint"`
	Cflag  uint32 `cbor:"3,keyasint"`
	Lflag  uint32 `cbor:"4,keyasint"`
	Cc     []byte `cbor:"5,keyasint"`
	Ispeed uint32 `cbor:"6,keyasint,omitempty"`
	Ospeed uint32 `cbor:"7,keyasint,omitempty"`
}

// Program is what is needed to start a command as if it had been typed here.
// Strings are bytes: neither arguments nor names need be text.
type Program struct {
	Argv    [][]byte `cbor:"1,keyasint"`
	Env     [][]byte `cbor:"2,keyasint"` // KEY=value
	Cwd     []byte   `cbor:"3,keyasint"`
	CwdGone bool     `cbor:"4,keyasint,omitempty"` // the working directory was removed
	Umask   int      `cbor:"5,keyasint"`
	Nice    int      `cbor:"6,keyasint,omitempty"`
	Rlimits []Rlimit `cbor:"7,keyasint,omitempty"`
	Ignored []int    `cbor:"8,keyasint,omitempty"` // signals the program starts ignoring
	Stdio   [3]uint8 `cbor:"9,keyasint"`           // stream kinds
	Window  *Window  `cbor:"10,keyasint,omitempty"`
	Termios *Termios `cbor:"11,keyasint,omitempty"`
	// Path is the file to execute, or its name, where that is not Argv[0].
	Path []byte `cbor:"12,keyasint,omitempty"`
	// Back says that the command was typed into the background: it may not read its
	// terminal until a Tell brings it to the front.
	Back bool `cbor:"13,keyasint,omitempty"`
	// Size is that of the file to execute, in bytes, where the command was typed; 0: it is
	// not compared with the one that is executed.
	Size int64 `cbor:"14,keyasint,omitempty"`
	// Rewinds says that its input is a file, and that the caller wants to know how much of it was read.
	Rewinds bool `cbor:"15,keyasint,omitempty"`

	// Peeks says that its caller takes out of its own input only what the program has read (ringbuf.Use).
	Peeks bool `cbor:"40,keyasint,omitempty"`

	// Spread names the programs whose invocations may run on other nodes (package spread).
	Spread []string `cbor:"50,keyasint,omitempty"`
	// Child is set if the program is such an invocation.
	Child *Child `cbor:"51,keyasint,omitempty"`
	// Pipes are further descriptors of an attached command.
	Pipes []Forwarded `cbor:"52,keyasint,omitempty"`
}

// NeedsTTY reports whether one of the descriptors is the job's terminal.
func (p *Program) NeedsTTY() bool {
	return p.Stdio[0] == TTY || p.Stdio[1] == TTY || p.Stdio[2] == TTY
}

// Carries reports whether the descriptor, 0 to 2, has a stream of its own. A terminal
// has two: 0 for what is typed and 1 for what it shows.
func (p *Program) Carries(fd int) bool {
	return p.Stdio[fd] == Pipe || p.Stdio[fd] == TTY && fd < 2
}

// Tree is where the cluster's files are, the same on all nodes. Mounted elsewhere they are
// taken for others.
const Tree = "/unum/"

// VisitorsName is the directory in /unum/@/sites that has, by job ID, what each job from another site sees as Tree.
const VisitorsName = ".jobs"

// InTree reports whether the working directory is the same on all nodes.
func (p *Program) InTree() bool { return strings.HasPrefix(string(p.Cwd)+"/", Tree) }

// defaultPath is where a command is looked for when the environment has no PATH,
// as in the C library.
const defaultPath = "/bin:/usr/bin"

const (
	// maxFileName is the kernel's bound of a file's name, in bytes: a longer command is
	// looked for in no directory.
	maxFileName = 255
	// maxPath bounds the directories of PATH in which a command is looked for. Each costs a
	// path, made by root where the command is to run.
	maxPath = 4096
)

// Files returns the paths to try for the command, as execvp does.
func (p *Program) Files() []string {
	if len(p.Path) > 0 {
		return p.Look(string(p.Path))
	}
	return p.Look(string(p.Argv[0]))
}

// Getenv returns a variable of the program's environment; "" if there is none.
func (p *Program) Getenv(name string) string {
	for _, e := range p.Env {
		if k, v, is := bytes.Cut(e, []byte("=")); is && string(k) == name {
			return string(v)
		}
	}
	return ""
}

// Look returns the paths to try for a command's name in the program's environment.
func (p *Program) Look(name string) []string {
	if strings.Contains(name, "/") || len(name) > maxFileName {
		return []string{name}
	}
	if name == "" {
		return nil
	}
	path := defaultPath
	for _, e := range p.Env {
		if v, ok := bytes.CutPrefix(e, []byte("PATH=")); ok {
			path = string(v)
			break
		}
	}
	var out []string
	for dir := range strings.SplitSeq(path, ":") {
		if len(out) == maxPath {
			break
		}
		if dir == "" {
			dir = "."
		}
		out = append(out, dir+"/"+name)
	}
	return out
}

// Ask is the request of Verb. The first answer for an attached command is an empty
// Event that brings the descriptors of a ringbuf.Set, of which the asker is the keeper.
// Another Event says that the command has started, the last how it ended; between them
// it may have stopped.
type Ask struct {
	Program Program  `cbor:"1,keyasint"`
	On      string   `cbor:"2,keyasint,omitempty"` // run here and nowhere else
	NotOn   []string `cbor:"3,keyasint,omitempty"`
	Detach  bool     `cbor:"4,keyasint,omitempty"`
	Name    string   `cbor:"5,keyasint,omitempty"`
	Timeout int64    `cbor:"6,keyasint,omitempty"` // nanoseconds; 0 is none
	// Again: the command runs already, and the daemon that was asked first is gone. The
	// asker sends an empty message when its streams are in the new ringbuf.Set.
	Again *Again `cbor:"7,keyasint,omitempty"`
	// What the command will use, for the choice of the node; 0 is unknown.
	CPUs   float64 `cbor:"8,keyasint,omitempty"`
	Memory uint64  `cbor:"9,keyasint,omitempty"`  // bytes
	Labels []Label `cbor:"10,keyasint,omitempty"` // that the node must have
	// Restart has a detached command run again, from its beginning, where its node is lost.
	Restart bool `cbor:"11,keyasint,omitempty"`
	// Every has such a command go on from its last checkpoint instead: nanoseconds from one to the next.
	Every int64 `cbor:"12,keyasint,omitempty"`
	// Patience overrides the cluster's for this job.
	Patience patience.Choice `cbor:"130,keyasint,omitempty"`
	// Movable says whether Unum may migrate the command automatically.
	Movable jobstate.Movable `cbor:"210,keyasint,omitempty"`
	// Root says whose files it sees: RootHere, RootHome, or a directory in the tree. With "" that is chosen by Like.
	Root  string    `cbor:"13,keyasint,omitempty"`
	Fixed bool      `cbor:"14,keyasint,omitempty"` // that directory is an image's, which nobody is to change
	Like  *Likeness `cbor:"15,keyasint,omitempty"`
	// SetEnv lists the variables of Program.Env that were set for this command, not inherited. They
	// win over an image's. The daemon does not get the list.
	SetEnv []string `cbor:"-"`
	// Image is for the front end, which turns it into Root, Fixed and Program.
	Image Image `cbor:"-"`
	// Mounts need an image.
	Mounts []jobstate.Mount `cbor:"43,keyasint,omitempty"`

	// Net gives the command its own address on the LAN: Address, or else one of the pool.
	Net     bool   `cbor:"80,keyasint,omitempty"`
	Address string `cbor:"81,keyasint,omitempty"`

	// Stops has the command stopped when the asker is found to be, who tells SIGCONT whenever it gets one.
	Stops bool `cbor:"40,keyasint,omitempty"`
	// Limit enforces CPUs and Memory.
	Limit bool `cbor:"41,keyasint,omitempty"`
	// Transaction is the ID of the caller's open transaction, in whose view the command runs.
	Transaction string `cbor:"42,keyasint,omitempty"`
	// SSHAgent is the path of the caller's SSH agent, if the command is to reach it from any node.
	SSHAgent []byte `cbor:"44,keyasint,omitempty"`

	// Patient says that the caller understands Status. Otherwise an attached command has no patience.
	Patient bool `cbor:"131,keyasint,omitempty"`
	// Waiting, if set, is called by the front end with each change of Status.Waiting.
	Waiting func(what string) `cbor:"-"`
}

// MaxCPUs bounds Ask.CPUs, exclusively.
const MaxCPUs = 1e6

// Limits returns what the command's node must enforce.
func (a *Ask) Limits() jobstate.Limits {
	if !a.Limit {
		return jobstate.Limits{}
	}
	l := jobstate.Limits{Memory: int64(min(a.Memory, math.MaxInt64))}
	if a.CPUs > 0 {
		l.MilliCPUs = max(int64(math.Round(min(a.CPUs, MaxCPUs)*1000)), 1)
	}
	return l
}

// Again says where a command runs.
type Again struct {
	Job  uint64 `cbor:"1,keyasint"`
	Node uint64 `cbor:"2,keyasint"`

	Patience patience.Choice `cbor:"3,keyasint,omitempty"` // that the job was started with

	// The rest is for a client's daemon.
	Home    uint64    `cbor:"4,keyasint,omitempty"`
	Offsets [3]uint64 `cbor:"5,keyasint,omitzero"`  // where the streams resume
	Abandon bool      `cbor:"6,keyasint,omitempty"` // the caller has gone, so the job must end
}

// Label is one label of a node.
type Label = jobstate.Label

// Tell is a message of the command line while its command runs. Of one with several
// parts the signal comes last.
type Tell struct {
	Signal int     `cbor:"1,keyasint,omitempty"`
	Window *Window `cbor:"2,keyasint,omitempty"`
	Front  bool    `cbor:"3,keyasint,omitempty"` // the command has its terminal, which it loses when it stops
	Turn   int     `cbor:"4,keyasint,omitempty"` // with SIGCONT: how often the command line has been continued

	Seq  uint64 `cbor:"5,keyasint,omitempty"` // if not 0, it is repeated until Status.Delivered, and takes effect once
	Ping bool   `cbor:"6,keyasint,omitempty"` // it only asks the local daemon for an empty Status
}

// Stopped says that the command was stopped, as by Ctrl-Z.
type Stopped struct {
	Signal int    `cbor:"1,keyasint"`
	Turn   int    `cbor:"2,keyasint,omitempty"` // of the last Tell that had continued it
	Shown  uint64 `cbor:"3,keyasint,omitempty"` // how much its terminal had shown by then, in bytes
}

// Event is an answer to an Ask: Job and Node when the command has started, and Text if a
// person is to know something of it, which is all for a detached one; else that it was
// stopped, or how it ended.
type Event struct {
	Job    uint64 `cbor:"1,keyasint,omitempty"`
	Node   uint64 `cbor:"2,keyasint,omitempty"`
	Ended  bool   `cbor:"3,keyasint,omitempty"`
	Code   int    `cbor:"4,keyasint,omitempty"` // exit code of the command line
	Signal int    `cbor:"5,keyasint,omitempty"` // that killed the program, if one did
	Text   string `cbor:"6,keyasint,omitempty"` // what to say on stderr, if anything

	Stopped *Stopped `cbor:"7,keyasint,omitempty"`

	Taken *int64 `cbor:"8,keyasint,omitempty"` // at its end, if it Rewinds and has not moved: bytes of input that it has read
	Cause string `cbor:"9,keyasint,omitempty"` // with Signal: what a person at a terminal is told

	Peeks bool `cbor:"40,keyasint,omitempty"` // at its start: repeats Program.Peeks, which a front end of release 0.5 waits for

	Pipes  bool `cbor:"50,keyasint,omitempty"` // at its start: Program.Pipes is heeded, and each waits for VerbPipe
	Stays  bool `cbor:"51,keyasint,omitempty"` // at its end: it is a Child that no node has started, so the caller runs it
	Exited bool `cbor:"52,keyasint,omitempty"` // before its end: the program of a Child is gone, and only its output is left

	// Status makes the other fields void. It is also set in the message that carries the streams, if Ask.Patient is heeded.
	Status *Status `cbor:"41,keyasint,omitempty"`
}

// Exit codes that are Unum's own, not the command's.
const (
	CodeTimeout       = 124                 // its time was up, as timeout(1) has it
	CodeFailed        = jobstate.CodeFailed // Unum failed
	CodeNotExecutable = 126
	CodeNotFound      = 127
	CodeSignal        = 128 // plus the signal
)

// Strerror returns the C library's text for an error number.
func Strerror(en syscall.Errno) string {
	s := en.Error()
	return strings.ToUpper(s[:1]) + s[1:]
}

// Bind shows a path of the shared file system at another one.
type Bind struct {
	From    string `cbor:"1,keyasint"`
	At      string `cbor:"2,keyasint"`
	Options string `cbor:"3,keyasint,omitempty"` // restrictions, such as ro
}
