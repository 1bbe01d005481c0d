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
	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/serviceapi"
)

// specFlags are the flags that describe a version.
type specFlags struct {
	cmd *cobra.Command

	image, dir, user, address, health  string
	ports, env, unset, secrets, labels []string
	hosts, mounts                      []string
	cpus                               float64
	memory                             units.Size
	limit, hostNetwork                 bool
	healthTimeout, grace               time.Duration
	patience                           patience.Choice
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
	f.Var(&s.patience, "patience", "wait this long for an unresponsive node before its replicas restart elsewhere (default: a few seconds)")
	f.StringVar(&s.image, "image", "", "run in the container image `REF`")
	f.StringArrayVar(&s.mounts, "mount", nil, "with --image: mount a named volume or a path, as `SOURCE:TARGET[:ro]`, or type=tmpfs,target=DIR; repeatable")
	f.StringVar(&s.dir, "dir", "", "working `DIRECTORY`")
	f.StringVar(&s.user, "user", "", "run as this `USER` (administrators)")
	f.StringArrayVarP(&s.env, "env", "e", nil, "set an environment variable, as `KEY=VALUE`; repeatable")
	f.StringSliceVar(&s.secrets, "secret", nil, "provide the secret `NAME` as a file in /run/secrets; repeatable")
	f.StringSliceVar(&s.labels, "label", nil, "run only on nodes with the label `KEY=VALUE`; repeatable")
	f.Float64Var(&s.cpus, "cpus", 0, "CPUs that a replica keeps busy")
	f.Var(&s.memory, "mem", "free memory that a replica needs to start, as in 512MiB; it is not reserved")
	f.BoolVar(&s.limit, "limit", false, "enforce --cpus and --mem")
	f.BoolVar(&s.hostNetwork, "host-network", false, "use the node's network instead of a private one; with ports, a node then runs at most one replica")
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
		"image": func() { spec.Image = s.image }, "user": func() { spec.User = s.user }, "dir": func() { spec.Dir = []byte(s.dir) },
		"address": func() { spec.Address = s.address }, "health": func() { spec.Health = s.health },
		"host":   func() { spec.Hosts = s.hosts },
		"mount":  func() { spec.Mounts = slices.DeleteFunc(s.mounts, func(m string) bool { return m == "" }) },
		"secret": func() { spec.Secrets = s.secrets }, "label": func() { spec.Labels = s.labels },
		"cpus": func() { spec.Cpus = s.cpus }, "mem": func() { spec.Memory = uint64(s.memory) }, "limit": func() { spec.Limit = s.limit },
		"health-timeout": func() { spec.HealthTimeout = durationpb.New(s.healthTimeout) }, "grace": func() { spec.Grace = durationpb.New(s.grace) },
		"patience":     func() { spec.Patience = api.FromPatience(s.patience) },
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
	for i, variable := range slices.Concat(s.unset, s.env) {
		key, _, _ := strings.Cut(variable, "=")
		if spec.Env = slices.DeleteFunc(spec.Env, func(e []byte) bool { return bytes.HasPrefix(e, []byte(key+"=")) }); i >= len(s.unset) {
			spec.Env = append(spec.Env, []byte(variable))
		}
	}
	return completeDir(spec, ".")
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
