package view

import (
	"cmp"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
)

// ServiceJSON is a service as unum service list --json prints it.
type ServiceJSON struct {
	Name            string               `json:"name"`
	Owner           string               `json:"owner"`
	State           string               `json:"state"`
	Wanted          uint32               `json:"wanted"`
	Healthy         uint32               `json:"healthy"`
	Version         uint64               `json:"version"`
	PreviousVersion uint64               `json:"previous_version,omitempty"`
	Command         []string             `json:"command"`
	Image           string               `json:"image,omitempty"`
	Dir             string               `json:"dir,omitempty"`
	User            string               `json:"user,omitempty"`
	Env             map[string]string    `json:"env,omitempty"`
	Mounts          []string             `json:"mounts,omitempty"`
	Volumes         []string             `json:"volumes,omitempty"`
	Secrets         []string             `json:"secrets,omitempty"`
	Labels          []string             `json:"labels,omitempty"`
	CPUs            float64              `json:"cpus,omitempty"`
	Memory          uint64               `json:"memory_bytes,omitempty"`
	Limit           bool                 `json:"limit,omitempty"`
	Ports           []string             `json:"ports"`
	Hosts           []string             `json:"hosts,omitempty"`
	Address         string               `json:"address,omitempty"`
	HostNetwork     bool                 `json:"host_network,omitempty"`
	Health          string               `json:"health,omitempty"`
	HealthTimeout   float64              `json:"health_timeout_seconds"`
	Grace           float64              `json:"grace_seconds"`
	Replicas        []ServiceReplicaJSON `json:"replicas"`
	Failure         *ServiceFailureJSON  `json:"failure,omitempty"`
	Waiting         string               `json:"waiting,omitempty"`
	Problems        []string             `json:"problems,omitempty"`
	Restarts        uint64               `json:"restarts"`
	LastRestart     *ServiceRestartJSON  `json:"last_restart,omitempty"`
}

// ServiceRestartJSON is the latest restart of a ServiceJSON.
type ServiceRestartJSON struct {
	Why  string    `json:"why"`
	Time time.Time `json:"time"`
}

// ServiceReplicaJSON is one replica of a ServiceJSON.
type ServiceReplicaJSON struct {
	Job     uint64 `json:"job"`
	Node    string `json:"node,omitempty"`
	Version uint64 `json:"version"`
	State   string `json:"state"`
	Why     string `json:"why,omitempty"`
}

// ServiceFailureJSON is the latest failure of a ServiceJSON.
type ServiceFailureJSON struct {
	Count      uint64    `json:"count"`
	Version    uint64    `json:"version"`
	Job        uint64    `json:"job,omitempty"`
	Node       string    `json:"node,omitempty"`
	Why        string    `json:"why"`
	Time       time.Time `json:"time"`
	RolledBack bool      `json:"rolled_back"`
	Output     string    `json:"output,omitempty"`
}

// ToServiceJSON converts a service of the control API.
func ToServiceJSON(p *api.Service) ServiceJSON {
	node := func(n uint64) string {
		if n == 0 {
			return ""
		}
		return ids.Node(n).String()
	}
	spec := p.Spec
	s := ServiceJSON{Name: p.Name, Owner: cmp.Or(p.Owner, userName(map[uint32]string{}, p.Uid)), State: p.State, Wanted: p.Wanted, Healthy: p.Healthy, Version: p.Version,
		PreviousVersion: p.PreviousVersion, Command: []string{}, Image: spec.Image, Dir: string(spec.Dir), User: spec.User, Env: map[string]string{},
		Mounts: spec.Mounts, Volumes: p.Volumes,
		Secrets: spec.Secrets, Labels: spec.Labels, CPUs: spec.Cpus, Memory: spec.Memory, Limit: spec.Limit, Ports: []string{}, Address: spec.Address,
		HostNetwork: spec.HostNetwork, Health: spec.Health, HealthTimeout: statedHealthTimeout(spec).Seconds(), Grace: spec.Grace.AsDuration().Seconds(),
		Replicas: []ServiceReplicaJSON{}, Waiting: p.Waiting, Problems: p.Problems, Hosts: spec.Hosts}
	for _, word := range spec.Command {
		s.Command = append(s.Command, string(word))
	}
	for _, e := range spec.Env {
		key, value, _ := strings.Cut(string(e), "=")
		s.Env[key] = value
	}
	s.Ports = append(s.Ports, api.PortTexts(spec.Ports)...)
	for _, r := range p.Replicas {
		s.Replicas = append(s.Replicas, ServiceReplicaJSON{r.Job, node(r.Node), r.Version, r.State, r.Why})
	}
	if s.Restarts = p.Restarts; s.Restarts > 0 {
		s.LastRestart = &ServiceRestartJSON{p.RestartWhy, p.RestartTime.AsTime()}
	}
	if f := p.Failure; f != nil {
		s.Failure = &ServiceFailureJSON{f.Count, f.Version, f.Job, node(f.Node), f.Why, f.Time.AsTime(), f.RolledBack, string(f.Output)}
	}
	return s
}

// statedHealthTimeout repeats servicestate.StatedHealthTimeout, which is in a higher layer.
func statedHealthTimeout(spec *api.ServiceSpec) time.Duration {
	recorded := spec.HealthTimeout.AsDuration()
	if spec.App != nil && recorded == 10*time.Minute+time.Second {
		return 10 * time.Minute
	}
	return recorded
}
