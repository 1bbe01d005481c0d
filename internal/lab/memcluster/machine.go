package memcluster

import (
	"context"
	"log/slog"
	"net/netip"
	"path/filepath"
	"strings"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/node"
)

// diskSize is small, because the node fills a part of it with ballast.
const diskSize = 256 << 20

// Machine is a computer with a disk, on which daemons run one after the other.
type Machine struct {
	ID ids.Node

	cluster *Cluster
	addr    netip.Addr
	dir     string
	clock   clock.Shifted
	disk    *disk.Mem
	memory  *fusefs.Memory // outlives a daemon; nil without power
	mount   *Mount         // likewise
	daemon  *daemon        // nil while none runs
}

// daemon is one process.
type daemon struct {
	node    node.Headless
	sockets *sockets
	disk    *disk.Failing
	memory  *fusefs.Memory
	ctx     context.Context
	stop    context.CancelFunc
	dead    chan struct{} // closed before ctx ends
	cluster *Cluster
}

// Write logs, as long as the daemon lives.
func (d *daemon) Write(line []byte) (int, error) {
	select {
	case <-d.dead:
		return len(line), nil
	default:
	}
	d.cluster.logMu.Lock()
	defer d.cluster.logMu.Unlock()
	return d.cluster.log.Write(line)
}

func (m *Machine) address() string { return netip.AddrPortFrom(m.addr, members.DefaultPort).String() }

func (m *Machine) config(d *daemon) node.Config {
	d.cluster, d.disk = m.cluster, disk.NewFailing(m.disk, disk.Fault{})
	return node.Config{Dir: m.dir, Mount: filepath.Join(m.dir, "mnt"), Socket: filepath.Join(m.dir, "sock"), Exe: "/proc/self/exe",
		Addr: m.address(), Hostname: m.ID.String(), Log: slog.New(slog.NewTextHandler(d, nil)),
		FS: d.disk, Network: d.sockets, Clock: &m.clock, Memory: d.memory}
}

// Running reports whether a daemon runs.
func (m *Machine) Running() bool { return m.daemon != nil }

// Node returns the running daemon.
func (m *Machine) Node() node.Headless { return m.daemon.node }

// Mount returns the file system as programs see it until the machine loses power, or nil without power.
func (m *Machine) Mount() *Mount { return m.mount }

// Start starts a daemon, unless one runs. It first turns the power on if necessary.
func (m *Machine) Start() {
	c := m.cluster
	if m.Running() {
		return
	}
	var err error
	if m.mount == nil {
		m.memory, err = fusefs.NewMemory()
		c.must(err)
		m.mount = newMount()
		c.Network.change(func() { c.Network.off[m.addr] = false })
	}
	d := &daemon{sockets: &sockets{Network: c.Network, host: m.addr}, memory: m.memory, dead: make(chan struct{})}
	d.ctx, d.stop = context.WithCancel(context.Background())
	d.node, err = node.OpenHeadless(m.config(d))
	c.must(err)
	go func() {
		if err := d.node.Run(d.ctx); d.ctx.Err() == nil {
			c.t.Errorf("the daemon of %v has stopped: %v", m.ID, err)
		}
	}()
	m.daemon = d
	m.mount.attach(d)
}

// KillDaemon is SIGKILL. Programs keep their files, and their calls wait for the next daemon.
func (m *Machine) KillDaemon() {
	synctest.Wait()
	if !m.Running() {
		return
	}
	var err error
	m.disk = m.disk.Clone()
	m.memory, err = m.memory.Copy()
	m.cluster.must(err)
	m.endDaemon(false)
}

// PowerOff ends the daemon and all programs. The seed decides which unsynced data the disk keeps.
func (m *Machine) PowerOff(seed uint64) {
	synctest.Wait()
	if m.mount == nil {
		return
	}
	m.disk = m.disk.Crash(seed)
	m.mount.end()
	m.endDaemon(true)
	m.mount, m.memory = nil, nil
}

func (m *Machine) endDaemon(powerLost bool) {
	d := m.daemon
	if d == nil {
		m.cluster.Network.change(func() { m.cluster.Network.off[m.addr] = powerLost })
		return
	}
	m.daemon = nil
	m.mount.attach(nil)
	d.sockets.closeAll(powerLost)
	close(d.dead)
	d.stop()
}

// Cut separates the machine from all others, until heal is called.
func (m *Machine) Cut() (heal func()) {
	var heals []func()
	for _, other := range m.cluster.Others(m) {
		heals = append(heals, m.cluster.Network.Block(m, other), m.cluster.Network.Block(other, m))
	}
	return func() {
		for _, h := range heals {
			h()
		}
	}
}

// StallDisk makes the next sync of the running daemon's Raft log take so long. Other files are synced under mutexes.
func (m *Machine) StallDisk(d time.Duration) {
	if m.Running() {
		m.daemon.disk.Set(disk.Fault{Kinds: disk.OpSync, At: 1, Once: true, Do: func() { time.Sleep(d) },
			Spare: func(_ disk.Kind, path string) bool {
				return !strings.Contains(path, "raftlog") || !strings.HasSuffix(path, ".log")
			}})
	}
}

// ShiftClock sets by how much the machine's time of day is off.
func (m *Machine) ShiftClock(by time.Duration) { m.cluster.must(m.clock.Set(by, 0)) }
