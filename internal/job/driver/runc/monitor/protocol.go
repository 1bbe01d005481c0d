// Package monitor is the parent of a container. It is the program of a job, and runs as root in the shim's namespaces.
//
// It mounts the container's files, has runc start the container, forwards signals, and exits with the container's
// status. It also starts health commands and those of unum service exec. Every process of the container thus descends
// from the shim and stays in the job's cgroup, on which freezing, limits and the attribution of writes depend.
//
// Invariants:
//   - All mounts, runc's state and the secrets are in the job's mount namespace, and end with it.
//   - runc finds the cgroups read-only, so it leaves them alone. No device cgroup is needed, because every mount that
//     an unprivileged container can write to is nodev.
//
// Failures: the monitor exits if the daemon ends before it has sent the configuration. Afterwards it needs no daemon.
package monitor

import (
	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/rootfs/attrs"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// Name is the argv[0] that makes the light binary the monitor.
const Name = "unum-container"

// bundle is the mount point of a tmpfs with all that runc needs. The node gets only the empty directory.
const bundle = "/run/unum-container"

// Rootfs is the container's root, as runc sees it.
const Rootfs = bundle + "/rootfs"

// EvictedName is a file in Plan.Dir if the node has deleted the earlier content of the layer to free disk space.
const EvictedName = "evicted"

// SocketName is the monitor's socket in Plan.Dir. A connection begins with a Request.
const SocketName = "control"

// Plan is the daemon's first message, on the descriptor shim.FirstFile. The monitor answers with a Report that has
// Prepared. The daemon then sends runc's config.json, and gets a second Report when the container runs.
type Plan struct {
	Runc    string            `cbor:"1,keyasint"`
	Dir     string            `cbor:"2,keyasint"` // on the node's disk, for the writable layer and the socket
	Image   string            `cbor:"3,keyasint"`
	Options container.Options `cbor:"4,keyasint"`
	Mounts  *mounts.Set       `cbor:"5,keyasint,omitempty"`
	Secrets map[string][]byte `cbor:"6,keyasint,omitempty"`
	Shared  string            `cbor:"7,keyasint,omitempty"` // what the container sees as /unum
	Home    string            `cbor:"8,keyasint,omitempty"` // the program's HOME

	User        idmap.IDs   `cbor:"9,keyasint"`           // of the job, as this node's IDs
	Subordinate attrs.Range `cbor:"10,keyasint,omitzero"` // if set, the container's root is User

	PrivateNetwork bool   `cbor:"11,keyasint,omitempty"`
	Resolver       string `cbor:"12,keyasint,omitempty"` // the content of /etc/resolv.conf
	Hosts          string `cbor:"13,keyasint,omitempty"` // the beginning of /etc/hosts
	MoreHosts      string `cbor:"14,keyasint,omitempty"` // the path of a changing file with the rest
	// NamesFrom is the Dir of the container whose network this one shares. Its name files replace Resolver and Hosts.
	NamesFrom string `cbor:"30,keyasint,omitempty"`

	// OneOff delays the first process until a Request has Attach. The second Report then says that the monitor waits.
	OneOff bool `cbor:"170,keyasint,omitempty"`
}

// SingleUser reports whether all of the container's processes run as the job's user, without capabilities.
func (p *Plan) SingleUser() bool { return p.User.UID != 0 && p.Subordinate.Count == 0 }

// HasUserNamespace reports whether the container gets one. Without it, the image could choose the user's groups.
func (p *Plan) HasUserNamespace() bool { return p.User.UID != 0 }

func (p *Plan) mapping() attrs.Mapping {
	return attrs.Mapping{User: p.User, Subordinate: p.Subordinate}
}

// Report is the result of a step of the start.
type Report struct {
	Problem  string   `cbor:"1,keyasint,omitempty"`
	Prepared Prepared `cbor:"2,keyasint,omitzero"`
}

// Prepared is what the daemon cannot know without reading the shared file system.
type Prepared struct {
	User  idmap.IDs       `cbor:"1,keyasint"` // in the container
	Home  string          `cbor:"2,keyasint"`
	Binds []mounts.Staged `cbor:"3,keyasint"` // each has its flags already; of two with one target, the later counts
}

// Request has at most one field set. Without any, the answer is a container.Verdict. A monitor outlives an upgrade,
// so fields may be added to this and the following messages, but not changed.
type Request struct {
	Exec *Command `cbor:"1,keyasint,omitempty"`
	Kill string   `cbor:"2,keyasint,omitempty"` // ends the container, with this reason in its log

	Engine bool    `cbor:"173,keyasint,omitempty"` // the answer is a byte with a descriptor; see EngineListener
	Attach *Attach `cbor:"170,keyasint,omitempty"`
}

// Attach starts the first process of a one-off container, which is then served like a Command.
type Attach struct {
	Command Command `cbor:"1,keyasint"` // without Argv and User, which are those of the job
	// Arguments, unless it is 0, puts the image's entry point before that many last words of the job's command line.
	Arguments int `cbor:"2,keyasint,omitempty"`
}

// Command is a further process in the container. The caller then sends Inputs, and gets Outputs until one has Ended.
type Command struct {
	Argv   []string `cbor:"1,keyasint"`
	Env    []string `cbor:"2,keyasint,omitempty"`
	Dir    string   `cbor:"3,keyasint,omitempty"`
	User   string   `cbor:"4,keyasint,omitempty"`
	TTY    bool     `cbor:"5,keyasint,omitempty"`
	Window Window   `cbor:"6,keyasint,omitzero"`
}

// Window is the size of a terminal.
type Window struct {
	Rows    uint16 `cbor:"1,keyasint" json:"height"`
	Columns uint16 `cbor:"2,keyasint" json:"width"`
}

// Input is for a Command.
type Input struct {
	Data   []byte `cbor:"1,keyasint,omitempty"`
	End    bool   `cbor:"2,keyasint,omitempty"`
	Window Window `cbor:"3,keyasint,omitzero"`
}

// Output is from a Command. An empty one is a heartbeat.
type Output struct {
	FD    int    `cbor:"1,keyasint,omitempty"`
	Data  []byte `cbor:"2,keyasint,omitempty"`
	Ended bool   `cbor:"3,keyasint,omitempty"`
	Code  int    `cbor:"4,keyasint,omitempty"`
}
