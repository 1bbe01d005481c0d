package node

import (
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	settings "github.com/unum-os/unum/internal/node/config"
)

// DefaultPort is where nodes listen for each other.
const DefaultPort = 7400

// Config is what a node is started with.
type Config struct {
	Dir      string            // the node's data: identity, metadata groups, blocks, job output
	Mount    string            // where the tree appears, /unum
	Socket   string            // the daemon's control socket
	Addr     string            // host:port that other nodes reach; AddrAuto, or empty on a new node: found out
	Peer     string            // host:port at which some other node of the cluster is; empty: where they were
	Hostname string            // shown to people
	Share    float64           // part of a machine shared with other nodes (a lab); 0: all of it
	Role     state.Role        // what Join asks to become; 0: what the token says
	Without  ids.Node          // the one other voter, gone for good: this node goes on alone; 0: nobody
	Labels   map[string]string // told to the record when the node is made
	Exe      string            // the light binary, whose shim starts jobs
	Metrics  string            // host:port for Prometheus; empty: none
	Settings []settings.Value  // what it was started with, to be shown
	Build    string            // what this program is: version and commit
	Log      *slog.Logger

	// JobOutput is how many bytes are kept of each stream of a detached job.
	JobOutput int64
	// JobsGroup is the control group (version 2) that holds the jobs' groups; empty: the root.
	JobsGroup string
	// Repair makes Join set a damaged node in Dir aside first.
	Repair bool
	// FS is the disk on which Dir lies, all of it but the output of jobs; nil: the
	// machine's.
	FS disk.FS
	// Clock gives the time of day by which certificates and tokens end and jobs
	// begin; nil: the machine's, or what ClockFile says.
	Clock clock.Clock
	// ClockFile, for a lab, holds the offsets of this process's clocks; see
	// clock.ParseShift. It may come and change while the node runs. Empty: none.
	ClockFile string

	shift *clock.Shifted // the Clock that follows ClockFile
	tick  time.Duration  // of the groups; tests are faster
	fold  time.Duration  // server.Config.FoldAfter; likewise
}

// ready fills in what is not set.
func (c *Config) ready() error {
	if c.FS == nil {
		c.FS = disk.Real
	}
	c.Hostname = plainText(c.Hostname)
	if c.Clock != nil {
		return nil
	}
	c.Clock = clock.Real
	if c.ClockFile == "" {
		return nil
	}
	c.shift = &clock.Shifted{}
	c.Clock = c.shift
	err := c.shift.Load(c.ClockFile)
	if errors.Is(err, fs.ErrNotExist) { // it may come later
		err = nil
	}
	return err
}

// Formats are the versions of what this program keeps and speaks. A data
// directory of another version is refused; nodes that speak another protocol do
// not connect.
type Formats struct {
	Data     int      `json:"data_directory"`
	Protocol []string `json:"protocol"`
}

// FormatVersions returns them.
func FormatVersions() Formats { return Formats{fileVersion, rpc.Protocols()} }

func (c *Config) path(parts ...string) string {
	return filepath.Join(append([]string{c.Dir}, parts...)...)
}

// The files of a node, below its directory.
const (
	fileNode   = "node.json"
	fileLeft   = "node.left" // what node.json becomes when the node has left
	fileNone   = "has-left"  // what that becomes when all else is gone: no cluster is founded here unasked
	fileLock   = "lock"      // held by whoever works on the directory
	fileCA     = "identity/ca.pem"
	fileCAKey  = "identity/ca.key" // the authority's, on voters that store
	fileCert   = "identity/node.pem"
	fileKey    = "identity/node.key"
	fileCSR    = "identity/node.csr"
	fileVolume = "identity/volume.key"

	dirIdentity  = "identity"
	dirGroups    = "groups"
	dirBlocks    = "blocks"
	dirKept      = "blocks.kept" // of a node that was set aside, for the next one here
	dirLost      = "lost"        // changes that lost sessions left
	fileFollowed = "followed"    // the jobs whose changes are noted, while there are any
)

// Exists reports whether dir holds a node. What cannot be looked at is an error:
// that there is none must be certain before one is made in its place.
func Exists(dir string) (bool, error) {
	c := Config{Dir: dir, FS: disk.Real}
	return c.has(fileNode)
}

func (c *Config) has(name string) (bool, error) {
	is, err := disk.Exists(c.FS, c.path(name))
	return is, errs.Wrap(err, "look for a node", c.path(name))
}

// RoleIn returns what the node in cfg.Dir is for; class NotFound if there is none.
func RoleIn(cfg Config) (state.Role, error) {
	if err := cfg.ready(); err != nil {
		return 0, err
	}
	d, err := cfg.loadFile()
	return d.Role, err
}

// lock takes the directory, which must exist, for this process alone.
func (c *Config) lock() (io.Closer, error) {
	l, err := disk.Lock(c.FS, c.path(fileLock))
	if errs.Has(err, errs.Busy) {
		return nil, &errs.Error{Op: "use the data directory", Subject: c.Dir, Class: errs.Busy, Err: err,
			Remedy: "stop that process, or give this node its own directory with --dir"}
	}
	return l, errs.Wrap(err, "use the data directory", c.Dir)
}

// prepare makes the data directory, takes it for this process, and removes what
// an unfinished attempt to make a node left in it. Only a node that was finished
// and started has blocks: where they are, all stays as it is. The caller lets go
// of the directory.
func (c *Config) prepare() (io.Closer, error) {
	const op = "create the data directory"
	if err := c.FS.MkdirAll(c.Dir, 0o711); err != nil { // programs reach their job's output below
		return nil, errs.Wrap(err, op, c.Dir)
	}
	if err := disk.Chmod(c.FS, c.Dir, 0o711); err != nil {
		return nil, errs.Wrap(err, op, c.Dir)
	}
	l, err := c.lock()
	if err != nil {
		return nil, err
	}
	if err := c.clear(); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

func (c *Config) clear() error {
	if was, err := c.has(fileNode); err != nil {
		return err
	} else if was { // made by another process, just now
		return errs.E(errs.Exists, "create a node in", c.Dir, "the directory already holds a node").WithRemedy("unum up")
	}
	if left, err := c.has(fileLeft); err != nil {
		return err
	} else if left { // and was cut off while it forgot
		if err := c.sweep(); err != nil {
			return errs.Wrap(err, "remove the state of the departed node from", c.Dir)
		}
	}
	if was, err := c.has(dirBlocks); err != nil {
		return err
	} else if was {
		return errs.E(errs.Corrupt, "create a node in", c.Dir, "the directory holds a node's blocks, but no %s", fileNode).
			WithRemedy("restore %s or, if it is lost: %s", c.path(fileNode), remedyRepair)
	}
	if err := c.FS.MkdirAll(c.path(dirIdentity), 0o700); err != nil {
		return errs.Wrap(err, "create the data directory", c.Dir)
	}
	// An earlier attempt may have made the directory and those above without living
	// to sync them. Where none of ours can be, there is nothing to sync.
	for d := filepath.Clean(c.Dir); ; d = filepath.Dir(d) {
		err := disk.SyncDir(c.FS, d)
		if d != filepath.Clean(c.Dir) && (errs.Has(err, errs.Permission) || errs.Has(err, errs.Invalid)) {
			err = nil
		}
		if err != nil {
			return errs.Wrap(err, "create the data directory", d)
		}
		if d == filepath.Dir(d) {
			break
		}
	}
	return errs.Wrap(c.FS.RemoveAll(c.path(dirGroups)), "clear an unfinished node", c.path(dirGroups))
}

// withdraw removes what prepare and a refused Join left in the data directory,
// and the directory itself if dir is set and nothing else is in it.
func (c *Config) withdraw(dir bool) error {
	gone := []string{c.path(fileKey), c.path(fileCSR), c.path(dirIdentity), c.path(fileLock)}
	if dir {
		gone = append(gone, c.Dir)
	}
	var failed error
	for _, p := range gone {
		if err := c.FS.Remove(p); err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTEMPTY) {
			failed = errors.Join(failed, err)
		}
	}
	return failed
}

// AddrAuto as a node's address has it found out, and follow that of its machine.
const AddrAuto = "auto"

// findsAddr reports whether a node that is made now finds out where it is.
func (c *Config) findsAddr() bool { return c.Addr == "" || c.Addr == AddrAuto }

// address returns where a node that is made now is reached, by way of to.
func (c *Config) address(to string) (string, error) {
	if c.findsAddr() {
		return address("", to)
	}
	return address(c.Addr, "")
}

// settle brings what a node remembers of addresses in line with what it was told at
// this start.
func (c *Config) settle(d *nodeFile) error {
	others := slices.Sorted(maps.Values(d.Peers))
	if d.Version < 5 { // it did not say who had given the address: one that would be found was
		first, err := address("", "")
		d.AddrFound = err == nil && first == d.Addr || slices.ContainsFunc(others, func(to string) bool {
			return net.JoinHostPort(source(to), strconv.Itoa(DefaultPort)) == d.Addr
		})
	}
	switch {
	case c.Addr == AddrAuto:
		d.AddrFound = true
	case c.Addr != "":
		addr, err := address(c.Addr, "")
		if err != nil {
			return err
		}
		d.Addr, d.AddrFound = addr, false
	}
	if d.AddrFound {
		d.Addr = relocated(d.Addr, others)
	}
	if c.Peer != "" {
		door, err := address(c.Peer, "")
		if err != nil {
			return err
		}
		d.Doors = withDoor(d.Doors, door)
	}
	return nil
}

// address completes an address: the host by which to is reached, and the port.
func address(addr, to string) (string, error) {
	if addr != "" {
		host, port, err := net.SplitHostPort(addr)
		if err != nil {
			host, port = addr, strconv.Itoa(DefaultPort)
		}
		if n, err := strconv.Atoi(port); host == "" || err != nil || n <= 0 || n > 65535 {
			return "", errs.E(errs.Invalid, "address", addr, "expected host:port")
		}
		return net.JoinHostPort(host, port), nil
	}
	port := strconv.Itoa(DefaultPort)
	if to != "" { // by the way to the other node; nothing is sent
		if c, err := net.Dial("udp", to); err == nil {
			defer c.Close()
			host, _, err := net.SplitHostPort(c.LocalAddr().String())
			if err == nil {
				return net.JoinHostPort(host, port), nil
			}
		}
	}
	as, err := net.InterfaceAddrs()
	if err != nil {
		return "", errs.Wrap(err, "find this machine's address", "")
	}
	for _, a := range as {
		if ip, ok := a.(*net.IPNet); ok && ip.IP.IsGlobalUnicast() && ip.IP.To4() != nil {
			return net.JoinHostPort(ip.IP.String(), port), nil
		}
	}
	return net.JoinHostPort("127.0.0.1", port), nil
}

// listenAddr is where to listen for an advertised address: on that port of all
// interfaces.
func listenAddr(addr string) string {
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		return addr
	}
	return ":" + port
}
