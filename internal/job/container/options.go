// Package container defines the settings of a container, and the rules that need no I/O. Package driver/runc runs it.
package container

import (
	"reflect"
	"time"
)

// Driver is the name of the job driver for containers. Its proto.Launch.Options are an encoded Launch.
const Driver = "runc"

// Launch is what a node needs to start a container, besides its image, program and mounts.
type Launch struct {
	Options Options `cbor:"1,keyasint"`
	Name    string  `cbor:"2,keyasint"` // the default host name
	Owner   uint32  `cbor:"3,keyasint"` // the cluster UID of the job's user
	// OneOff is the service whose settings a one-off container has. Its first process starts only for an attached caller.
	OneOff string `cbor:"170,keyasint,omitempty"`
}

// Options are the settings of a container, with Docker's meanings. The zero value has Docker's defaults, except that
// the container sees the shared file system.
type Options struct {
	// Confined hides the shared file system. For an ordinary user, it also gives the container user IDs of its own.
	Confined bool     `cbor:"1,keyasint,omitempty"`
	Hostname string   `cbor:"2,keyasint,omitempty"`
	User     string   `cbor:"3,keyasint,omitempty"` // USER[:GROUP], as names in the image or numbers
	GroupAdd []string `cbor:"4,keyasint,omitempty"`

	CapAdd          []string `cbor:"5,keyasint,omitempty"` // as in NET_ADMIN, or ALL
	CapDrop         []string `cbor:"6,keyasint,omitempty"`
	Privileged      bool     `cbor:"7,keyasint,omitempty"`
	Devices         []string `cbor:"8,keyasint,omitempty"` // SOURCE[:TARGET][:rwm]
	SecurityOptions []string `cbor:"9,keyasint,omitempty"` // as in no-new-privileges:true

	ReadOnly  bool `cbor:"10,keyasint,omitempty"`
	Init      bool `cbor:"11,keyasint,omitempty"`
	TTY       bool `cbor:"12,keyasint,omitempty"`
	StdinOpen bool `cbor:"13,keyasint,omitempty"`

	ShmSize   uint64   `cbor:"14,keyasint,omitempty"` // bytes
	Sysctls   []string `cbor:"15,keyasint,omitempty"` // KEY=VALUE
	Ulimits   []string `cbor:"16,keyasint,omitempty"` // NAME=SOFT[:HARD], where -1 is unlimited
	PidsLimit uint32   `cbor:"17,keyasint,omitempty"`

	StopSignal  string       `cbor:"18,keyasint,omitempty"` // a name or number
	Health      Health       `cbor:"19,keyasint,omitzero"`
	SecretFiles []SecretFile `cbor:"20,keyasint,omitempty"`
	ExtraHosts  []string     `cbor:"21,keyasint,omitempty"` // NAME=ADDRESS

	EngineSockets []string `cbor:"173,keyasint,omitempty"` // absolute paths at which it has the read-only Docker Engine API
}

// IsZero reports whether nothing is set.
func (o Options) IsZero() bool { return reflect.ValueOf(o).IsZero() }

// Health describes a health check by a command. A zero field means the image's value, or else Docker's default.
type Health struct {
	Test          []string      `cbor:"1,keyasint,omitempty"` // NONE; CMD and arguments; or CMD-SHELL and a command line
	Interval      time.Duration `cbor:"2,keyasint,omitempty"`
	Timeout       time.Duration `cbor:"3,keyasint,omitempty"`
	StartPeriod   time.Duration `cbor:"4,keyasint,omitempty"`
	StartInterval time.Duration `cbor:"5,keyasint,omitempty"`
	Retries       uint32        `cbor:"6,keyasint,omitempty"`
}

// SecretFile places one of the service's secrets. A secret without one is readable by all in /run/secrets.
type SecretFile struct {
	Secret string `cbor:"1,keyasint"`
	Target string `cbor:"2,keyasint"` // an absolute path
	UID    uint32 `cbor:"3,keyasint,omitempty"`
	GID    uint32 `cbor:"4,keyasint,omitempty"`
	Mode   uint32 `cbor:"5,keyasint,omitempty"` // 0: 0444
}
