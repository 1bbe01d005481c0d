package servicestate

import "github.com/unum-os/unum/internal/base/ids"

// Membership places a service in an application, which is the set of one owner's services with the same Name here.
// It is zero for any other service.
type Membership struct {
	Name    string `cbor:"1,keyasint"`
	Service string `cbor:"2,keyasint"` // the key in the Compose file
	// Networks is sorted by name. Without any, and without Version.HostNetwork, the replicas have only loopback.
	Networks []Attachment `cbor:"3,keyasint,omitempty"`
	// NetworkOf names the provider: the service of the application in whose network namespace the replicas run instead.
	NetworkOf string `cbor:"10,keyasint,omitempty"`
}

// Attachment connects a service to a private network. The service's owner and Name identify the network, so the
// applications of one user can share it.
type Attachment struct {
	Name     string   `cbor:"1,keyasint"`
	Aliases  []string `cbor:"2,keyasint,omitempty"` // all names of the service there, in lower case and sorted
	Internal bool     `cbor:"3,keyasint,omitempty"` // the network has no route to the outside
}

// Source says how an application was last applied. Changing it restarts nothing.
type Source struct {
	Dir      []byte   `cbor:"1,keyasint,omitempty"`
	Files    [][]byte `cbor:"2,keyasint,omitempty"`
	EnvFiles [][]byte `cbor:"3,keyasint,omitempty"`
	Profiles []string `cbor:"4,keyasint,omitempty"`
	// Services names all that were to be recorded, and Stamp counts the applies that have changed something. They reveal an interrupted apply.
	Services []string `cbor:"5,keyasint,omitempty"`
	Stamp    uint64   `cbor:"6,keyasint,omitempty"`

	Volumes []string `cbor:"7,keyasint,omitempty"` // the named ones that the files declare as their own
}

// Dependency delays the start of a version until another service of the same owner meets a condition.
type Dependency struct {
	Service   string    `cbor:"1,keyasint"`
	Condition Condition `cbor:"2,keyasint,omitempty"`
	Optional  bool      `cbor:"3,keyasint,omitempty"` // its absence or failure delays nothing
	Restart   bool      `cbor:"4,keyasint,omitempty"` // an apply that updates it also restarts the dependent service
	Version   uint64    `cbor:"5,keyasint,omitempty"` // its current one when the dependent version was made
}

// Condition is what a dependency must reach. The numbers are on disk and in the control API.
type Condition uint8

// The conditions.
const (
	Started   Condition = 0
	Healthy   Condition = 1
	Completed Condition = 2 // all replicas have exited with code 0
)

// RestartPolicy says whether a replica whose program exits is replaced. One that loses its node always is.
type RestartPolicy struct {
	When     RestartWhen `cbor:"1,keyasint,omitempty"`
	Attempts uint32      `cbor:"2,keyasint,omitempty"` // bounds the restarts in a row with OnFailure; 0: no bound
}

// RestartWhen is the kind of a RestartPolicy. The numbers are on disk.
type RestartWhen uint8

// The kinds.
const (
	Always    RestartWhen = 0
	OnFailure RestartWhen = 1
	Never     RestartWhen = 2
)

// Run is a version's progress since the service was last started. Stopping the service clears it.
type Run struct {
	Released bool    `cbor:"1,keyasint,omitempty"` // its dependencies have been met
	Finished uint32  `cbor:"2,keyasint,omitempty"` // replicas that have exited and are not replaced
	Failed   bool    `cbor:"3,keyasint,omitempty"` // one of them has
	Job      ids.Job `cbor:"4,keyasint,omitempty"` // the last of them
}

// Needed returns the wanted replicas, less those that have finished.
func (s *Service) Needed() int { return max(int(s.Wanted)-int(s.Current.Run.Finished), 0) }
