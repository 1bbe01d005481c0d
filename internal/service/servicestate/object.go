package servicestate

import (
	"fmt"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
)

// Decode returns the service that an object holds.
func Decode(o state.Object) (*Service, error) {
	s := new(Service)
	if err := wire.Unmarshal(o.Value, s); err != nil {
		return nil, errs.Wrap(err, "read service", o.Name)
	}
	s.Name, s.Owner, s.Mod = o.Name, o.Owner, o.Mod
	return s, nil
}

// Object returns the object that holds s.
func (s *Service) Object() state.Object {
	holds := s.portHolds()
	for _, v := range s.Active() {
		if v.Network.Address != "" {
			holds = append(holds, fmt.Sprintf("private address %s of user %d", v.Network.Address, s.Owner))
		}
		if v.Address != "" {
			holds = append(holds, "address "+v.Address)
		}
		holds = slices.Concat(holds, v.Holds, v.hostHolds())
	}
	if s.isSoleWriter() {
		holds = append(holds, DataHold(s.Name))
	}
	slices.Sort(holds)
	return state.Object{Kind: state.ServiceObject, Name: s.Name, Owner: s.Owner, Mod: s.Mod, Value: wire.MustMarshal(s), Holds: slices.Compact(holds)}
}

// DataHold names a service's writable mounts in state.Object.Holds. The service's only replica has it, or else a one-off
// container with the same command, so the cluster state refuses the later of two simultaneous starts.
func DataHold(service string) string { return fmt.Sprintf("the data of service %q", service) }

// isSoleWriter reports whether the service has one replica with writable mounts, which runs or is going to.
func (s *Service) isSoleWriter() bool {
	single := s.Wanted == 1 || s.Wanted == 0 && s.Resume != nil && *s.Resume == 1 // a stopped replica takes time to end
	return single && s.Current.Writer != "" && s.MayRun()
}

// MayRun reports whether the service has a replica, or is going to start one.
func (s *Service) MayRun() bool { return len(s.Replicas) > 0 || s.Needed() > 0 && !s.Removing }

// Get returns one service; class NotFound if there is none.
func Get(v state.View, name string) (*Service, error) {
	o, err := v.Object(state.ServiceObject, name)
	if err != nil {
		return nil, err
	}
	return Decode(o)
}

// Reader caches the decoded services. The zero value is ready, and safe for concurrent use.
type Reader struct {
	mu       sync.Mutex
	revision uint64
	services []*Service
}

// Read returns all services in order of name. Callers share them, and must not modify them.
func (r *Reader) Read(v state.View) ([]*Service, error) {
	info, err := v.Info()
	if errs.Has(err, errs.NotFound) { // the cluster is being created
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if info.Counters.Objects == r.revision {
		return r.services, nil
	}
	objects, err := v.Objects(state.ServiceObject)
	if err != nil {
		return nil, err
	}
	services := make([]*Service, len(objects))
	for i, o := range objects {
		if services[i], err = Decode(o); err != nil {
			return nil, err
		}
	}
	r.revision, r.services = info.Counters.Objects, services
	return services, nil
}
