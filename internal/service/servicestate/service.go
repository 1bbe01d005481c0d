// Package servicestate defines the record of a service, which is the value of an object in the cluster state.
// Users change what is wanted; only the controller changes Replicas.
package servicestate

import (
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/container"
)

// Service keeps a number of jobs running under one name. A virtual machine is a service with one such job.
type Service struct {
	Name  string `cbor:"-"` // these three come from the object
	Owner uint32 `cbor:"-"`
	Mod   uint64 `cbor:"-"`

	VM       bool      `cbor:"1,keyasint,omitempty"`
	Wanted   uint32    `cbor:"2,keyasint"` // replicas
	Current  Version   `cbor:"3,keyasint"`
	Previous *Version  `cbor:"4,keyasint,omitempty"`  // what a rollback returns to
	Earlier  *Version  `cbor:"12,keyasint,omitempty"` // during an update: what becomes Previous again if it fails
	Replicas []Replica `cbor:"5,keyasint,omitempty"`
	Older    []Version `cbor:"6,keyasint,omitempty"` // other versions that still have replicas, without Launch and Spec
	Latest   uint64    `cbor:"7,keyasint,omitempty"` // the highest version number so far
	Removing bool      `cbor:"8,keyasint,omitempty"` // the record goes with the last replica

	Failure Failure `cbor:"9,keyasint,omitzero"`   // the latest
	Crashes uint32  `cbor:"10,keyasint,omitempty"` // since the service was last stable; they lengthen the pause before a start
	Blocked string  `cbor:"11,keyasint,omitempty"` // why the user may not start another replica

	Restarts Restarts `cbor:"20,keyasint,omitzero"`

	Source Source `cbor:"21,keyasint,omitzero"`
	Awaits string `cbor:"22,keyasint,omitempty"` // describes the dependency that delays the current version

	Stopped []ids.Job `cbor:"60,keyasint,omitempty"` // the last replicas, until others start; their output is still shown

	FailedRuns FailedRuns `cbor:"173,keyasint,omitzero"`
	// OneOff makes this the temporary service of a one-off container. It names the service whose settings that has.
	OneOff string `cbor:"172,keyasint,omitempty"`
	// Resume is what Wanted becomes when a stopped service starts. It is nil if release 0.4 has stopped the service.
	Resume *uint32 `cbor:"170,keyasint,omitempty"`

	// Layers are those of replicas that have ended, and wait for successors. The newest is last.
	Layers []Layer `cbor:"180,keyasint,omitempty"`

	LastWriter string `cbor:"40,keyasint,omitempty"` // the Version.Writer or AppImage that has run most recently

	// SeesClients is false for the services of release 0.3, whose access rules and routes expect a local source address.
	SeesClients bool `cbor:"45,keyasint,omitempty"`
}

// Restarts counts the replicas that have failed or lost their node, and describes the latest.
type Restarts struct {
	Count uint64 `cbor:"1,keyasint"`
	Why   string `cbor:"2,keyasint"`
	Time  int64  `cbor:"3,keyasint"` // Unix nanoseconds; only shown
}

// FailedRuns lists the failed replicas whose output is still shown.
type FailedRuns struct {
	First   ids.Job   `cbor:"1,keyasint,omitempty"` // of the latest series of failures
	Latest  []ids.Job `cbor:"2,keyasint,omitempty"` // oldest first; replaced, never changed
	Omitted uint64    `cbor:"3,keyasint,omitempty"` // failures between First and Latest
}

// Subject names the service in an event.
func (s *Service) Subject() string {
	if s.VM {
		return "vm " + s.Name
	}
	return "service " + s.Name
}

// Version is what an update replaces.
type Version struct {
	Number  uint64          `cbor:"1,keyasint"`
	Launch  []byte          `cbor:"2,keyasint"` // an encoded proto.Launch, without a job ID
	Ports   []Port          `cbor:"3,keyasint,omitempty"`
	Hosts   []Host          `cbor:"50,keyasint,omitempty"`
	Address string          `cbor:"4,keyasint,omitempty"` // floating
	Network jobstate.Member `cbor:"45,keyasint,omitzero"`
	// Health is the path of an HTTP request to the first port. Without one, a replica is healthy when that port
	// accepts connections, and without ports when it runs.
	Health string `cbor:"5,keyasint,omitempty"`
	// Grace is how long a retiring replica gets to finish its connections, and again to exit.
	Grace time.Duration `cbor:"6,keyasint,omitempty"`
	// HealthTimeout is how long a replica may be unhealthy, after its start or later.
	HealthTimeout time.Duration `cbor:"7,keyasint,omitempty"`
	HostNetwork   bool          `cbor:"8,keyasint,omitempty"`
	Home          ids.Node      `cbor:"9,keyasint,omitempty"` // where Launch was prepared
	Spec          Spec          `cbor:"10,keyasint,omitzero"`
	UID           uint32        `cbor:"14,keyasint,omitempty"` // that it runs as
	// Holds names what else no two services may share, as in "disk /unum/a.img".
	Holds []string `cbor:"11,keyasint,omitempty"`

	App       Membership    `cbor:"21,keyasint,omitzero"`
	DependsOn []Dependency  `cbor:"22,keyasint,omitempty"` // sorted by service
	Restart   RestartPolicy `cbor:"23,keyasint,omitzero"`
	Run       Run           `cbor:"24,keyasint,omitzero"`
	Repeats   bool          `cbor:"25,keyasint,omitempty"` // it restarts Service.Previous, and replaces that once proven
	// LayersOf is the first of the versions with the same settings whose containers' files it keeps; 0: it is the first.
	LayersOf uint64 `cbor:"180,keyasint,omitempty"`
	// Writer identifies its image if it writes to a mount. Versions with different ones never run together.
	Writer string `cbor:"40,keyasint,omitempty"`
	// AppImage identifies its image if it is part of an application, where it may migrate another service's database.
	AppImage string `cbor:"41,keyasint,omitempty"`

	Proven bool `cbor:"12,keyasint,omitempty"` // its rollout has completed, so a failure no longer rolls it back
	Failed bool `cbor:"13,keyasint,omitempty"` // its rollout has failed, and has not completed since
}

// OnePerNode reports whether two replicas on a node would compete for a port.
func (v *Version) OnePerNode() bool { return v.HostNetwork && v.Listens() }

// Spec is what the user wrote to get Version.Launch. Updates start from it.
type Spec struct {
	Command [][]byte `cbor:"1,keyasint,omitempty"`
	Env     [][]byte `cbor:"2,keyasint,omitempty"` // KEY=VALUE, sorted
	Dir     []byte   `cbor:"3,keyasint,omitempty"`
	Image   string   `cbor:"4,keyasint,omitempty"`
	User    string   `cbor:"5,keyasint,omitempty"`
	Secrets []string `cbor:"6,keyasint,omitempty"`
	CPUs    float64  `cbor:"7,keyasint,omitempty"`
	Memory  uint64   `cbor:"8,keyasint,omitempty"`
	Limit   bool     `cbor:"9,keyasint,omitempty"`
	Labels  []string `cbor:"10,keyasint,omitempty"` // KEY=VALUE, sorted

	Entrypoint [][]byte `cbor:"21,keyasint,omitempty"`
	MaxCPUs    float64  `cbor:"22,keyasint,omitempty"` // limits that do not affect placement
	MaxMemory  uint64   `cbor:"23,keyasint,omitempty"`

	Patience patience.Choice `cbor:"11,keyasint,omitempty"`

	Mounts []string `cbor:"40,keyasint,omitempty"` // in the long form of --mount

	Container container.Options `cbor:"30,keyasint,omitzero"`
	Metadata  *Metadata         `cbor:"173,keyasint,omitzero"` // nil outside an application, and before the feature engine-api
}

// Replica is one job of a service. The job's record says where it runs. A replica stays in the service's record
// until no node can run it or commit its writes.
type Replica struct {
	Job      ids.Job `cbor:"1,keyasint"`
	Version  uint64  `cbor:"2,keyasint"`
	Retiring bool    `cbor:"3,keyasint,omitempty"`  // it gets no new connections, and is then stopped; never reset
	Ready    bool    `cbor:"4,keyasint,omitempty"`  // it has been healthy for a while at some time, or is kept although unhealthy
	Replace  bool    `cbor:"5,keyasint,omitempty"`  // it is to make way for a successor, after a restart or on another node
	Restarts uint64  `cbor:"10,keyasint,omitempty"` // of its job, as far as Service.Restarts counts them
	Inherits Layer   `cbor:"180,keyasint,omitzero"` // from its predecessor

	Unhealthy bool `cbor:"168,keyasint,omitempty"` // it runs, but its health check keeps failing
}

// Failure describes a replica that ended, stayed unhealthy or could not start.
type Failure struct {
	Count      uint64   `cbor:"1,keyasint"` // of all failures so far
	Version    uint64   `cbor:"2,keyasint"`
	Job        ids.Job  `cbor:"3,keyasint,omitempty"`
	Why        string   `cbor:"4,keyasint"`
	Time       int64    `cbor:"5,keyasint"` // Unix nanoseconds; only shown
	Node       ids.Node `cbor:"7,keyasint,omitempty"`
	RolledBack bool     `cbor:"6,keyasint,omitempty"`
}

// VersionOf returns the version that a replica runs, or nil if the record no longer has it.
func (s *Service) VersionOf(r *Replica) *Version {
	for _, v := range s.Versions() {
		if v.Number == r.Version {
			return v
		}
	}
	return nil
}

// Versions returns all versions in the record, the current one first.
func (s *Service) Versions() []*Version {
	all := []*Version{&s.Current}
	if s.Previous != nil {
		all = append(all, s.Previous)
	}
	if s.Earlier != nil {
		all = append(all, s.Earlier)
	}
	for i := range s.Older {
		all = append(all, &s.Older[i])
	}
	return all
}

// Runs reports whether a version has replicas.
func (s *Service) Runs(version uint64) bool {
	return slices.ContainsFunc(s.Replicas, func(r Replica) bool { return r.Version == version })
}

// Active returns the versions whose ports and addresses the service holds: the current one first, those with
// replicas, and the one to which a failure would roll back.
func (s *Service) Active() []*Version {
	return slices.DeleteFunc(s.Versions(), func(v *Version) bool {
		return v != &s.Current && !s.Runs(v.Number) && (v != s.Previous || s.Current.Proven)
	})
}

// Clone returns a copy that the caller may change, except for the slices within versions.
func (s *Service) Clone() *Service {
	c := *s
	c.Replicas, c.Older, c.Stopped = slices.Clone(s.Replicas), slices.Clone(s.Older), slices.Clone(s.Stopped)
	c.Layers = slices.Clone(s.Layers)
	if s.Previous != nil {
		c.Previous = new(*s.Previous)
	}
	if s.Earlier != nil {
		c.Earlier = new(*s.Earlier)
	}
	return &c
}
