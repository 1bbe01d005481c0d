package servicecmd

import (
	"bytes"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/jobflags"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobopt"
	"github.com/unum-os/unum/internal/service/serviceapi"
)

// specFlags are the flags that describe a version.
type specFlags struct {
	cmd *cobra.Command

	user, address, health string
	ports, unset, hosts   []string
	hostNetwork           bool
	healthTimeout, grace  time.Duration
	job                   []jobopt.Value
}

func newSpecFlags(cmd *cobra.Command, update bool) *specFlags {
	s, f := &specFlags{cmd: cmd}, cmd.Flags()
	if !update {
		s.healthTimeout, s.grace = serviceapi.DefaultHealthTimeout, serviceapi.DefaultGrace
	}
	f.StringSliceVarP(&s.ports, "port", "p", nil, "forward a port of every node to the replicas, as `PUBLIC:PORT`, one number, 53/udp, 127.0.0.1:8080:80 or 7000-7009; repeatable")
	f.StringSliceVar(&s.hosts, "host", nil, "serve HTTPS for a host name on every node, as `NAME[:PORT]`; PORT is the replicas' (default: their first, or 80); repeatable")
	f.StringVar(&s.address, "address", "", "also serve the ports at this floating `IP` address (administrators)")
	f.StringVar(&s.health, "health", "", "check health by an HTTP request for this `PATH` on the first port, instead of by connecting")
	f.Var((*units.Duration)(&s.healthTimeout), "health-timeout", "replace a replica that is unhealthy for this long, after its start or later")
	f.Var((*units.Duration)(&s.grace), "grace", "time for a stopping replica's connections to end, and again between SIGTERM and SIGKILL")
	f.StringVar(&s.user, "user", "", "run as this `USER` (administrators)")
	f.BoolVar(&s.hostNetwork, "host-network", false, "use the node's network instead of a private one; with ports, a node then runs at most one replica")
	jobflags.Add(f, jobopt.Service, func(v jobopt.Value) error {
		s.job = append(s.job, v)
		return nil
	})
	addContainerFlags(f)
	if update {
		f.StringSliceVar(&s.unset, "unset-env", nil, "remove the environment variable `KEY`; repeatable")
	}
	return s
}

// apply changes spec by the flags that were given, and by the command that follows the name in args.
func (s *specFlags) apply(spec *api.ServiceSpec, args []string) (err error) {
	if len(args) > 1 {
		if s.cmd.ArgsLenAtDash() != 1 { // its flags would have been taken for ours
			return errs.E(errs.Invalid, "", "", "want the service's name, and then -- before its command").WithRemedy("%s NAME -- COMMAND", s.cmd.CommandPath())
		}
		spec.Command = convert[[]byte](args[1:])
	}
	for name, set := range map[string]func(){
		"user": func() { spec.User = s.user }, "host": func() { spec.Hosts = s.hosts },
		"address": func() { spec.Address = s.address }, "health": func() { spec.Health = s.health },
		"health-timeout": func() { spec.HealthTimeout = durationpb.New(s.healthTimeout) }, "grace": func() { spec.Grace = durationpb.New(s.grace) },
		"host-network": func() { spec.HostNetwork = s.hostNetwork }, "port": func() { spec.Ports, err = ParsePorts(s.ports) },
	} {
		if s.cmd.Flags().Changed(name) {
			set()
		}
	}
	if err != nil {
		return err
	}
	applyContainerFlags(s.cmd.Flags(), spec)
	for _, key := range s.unset {
		unsetVariable(spec, key)
	}
	if err := applyJobOptions(spec, s.job); err != nil {
		return err
	}
	return completeDir(spec, ".")
}

// applyJobOptions changes spec. The values of an option for a list replace that list.
func applyJobOptions(spec *api.ServiceSpec, values []jobopt.Value) error {
	lists := map[string][]string{}
	extend := func(name string, items ...string) []string {
		lists[name] = append(lists[name], slices.DeleteFunc(items, func(item string) bool { return item == "" })...)
		return lists[name]
	}
	for _, v := range values {
		switch v.Name {
		case "cpus":
			spec.Cpus = v.Number
		case "mem":
			spec.Memory = v.Bytes
		case "limit":
			spec.Limit = v.On
		case "label":
			spec.Labels = extend(v.Name, v.Items...)
		case "patience":
			spec.Patience = api.FromPatience(v.Patience)
		case "image":
			spec.Image = v.Text
		case "workdir":
			spec.Dir = []byte(v.Text)
		case "mount":
			spec.Mounts = extend(v.Name, v.Text)
		case "env":
			unsetVariable(spec, v.Text)
			spec.Env = append(spec.Env, []byte(v.Text))
		case "secret":
			spec.Secrets = extend(v.Name, v.Items...)
		default:
			return jobopt.ErrUnhandled
		}
	}
	return nil
}

// unsetVariable removes a variable, which is given as KEY or KEY=VALUE.
func unsetVariable(spec *api.ServiceSpec, variable string) {
	key, _, _ := strings.Cut(variable, "=")
	spec.Env = slices.DeleteFunc(spec.Env, func(e []byte) bool { return bytes.HasPrefix(e, []byte(key+"=")) })
}

// completeDir makes the working directory absolute. The default is base, or the image's own.
func completeDir(spec *api.ServiceSpec, base string) (err error) {
	if dir := string(spec.Dir); !filepath.IsAbs(dir) && (dir != "" || spec.Image == "") {
		spec.Dir, err = absolute(base, dir)
	}
	return err
}

// absolute resolves a path against base. The result is the same by whichever symbolic link base was reached.
func absolute(base, path string) ([]byte, error) {
	base, err := filepath.Abs(base)
	if err == nil {
		base, err = filepath.EvalSymlinks(base)
	}
	return []byte(filepath.Join(base, path)), errs.Wrap(err, "find the working directory", "")
}

func convert[To, From string | []byte](list []From) []To {
	out := make([]To, len(list))
	for i, x := range list {
		out[i] = To(x)
	}
	return out
}
