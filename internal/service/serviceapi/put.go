package serviceapi

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/passwd"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/controller"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// DefaultGrace and DefaultHealthTimeout apply to a version that sets none.
	DefaultGrace         = 10 * time.Second
	DefaultHealthTimeout = time.Minute

	defaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
)

// Put implements api.ServicesServer.
func (sv *Server) Put(ctx context.Context, req *api.PutServiceRequest) (resp *api.ServiceChange, err error) {
	err = sv.attempt(ctx, func(ctx context.Context) error {
		resp, err = sv.put(ctx, req)
		return err
	})
	return resp, err
}

func (sv *Server) put(ctx context.Context, req *api.PutServiceRequest) (*api.ServiceChange, error) {
	was, err := sv.predecessor(ctx, req)
	if err != nil {
		return nil, err
	}
	v, err := fromAPI(cmp.Or(req.Spec, &api.ServiceSpec{}))
	if err != nil {
		return nil, err
	}
	if err := sv.joinApp(was, &v); err != nil {
		return nil, err
	}
	if err := setMetadata(&v, req); err != nil {
		return nil, err
	}
	l, err := sv.prepare(ctx, was, &v, req)
	if err != nil {
		return nil, err
	}
	others, err := sv.siblings(was, req)
	if err != nil {
		return nil, err
	}
	remarks, err := sv.setMounts(ctx, was, &v, l, req, others)
	if err != nil {
		return nil, err
	}
	remarks = slices.Concat(remarks, others.networkRemarks(req), failoverRemarks(was, req))
	sv.SetLaunch(was, &v, l)
	s, act := was.Clone(), "update service"
	adopted := adoptMetadata(s, &v)
	resp := &api.ServiceChange{Remarks: remarks, Created: was.Mod == 0, Failures: was.Failure.Count, Differences: differences(&s.Current, &v)}
	if resp.Created {
		act = "create service"
	}
	if len(resp.Differences) > 0 {
		rollout.Update(s, v)
	} else if resp.Differences = reasonsToRepeat(was, &v); len(resp.Differences) > 0 || req.Mode == api.PutServiceRequest_UPDATE {
		if rollout.Restart(s, v); req.Mode != api.PutServiceRequest_UPDATE { // as docker compose up starts the same container
			s.PassLayers(&was.Current)
		}
	}
	resp.Differences = append(resp.Differences, adopted...)
	updated := s.Latest != was.Latest
	if err := setSource(s, req.Source); err != nil {
		return nil, err
	}
	if req.DryRun {
		s = withoutSecrets(s, req.PlannedSecrets)
	}
	if req.Mode != api.PutServiceRequest_UPDATE && req.Replicas != s.Wanted {
		s.Wanted = req.Replicas
		resp.Differences = append(resp.Differences, fmt.Sprintf("replicas: %d -> %d", was.Wanted, s.Wanted))
	}
	if req.Mode != api.PutServiceRequest_UPDATE {
		s.Resume = new(s.Wanted)
	}
	resp.Version = s.Current.Number
	if err := sv.check(ctx, was, s, others); err != nil || !updated && s.Wanted == was.Wanted && s.Source.Stamp == was.Source.Stamp {
		return resp, err
	}
	if updated && s.Wanted > 0 {
		if err := sv.checkPlacement(ctx, req, l); err != nil {
			return nil, err
		}
	}
	if req.DryRun {
		return resp, nil
	}
	if err := sv.cfg.Secure(ctx, clock.Now()); err != nil { // the program must outlive this node
		return nil, errs.Wrap(err, "flush the service's files", "")
	}
	return resp, sv.store(ctx, act, s)
}

// checkPlacement refuses a mistyped command, directory or size before it stops a replica. A lack of room may pass.
func (sv *Server) checkPlacement(ctx context.Context, req *api.PutServiceRequest, l *proto.Launch) error {
	if most, known := sv.cfg.MostMemory(); known && l.Memory > most {
		return errs.E(errs.NoSpace, "", "", "a replica needs %d MiB of memory, but the largest node has %d MiB", l.Memory>>20, most>>20)
	}
	if req.Program == nil && req.Spec.Image != "" { // a dry run has not pulled it
		return nil
	}
	if _, _, err := sv.cfg.Home.Choose(ctx, home.Candidate{Launch: *l, Home: sv.cfg.Self}); errs.Has(err, errs.NotFound) {
		return err
	}
	return nil
}

// predecessor returns the record that a request changes. That of a new service has only its name and owner.
func (sv *Server) predecessor(ctx context.Context, req *api.PutServiceRequest) (*servicestate.Service, error) {
	s, err := sv.Managed(ctx, req.Name, false)
	switch {
	case errs.Has(err, errs.NotFound) && req.Mode != api.PutServiceRequest_UPDATE:
		return &servicestate.Service{Name: req.Name, Owner: api.Peer(ctx).UID, SeesClients: true}, nil
	case err != nil:
		return nil, err
	case s.Removing:
		return nil, errRemoving(s)
	case req.Mode == api.PutServiceRequest_CREATE:
		return nil, errs.E(errs.Exists, "", "", "service %q exists", s.Name).WithRemedy("unum service update %s", s.Name)
	case req.Mode != api.PutServiceRequest_UPDATE && s.Owner != 0 && s.Owner != api.Peer(ctx).UID:
		// Whoever took the name first would own the administrator's service, with its variables, output and ports.
		return nil, errs.E(errs.Exists, "", "", "service %q belongs to another user", s.Name).
			WithRemedy("choose another name, or change that user's service with unum service update %s", s.Name)
	case req.FromVersion != 0 && req.FromVersion != s.Current.Number:
		return nil, errs.E(errs.Busy, "", "", "service %q has changed to version %d meanwhile", s.Name, s.Current.Number)
	}
	return s, nil
}

// prepare returns the launch specification for a version of s.
func (sv *Server) prepare(ctx context.Context, s *servicestate.Service, v *servicestate.Version, req *api.PutServiceRequest) (*proto.Launch, error) {
	spec, p := &v.Spec, req.Program
	switch {
	case p != nil:
	case spec.Image == "":
		p = &api.ServiceProgram{Argv: spec.Command, Env: spec.Env, Cwd: spec.Dir}
	case req.DryRun: // it pulls nothing, so the image's command is unknown
		p = &api.ServiceProgram{Argv: [][]byte{[]byte(spec.Image)}}
	default:
		return nil, invalid("a service with an image needs its resolved program")
	}
	a := &jobapi.Ask{Program: jobapi.Program{Argv: p.Argv, Env: p.Env, Cwd: []byte(cmp.Or(string(p.Cwd), "/")), Umask: 0o022},
		Detach: true, Restart: true, Name: s.Name, Root: cmp.Or(p.Root, jobapi.RootHere), Fixed: p.RootIsImage,
		CPUs: spec.CPUs, Memory: spec.Memory, Limit: spec.Limit}
	for _, label := range spec.Labels {
		key, value, _ := strings.Cut(label, "=")
		a.Labels = append(a.Labels, jobapi.Label{Key: key, Value: value})
	}
	l, err := sv.cfg.Home.Prepare(ctx, api.LocalPeer(ctx), a)
	if err != nil {
		return nil, err
	}
	caller := l.UID
	switch err := sv.setUser(ctx, s, spec.User, l); {
	case err != nil:
		return nil, err
	case l.Root.Layered() && l.UID != caller && (caller != 0 || spec.User == ""):
		return nil, invalid("an image belongs to the user who pulls it, so run this command as the service's user")
	case l.Program.IsWasm() && v.Listens():
		return nil, invalid("a WebAssembly module has no network, so it cannot have ports")
	}
	l.Restart, l.Memory, l.Limits = &jobstate.Demand{CPUs: a.CPUs, Memory: a.Memory, Labels: a.Labels}, a.Memory, a.Limits()
	if !spec.Limit && (spec.MaxCPUs > 0 || spec.MaxMemory > 0) {
		l.Limits = (&jobapi.Ask{Limit: true, CPUs: spec.MaxCPUs, Memory: spec.MaxMemory}).Limits()
	}
	if err := sv.setNetwork(s, v, l, req); err != nil {
		return nil, err
	}
	l.Secrets = spec.Secrets
	if err := sv.setContainer(s, v, l); err != nil {
		return nil, err
	}
	sv.addDefaultEnv(s, v, l)
	return l, nil
}

// setUser replaces the caller in l where the service runs as someone else. In particular, an administrator's update
// must not give another user's program the administrator's rights.
func (sv *Server) setUser(ctx context.Context, s *servicestate.Service, name string, l *proto.Launch) error {
	switch {
	case name != "":
	case l.UID == s.Owner:
		return nil
	case s.Current.Spec.User != "":
		name = fmt.Sprint(sv.cfg.People().ToLocal.Of(idmap.User, s.Owner))
	default:
		old, err := controller.Launch(&s.Current)
		if err != nil {
			return err
		}
		l.Program.Rlimits, l.Program.Nice = old.Program.Rlimits, old.Program.Nice
		return sv.cfg.Home.RunAs(ctx, l, sv.cfg.People().ToLocal.IDs(idmap.IDs{UID: old.UID, GID: old.GID, Groups: old.Groups}))
	}
	local, err := lookupUser(name)
	if err != nil {
		return err
	}
	return sv.cfg.Home.RunAs(ctx, l, local)
}

// lookupUser returns the IDs of an account of this machine, given its name or UID.
func lookupUser(name string) (idmap.IDs, error) {
	u, err := passwd.ByName(name)
	if uid, bad := strconv.ParseUint(name, 10, 32); err != nil && bad == nil {
		u, err = passwd.ByUID(uint32(uid))
	}
	if err != nil {
		return idmap.IDs{}, err
	}
	return u.IDs()
}

// addDefaultEnv adds the variables that neither the user nor the image has set.
func (sv *Server) addDefaultEnv(s *servicestate.Service, v *servicestate.Version, l *proto.Launch) {
	add := func(key, value string) {
		if !slices.ContainsFunc(l.Program.Env, func(e []byte) bool { return keyOf(e) == key }) {
			l.Program.Env = append(slices.Clip(l.Program.Env), []byte(key+"="+value))
		}
	}
	add("PATH", defaultPath)
	add("UNUM_SERVICE", s.Name)
	if port := v.FirstPort(); port != 0 && v.App.Name == "" { // some images obey it, and Docker does not set it
		add("PORT", fmt.Sprint(port))
	}
	if v.Spec.Image != "" { // it has its own accounts and locales
		return
	}
	for key, value := range StandardEnv(l.As.Home.UID) {
		add(key, value)
	}
}

// StandardEnv returns the environment that a local user's services get instead of the caller's.
func StandardEnv(uid uint32) map[string]string {
	env := map[string]string{"PATH": defaultPath, "LANG": "C.UTF-8"}
	if u, err := passwd.ByUID(uid); err == nil {
		env["HOME"], env["USER"], env["LOGNAME"] = u.HomeDir, u.Username, u.Username
	}
	return env
}

// SetLaunch completes l as the launch specification of a replica of s, and stores it in v.
func (sv *Server) SetLaunch(s *servicestate.Service, v *servicestate.Version, l *proto.Launch) {
	l.Restart = cmp.Or(l.Restart, &jobstate.Demand{})
	d := l.Restart
	d.Processor = cmp.Or(d.Processor, jobapi.ProcessorOf(d.Labels), cmp.Or(l.Root, &jobstate.Root{}).Processor, runtime.GOARCH)
	l.Wants, l.Name, l.Replica = d, cmp.Or(l.Name, s.Name), &jobstate.Replica{Service: s.Name, Owner: s.Owner, Migrates: s.VM}
	l.Patience = v.Spec.Patience
	if v.App.Name != "" && l.Root != nil {
		v.AppImage = jobstate.ImageDigest(l.Root.Dir)
	}
	v.Launch, v.UID, v.Home = wire.MustMarshal(l), l.UID, sv.cfg.Self
	v.HealthTimeout = cmp.Or(v.HealthTimeout, DefaultHealthTimeout)
}
