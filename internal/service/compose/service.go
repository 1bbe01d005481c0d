package compose

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"iter"
	"maps"
	"math"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/distribution/reference"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/serviceapi"
)

const (
	// maxLabel is the longest name of a service, as for any DNS label.
	maxLabel = 63
	// defaultCPUPeriod is Docker's cpu_period, in microseconds.
	defaultCPUPeriod = 100_000
)

// ServiceName returns the name that a service of an application has in the cluster.
func ServiceName(app, service string) string {
	name := strings.Trim(strings.NewReplacer("_", "-", ".", "-").Replace(strings.ToLower(app+"-"+service)), "-")
	if name < "a" {
		name = "app-" + name
	}
	if len(name) > maxLabel {
		sum := fmt.Sprintf("-%08x", crc32.ChecksumIEEE([]byte(name)))
		name = name[:maxLabel-len(sum)] + sum
	}
	return name
}

// service is the translation of one service.
type service struct {
	key
	types.ServiceConfig
	spec *api.ServiceSpec
}

func (r *reader) addService(config types.ServiceConfig) {
	spec := &api.ServiceSpec{App: &api.ServiceMembership{Name: r.app.Name, Service: config.Name}, Grace: duration(config.StopGracePeriod)}
	s := &service{r.at("services", config.Name), config, spec}
	s.Deploy = cmp.Or(s.Deploy, &types.DeployConfig{})
	req := &api.PutServiceRequest{Name: ServiceName(r.app.Name, s.Name), Replicas: uint32(min(s.GetScale(), math.MaxUint32)), Spec: spec}
	if slices.Contains(r.app.Source.Services, req.Name) {
		s.refuse("another service of the application is also called %s in the cluster; rename one", req.Name)
	}
	for _, step := range []func(){s.program, s.environment, s.restartPolicy, s.dependencies, s.resources, s.placement,
		s.container, s.health, s.network, s.ports, s.mounts, s.metadata, s.files, s.extension, s.checkSharedLabels} {
		step()
	}
	out := Service{Where: s.key.String(), Request: req, ImageSource: s.imageSource(), VolumesFrom: s.volumesFrom(), Unset: s.unsetVariables()}
	r.app.Services, r.app.Source.Services = append(r.app.Services, out), append(r.app.Source.Services, req.Name)
}

func (s *service) program() {
	s.spec.Image, s.spec.Command, s.spec.Entrypoint, s.spec.Dir = s.Image, toBytes(s.Command), toBytes(s.Entrypoint), []byte(s.WorkingDir)
	if s.Entrypoint != nil && len(s.Entrypoint) == 0 {
		s.spec.Entrypoint = [][]byte{{}}
	}
	if _, err := reference.ParseNormalizedNamed(s.Image); err != nil && s.Image != "" {
		s.at("image").refuse("%+q: %v", s.Image, err)
	}
	if s.WorkingDir != "" && !path.IsAbs(s.WorkingDir) {
		s.at("working_dir").refuse("want an absolute path")
	}
}

func (s *service) restartPolicy() {
	k := s.at("restart")
	s.spec.Restart = cmp.Or(s.Restart, "no")
	if p := s.Deploy.RestartPolicy; p != nil {
		if s.r.index.has(k.path) { // the parser fills in s.Restart from the policy
			k.remark("has no effect: deploy.restart_policy overrides it")
		}
		k = s.at("deploy.restart_policy")
		s.spec.Restart = cmp.Or(map[string]string{"": "always", "any": "always", "none": "no"}[p.Condition], p.Condition)
		if p.MaxAttempts != nil && p.Condition == "on-failure" {
			s.spec.Restart += fmt.Sprint(":", *p.MaxAttempts)
		} else if p.MaxAttempts != nil {
			k.at("max_attempts").remark("has no effect without the condition on-failure")
		}
	}
	_, err := serviceapi.ParseRestart(s.spec.Restart)
	k.check(err)
}

func (s *service) dependencies() {
	for name, d := range sorted(s.DependsOn) {
		peer, active := s.r.project.Services[name]
		out := &api.ServiceDependency{Service: ServiceName(s.r.app.Name, name), Restart: d.Restart, Optional: !d.Required || !active || peer.GetScale() == 0}
		switch d.Condition {
		case types.ServiceConditionHealthy:
			out.Condition = api.ServiceDependency_HEALTHY
		case types.ServiceConditionCompletedSuccessfully:
			out.Condition = api.ServiceDependency_COMPLETED
			if s.earlier(func(o *api.ServiceSpec) bool {
				return o.App.Service == name && (o.Restart == "always" || o.Restart == "unless-stopped")
			}) != "" {
				s.at("depends_on").at(name).refuse("%s never completes, because it always restarts", name)
			}
		}
		s.spec.DependsOn = append(s.spec.DependsOn, out)
	}
}

// earlier returns the key of a matching service that has been translated, or "".
func (s *service) earlier(match func(*api.ServiceSpec) bool) string {
	for _, other := range s.r.app.Services {
		if spec := other.Request.Spec; match(spec) {
			return spec.App.Service
		}
	}
	return ""
}

func (s *service) limits() *types.Resource {
	return cmp.Or(s.Deploy.Resources.Limits, &types.Resource{})
}

func (s *service) resources() {
	reserved := cmp.Or(s.Deploy.Resources.Reservations, &types.Resource{})
	quota := float32(max(s.CPUQuota, 0)) / float32(cmp.Or(s.CPUPeriod, defaultCPUPeriod))
	s.spec.Cpus, s.spec.MaxCpus = widen(float32(reserved.NanoCPUs)), widen(cmp.Or(s.CPUS, float32(s.limits().NanoCPUs), quota))
	s.spec.Memory, s.spec.MaxMemory = uint64(max(s.MemReservation, reserved.MemoryBytes, 0)), uint64(max(s.MemLimit, s.limits().MemoryBytes, 0))
	if k := s.at("mem_reservation"); s.spec.Memory > 0 {
		if s.MemReservation == 0 {
			k = s.at("deploy.resources.reservations.memory")
		}
		k.remark("it is no soft limit: the service starts only on a node with that much free memory")
	}
}

// widen keeps 0.1 from becoming 0.10000000149.
func widen(x float32) float64 {
	wide, _ := strconv.ParseFloat(fmt.Sprint(x), 64) // it was just printed
	return wide
}

func (s *service) placement() {
	switch strings.TrimPrefix(s.Platform, "linux/") {
	case "", "linux":
	case "amd64", "x86_64":
		s.spec.Labels = []string{jobstate.LabelProcessor + "=amd64"}
	case "arm64", "arm64/v8", "aarch64":
		s.spec.Labels = []string{jobstate.LabelProcessor + "=arm64"}
	default:
		s.at("platform").refuse("want linux/amd64 or linux/arm64")
	}
	for _, text := range s.Deploy.Placement.Constraints {
		left, value, equal := strings.Cut(text, "==")
		label, ok := strings.CutPrefix(strings.TrimSpace(left), "node.labels.")
		if !equal || !ok {
			s.at("deploy.placement.constraints").item(text).refuse("only node.labels.KEY == VALUE is supported")
		}
		s.spec.Labels = append(s.spec.Labels, label+"="+strings.TrimSpace(value))
	}
}

func duration(d *types.Duration) *durationpb.Duration {
	if d == nil {
		return nil
	}
	return durationpb.New(time.Duration(*d))
}

func toBytes(words []string) (out [][]byte) {
	for _, word := range words {
		out = append(out, []byte(word))
	}
	return out
}

// sorted iterates over a map in order of its keys, so that the same files always give the same requests.
func sorted[V any](m map[string]V) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) {
		for _, k := range slices.Sorted(maps.Keys(m)) {
			if !yield(k, m[k]) {
				return
			}
		}
	}
}
