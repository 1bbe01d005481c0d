package secret

import (
	"errors"
	"slices"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/member/owned"
	"github.com/unum-os/unum/internal/service/schedulestate"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// uses says which services and schedules need each secret.
type uses struct{ services, schedules dependents }

// dependents maps the key of a secret to names.
type dependents map[string][]string

func (d dependents) add(owner uint32, name string, launch []byte) error {
	if len(launch) == 0 { // an abandoned version, whose replicas are about to stop
		return nil
	}
	var l proto.Launch
	err := wire.Unmarshal(launch, &l)
	for _, secret := range l.Secrets {
		if key := owned.Key(owner, secret); !slices.Contains(d[key], name) {
			d[key] = append(d[key], name)
		}
	}
	return err
}

// addService includes the versions to which a rollback could return.
func (d dependents) addService(owner uint32, name string, s *servicestate.Service) (err error) {
	for _, version := range s.Versions() {
		err = errors.Join(err, d.add(owner, name, version.Launch))
	}
	return err
}

func findUses(v state.View) (uses, error) {
	u := uses{dependents{}, dependents{}}
	services, err := v.Objects(state.ServiceObject)
	for _, o := range services {
		var s servicestate.Service
		if err := wire.Unmarshal(o.Value, &s); err != nil {
			return u, err
		}
		err = errors.Join(err, u.services.addService(o.Owner, o.Name, &s))
	}
	if err != nil {
		return u, err
	}
	schedules, err := v.Objects(state.ScheduleObject)
	for _, o := range schedules {
		var s schedulestate.Schedule
		if err = errors.Join(err, wire.Unmarshal(o.Value, &s)); s.Job != nil {
			err = errors.Join(err, u.schedules.add(o.Owner, owned.Name(o), s.Job.Launch))
		}
	}
	return u, err
}
