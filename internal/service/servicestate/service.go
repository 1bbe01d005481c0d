// Package servicestate defines the record of a service, which is the value of an object in the cluster state.
// Users change what is wanted; only the controller changes Replicas.
package servicestate

import (
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// Service keeps a number of jobs running under one name. A virtual machine is a service with one such job.
type Service struct {
	Name  string `cbor:"-"` // these three come from the object
	Owner uint32 `cbor:"-"`
	Mod   uint64 `cbor:"-"`

	VM       bool      `cbor:"1,keyasint,omitempty"`
	Wanted   uint32    `cbor:"2,keyasint"` // replicas
	Current  Version   `cbor:"3,keyasint"`
	Previous *Version  `cbor:"4,keyasint,omitempty"` // what a rollback returns to
	Replicas []Replica `cbor:"5,keyasint,omitempty"`
}

// Version is what an update replaces.
type Version struct {
	Number  uint64 `cbor:"1,keyasint"`
	Launch  []byte `cbor:"2,keyasint"` // an encoded proto.Launch, without a job ID
	Ports   []Port `cbor:"3,keyasint,omitempty"`
	Address string `cbor:"4,keyasint,omitempty"` // floating
	// Health is the path of an HTTP request to the first port. Without one, a replica is healthy when that port
	// accepts connections, and without ports when it runs.
	Health string `cbor:"5,keyasint,omitempty"`
	// Grace is how long a retiring replica gets to finish its connections, and again to exit.
	Grace time.Duration `cbor:"6,keyasint,omitempty"`
}

// Port leads from a TCP port of every node to a port of the replicas.
type Port struct {
	Public uint16 `cbor:"1,keyasint"`
	Target uint16 `cbor:"2,keyasint"`
}

// Replica is one job of a service. The job's record says where it runs.
type Replica struct {
	Job      ids.Job `cbor:"1,keyasint"`
	Version  uint64  `cbor:"2,keyasint"`
	Retiring bool    `cbor:"3,keyasint,omitempty"` // it gets no new connections, and is then stopped
}

// VersionOf returns the version that a replica runs, or nil if the record no longer has it.
func (s *Service) VersionOf(r *Replica) *Version {
	for _, v := range []*Version{&s.Current, s.Previous} {
		if v != nil && v.Number == r.Version {
			return v
		}
	}
	return nil
}
