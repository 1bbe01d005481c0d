package definitions

import (
	"cmp"
	"context"
	"path"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/driver/vm"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/member/signon"
	"github.com/unum-os/unum/internal/service/alert"
	"github.com/unum-os/unum/internal/service/https/certs"
	"github.com/unum-os/unum/internal/service/schedulestate"
	"github.com/unum-os/unum/internal/service/secret"
	"github.com/unum-os/unum/internal/service/servicestate"
	"github.com/unum-os/unum/internal/service/vmapi"
)

func (r *Restore) objects(ctx context.Context) error {
	return each(ctx, r.Doc.Objects, func(o state.Object) error { return errs.Wrap(r.object(ctx, o), "restore", describe(o)) })
}

// object restores an object, unless the cluster has one of that name.
func (r *Restore) object(ctx context.Context, o state.Object) error {
	switch _, err := r.View.Object(o.Kind, o.Name); {
	case err == nil:
		r.note("%s exists already, and is unchanged", describe(o))
		return nil
	case !errs.Has(err, errs.NotFound):
		return err
	}
	if err := r.adaptObject(ctx, &o); err != nil {
		return err
	}
	return r.do(ctx, state.ObjectCommand(state.ObjectChange{Object: o, Act: "restore"}))
}

func (r *Restore) adaptObject(ctx context.Context, o *state.Object) (err error) {
	switch o.Kind {
	case state.SecretObject:
		r.checkUser(o.Owner)
		o.Value, err = secret.Seal(r.Key, *o)
	case state.CertificateObject:
		o.Value, err = certs.Seal(r.Key, *o)
	case state.SignOnObject:
		o.Value = signon.Seal(r.Key, o.Value)
	case state.AlertObject:
		var last uint64
		if last, err = r.Site.LastHealthEvent(); err == nil {
			o.Value, err = alert.Seal(r.Key, *o, last)
		}
	case state.ServiceObject:
		err = r.adaptService(ctx, o)
	case state.ScheduleObject:
		err = r.adaptSchedule(o)
	case state.QueueSettingsObject:
		err = r.adaptQueueSettings(o)
	}
	return err
}

// adaptQueueSettings finds the nodes of partitions and reservations by their host names.
func (r *Restore) adaptQueueSettings(o *state.Object) error {
	var settings queuestate.Settings
	if err := wire.Unmarshal(o.Value, &settings); err != nil {
		return err
	}
	adapt := func(what string, nodes *[]ids.Node) {
		was := len(*nodes)
		if *nodes = r.sameNodes(*nodes); len(*nodes) < was {
			r.note("%s: this cluster has %d of its %d nodes; see scontrol update", what, len(*nodes), was)
		}
	}
	for i := range settings.Partitions {
		adapt("partition "+settings.Partitions[i].Name, &settings.Partitions[i].Nodes)
	}
	for i := range settings.Reservations {
		adapt("reservation "+settings.Reservations[i].Name, &settings.Reservations[i].Nodes)
	}
	o.Value = wire.MustMarshal(settings)
	return nil
}

// adaptSchedule forgets a schedule's runs. It does not make up for those since the backup.
func (r *Restore) adaptSchedule(o *state.Object) error {
	var s schedulestate.Schedule
	if err := wire.Unmarshal(o.Value, &s); err != nil {
		return err
	}
	s.Progress.Created, s.Progress.Cursor = r.Now.Unix(), r.Now.Unix()
	s.Requested, s.Last, s.Skipped, s.Problem, s.Made, s.Tag = false, schedulestate.Run{}, 0, "", nil, 0
	if r.checkUser(o.Owner); s.Job != nil {
		var l proto.Launch
		if err := cmp.Or(wire.Unmarshal(s.Job.Launch, &l), r.adaptJob(describe(*o), s.Job)); err != nil {
			return err
		}
		r.checkSecrets(describe(*o), o.Owner, l.Secrets)
	}
	if s.Backup != "" {
		r.note("%s fails until this cluster takes over %s, with unum backup create --adopt; remove the schedule if this restore is a trial", describe(*o), s.Backup)
	}
	o.Value = wire.MustMarshal(s)
	return nil
}

func (r *Restore) checkSecrets(what string, owner uint32, names []string) {
	for _, name := range names {
		if secret.Check(r.View, owner, []string{name}) != nil {
			r.note("%s cannot start before you run: unum secret set %s --user %d", what, name, owner)
		}
	}
}

// adaptService forgets a service's replicas and failures.
func (r *Restore) adaptService(ctx context.Context, o *state.Object) error {
	s, err := servicestate.Decode(*o)
	if err != nil {
		return err
	}
	s.Replicas, s.Stopped, s.Older, s.Crashes, s.Blocked = nil, nil, nil, 0, ""
	s.Failure, s.Restarts, s.FailedRuns = servicestate.Failure{}, servicestate.Restarts{}, servicestate.FailedRuns{}
	s.Layers = nil
	if s.VM { // its earlier disks may be gone
		s.Previous, s.Earlier = nil, nil
	}
	for _, v := range s.Versions() {
		// Dependencies order the start again. What has completed has left its result in the files.
		if v.Run.Released, v.Run.Job = false, 0; v.Run.Failed {
			v.Run = servicestate.Run{}
		}
		l, err := r.adaptLaunch(v.Launch)
		if err == nil && s.VM {
			err = r.adaptMachine(ctx, s, v, l)
		}
		if err != nil {
			return err
		}
		if v.Launch, v.Home = wire.MustMarshal(l), r.Self; v == &s.Current && l.Restart != nil {
			r.checkLabels(s.Subject(), l.Restart.Labels)
		}
	}
	for _, v := range s.Active() { // a rollback to another version checks its address itself
		if err := r.fitAddress(ctx, s.Subject(), &v.Address); err != nil {
			return err
		}
	}
	if err := r.Site.CheckPorts(ctx, s.Name, s.Current.Ports); err != nil {
		r.note("%s: %s", s.Subject(), errs.Line(err))
	}
	if s.Current.OnePerNode() && int(s.Wanted) > len(r.nodes) {
		r.note("%s needs a node for each of its %d replicas, but this cluster has %d; see unum service scale", s.Subject(), s.Wanted, len(r.nodes))
	}
	r.checkSecrets(s.Subject(), s.Owner, s.Current.Spec.Secrets)
	*o = s.Object()
	return nil
}

// adaptMachine finds a virtual machine's files and claims its address. Without either, the machine stays stopped.
func (r *Restore) adaptMachine(ctx context.Context, s *servicestate.Service, v *servicestate.Version, l *proto.Launch) error {
	var m vm.Machine
	if err := wire.Unmarshal(l.Options, &m); err != nil {
		return err
	}
	for _, d := range m.Files() {
		switch file, err := r.Site.Lookup(ctx, d.Path, false); {
		case outage(ctx, err):
			return err
		case err != nil:
			s.Wanted, d.Inode = 0, 0
			r.note("%s cannot start until unum vm set replaces a file: disk %s: %s", s.Subject(), path.Join(r.Mount, d.Path), errs.Line(err))
		default:
			d.Inode = uint64(file.Ino.Shown())
		}
	}
	if address := m.Address(); address.IsValid() {
		switch err := r.Site.ClaimAddress(ctx, s.Name, address.String()); {
		case outage(ctx, err):
			return err
		case err != nil:
			s.Wanted, l.Net = 0, &jobstate.Network{Mode: jobstate.PrivateNetwork}
			m.Seed.Address, m.Seed.Gateway, m.Seed.Nameservers = "", "", nil
			r.note("%s is stopped and off the LAN; create it again with its disk and another address: %s", s.Subject(), errs.Line(err))
		}
	}
	l.Options, v.Holds = wire.MustMarshal(m), vmapi.Holds(&m)
	return nil
}
