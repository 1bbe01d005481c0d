package engine

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"

	docker "github.com/moby/moby/api/types/container"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// shortID is the length to which Docker abbreviates an ID.
	shortID = 12
	// unknownExit is Docker's exit code for a container whose end it has not seen.
	unknownExit = 255
	// composeLabel begins the labels that Compose adds.
	composeLabel = "com.docker.compose."
)

// replica is one container of the API. It does not change once it is in a snapshot.
type replica struct {
	id, name string
	labels   map[string]string
	metadata *servicestate.Metadata
	service  *servicestate.Service
	version  *servicestate.Version
	job      jobstate.Job // only the ID if the cluster has forgotten the job
	last     bool         // it has ended, and stands for a service without replicas
	provider string       // the ID of the container whose network it shares

	started bool
	health  container.Condition
}

// run identifies one start of a container. A failover keeps the job, and so the container's ID.
type run struct {
	job         ids.Job
	incarnation ids.Incarnation
}

func (c *replica) run() run { return run{c.job.ID, c.job.Incarnation} }

// makeID derives an ID in Docker's form, which is the same on every node.
func makeID(parts ...any) string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendln(nil, parts...)))
}

// replicasOf returns the containers of a service, first those that are staying, and last those that have failed earlier.
func replicasOf(s *servicestate.Service, lookup func(ids.Job) (jobstate.Job, error)) (all []*replica, err error) {
	if s.Current.App.Name == "" {
		return nil, nil
	}
	listed := slices.Clone(s.Replicas)
	leaving := func(r servicestate.Replica) int {
		if r.Retiring {
			return 1
		}
		return 0
	}
	slices.SortStableFunc(listed, func(a, b servicestate.Replica) int { return leaving(a) - leaving(b) }) // the record has the oldest first
	if len(listed) == 0 {
		for _, job := range lastJobs(s) {
			listed = append(listed, servicestate.Replica{Job: job, Version: s.Current.Number})
		}
	}
	for _, r := range listed {
		c, err := newReplica(s, r, lookup)
		if err != nil {
			return nil, err
		}
		c.last = len(s.Replicas) == 0
		all = append(all, c)
	}
	metadata := servingMetadata(s, all)
	for i, c := range all {
		c.setMetadata(metadata, i+1)
	}
	for _, job := range append([]ids.Job{s.Failure.Job, s.FailedRuns.First}, s.FailedRuns.Latest...) {
		if job == 0 || slices.ContainsFunc(all, func(c *replica) bool { return c.job.ID == job }) {
			continue
		}
		r := servicestate.Replica{Job: job, Version: s.Current.Number}
		if job == s.Failure.Job { // the record has the version of no other
			r.Version = s.Failure.Version
		}
		c, err := newReplica(s, r, lookup)
		if err != nil {
			return nil, err
		}
		if c.job.Node != 0 && c.job.State.Finished() { // without a node it has no output
			c.setMetadata(metadata, 1)
			c.name = c.id[:shortID] + "_" + c.name // as Compose renames a container that it replaces
			all = append(all, c)
		}
	}
	return all, nil
}

func newReplica(s *servicestate.Service, r servicestate.Replica, lookup func(ids.Job) (jobstate.Job, error)) (c *replica, err error) {
	c = &replica{id: makeID("container", s.Name, uint64(r.Job)), service: s, version: s.VersionOf(&r)}
	if c.version == nil || c.version.Spec.Image == "" { // the record drops the settings of an interrupted update
		c.version = &s.Current
	}
	c.job, err = lookup(r.Job)
	c.job.ID = r.Job
	return c, err
}

// lastJobs returns the jobs that a service without replicas has run most recently.
func lastJobs(s *servicestate.Service) []ids.Job {
	if len(s.Stopped) > 0 {
		return s.Stopped
	} else if job := cmp.Or(s.Current.Run.Job, s.Failure.Job); job != 0 {
		return []ids.Job{job}
	}
	return nil
}

// servingMetadata returns the one metadata of all replicas. They share an address, and Traefik drops a router that two
// containers define differently. It is that of the oldest replica that gets connections, because a new version's labels
// may lack the authentication or the port that the old program needs.
func servingMetadata(s *servicestate.Service, stayingFirst []*replica) *servicestate.Metadata {
	v := &s.Current
	if i := slices.IndexFunc(stayingFirst, func(c *replica) bool { return c.job.State == jobstate.Running }); i >= 0 {
		v = stayingFirst[i].version
	}
	return cmp.Or(v.Spec.Metadata, &servicestate.Metadata{})
}

// setMetadata sets the name and the labels as Compose does, for the service's container with this number.
func (c *replica) setMetadata(m *servicestate.Metadata, number int) {
	c.metadata = m
	app, source := &c.service.Current.App, &c.service.Source
	if c.name = cmp.Or(m.Name, fmt.Sprintf("%s-%s-%d", app.Name, app.Service, number)); m.Name != "" && number > 1 {
		c.name = c.id[:shortID] + "_" + m.Name
	}
	c.labels = map[string]string{}
	maps.Copy(c.labels, m.ImageLabels)
	maps.Copy(c.labels, m.Labels)
	for key, value := range map[string]string{"project": app.Name, "service": app.Service, "container-number": fmt.Sprint(number), "oneoff": "False",
		"config-hash": makeID("version", c.service.Name, c.version.Number), "image": c.version.AppImage,
		"project.working_dir": string(source.Dir), "project.config_files": string(bytes.Join(source.Files, []byte(",")))} {
		c.labels[composeLabel+key] = value
	}
}

func (c *replica) state() docker.ContainerState {
	switch s := c.service; {
	case c.job.State == jobstate.Running && c.started:
		return docker.StateRunning
	case c.job.State == jobstate.Running, c.job.State == jobstate.Waiting:
		if c.job.Runs() > 1 {
			return docker.StateRestarting
		}
		return docker.StateCreated
	case c.last && c.job.ID == s.Failure.Job && s.Needed() > 0 && !s.Removing:
		return docker.StateRestarting
	}
	return docker.StateExited
}

func (c *replica) running() bool { return c.state() == docker.StateRunning }

// exitCode is 0 for a container that has not ended.
func (c *replica) exitCode() int {
	switch j, run := &c.job, &c.service.Current.Run; {
	case j.State == jobstate.Running, j.State == jobstate.Waiting:
		return 0
	case j.Signal != 0:
		return jobapi.CodeSignal + j.Signal
	case j.State == jobstate.Exited, j.Code != 0:
		return j.Code
	case j.ID == run.Job && !run.Failed: // its record has been pruned
		return 0
	}
	return unknownExit
}

func (c *replica) healthStatus() docker.HealthStatus {
	switch c.health {
	case container.Starting:
		return docker.Starting
	case container.Healthy:
		return docker.Healthy
	case container.Unhealthy:
		return docker.Unhealthy
	}
	return docker.NoHealthcheck
}
