package engine

import (
	"context"
	"net"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/driver/runc/monitor"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// methodSample asks a node about its containers: SampleRequest -> map[ids.Job]Sample.
const methodSample = "engine.sample"

// monitorLimit bounds a question to a container's monitor, which does not answer while it is frozen. It is below sampleLimit.
const monitorLimit = 500 * time.Millisecond

// SampleRequest names containers of one node.
type SampleRequest struct {
	Jobs  []ids.Job `cbor:"1,keyasint"`
	Usage bool      `cbor:"2,keyasint,omitempty"` // measure them instead of asking for their health
}

// Sample is the health or the usage of a container.
type Sample struct {
	Health container.Condition `cbor:"1,keyasint,omitempty"`

	CPU       time.Duration `cbor:"2,keyasint,omitempty"`
	Memory    uint64        `cbor:"3,keyasint,omitempty"` // bytes
	Processes uint64        `cbor:"4,keyasint,omitempty"`

	NodeUptime time.Duration `cbor:"5,keyasint,omitempty"`
	NodeCPUs   uint32        `cbor:"6,keyasint,omitempty"`
	NodeMemory uint64        `cbor:"7,keyasint,omitempty"` // bytes
}

// Daemon implements Cluster with the parts of a server node.
type Daemon struct {
	RPC       *rpc.Endpoint
	State     *stateclient.Client
	Endpoints *endpoints.Current
	Home      *home.Home
	Manager   *agent.Manager

	records servicestate.Reader
}

// Register lets other nodes sample this node's containers.
func (d *Daemon) Register() { d.RPC.Handle(methodSample, d.serveSample) }

// Changed implements Cluster.
func (d *Daemon) Changed() <-chan struct{} { return d.Endpoints.Changed() }

// Services implements Cluster.
func (d *Daemon) Services() ([]*servicestate.Service, error) { return d.records.Read(d.State.View()) }

// Job implements Cluster.
func (d *Daemon) Job(id ids.Job) (jobstate.Job, error) {
	j, err := d.State.View().Job(id)
	if errs.Has(err, errs.NotFound) {
		return jobstate.Job{}, nil
	}
	return j, err
}

// Output implements Cluster.
func (d *Daemon) Output(job ids.Job, tail *uint32) Output { return d.Home.TimedLog(job, tail) }

// Listen implements Cluster.
func (d *Daemon) Listen(ctx context.Context, job ids.Job) (net.Listener, error) {
	conn, err := d.Manager.ContainerMonitor(ctx, job, 0)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(monitorLimit))
	return monitor.EngineListener(conn)
}

// Sample implements Cluster.
func (d *Daemon) Sample(ctx context.Context, node ids.Node, req SampleRequest) (all map[ids.Job]Sample, err error) {
	_, err = d.RPC.Call(ctx, node, methodSample, req, nil, &all)
	return all, err
}

func (d *Daemon) serveSample(ctx context.Context, _ ids.Node, body, _ []byte) (any, []byte, error) {
	var req SampleRequest
	if err := wire.Unmarshal(body, &req); err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, monitorLimit)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	all := map[ids.Job]Sample{}
	for _, job := range req.Jobs {
		if d.Manager.ContainerStarted(job) {
			wg.Go(func() {
				if sample, err := d.sample(ctx, job, req.Usage); err == nil {
					mu.Lock()
					defer mu.Unlock()
					all[job] = sample
				}
			})
		}
	}
	wg.Wait()
	return all, nil, nil
}

func (d *Daemon) sample(ctx context.Context, job ids.Job, usage bool) (Sample, error) {
	if !usage {
		verdict, err := d.Manager.ContainerHealth(ctx, job)
		return Sample{Health: verdict.Condition}, err
	}
	cpu, memory, processes, err := d.Manager.ContainerUsage(job)
	s := sampleNode()
	s.CPU, s.Memory, s.Processes = cpu, uint64(memory), uint64(processes)
	return s, err
}

// sampleNode returns a Sample with the fields about this node.
func sampleNode() Sample {
	var info unix.Sysinfo_t
	var uptime unix.Timespec
	_, _ = unix.Sysinfo(&info), unix.ClockGettime(unix.CLOCK_BOOTTIME, &uptime) // both fail only for a bad pointer
	return Sample{NodeUptime: time.Duration(uptime.Nano()), NodeCPUs: uint32(runtime.NumCPU()), NodeMemory: uint64(info.Totalram) * uint64(info.Unit)}
}
