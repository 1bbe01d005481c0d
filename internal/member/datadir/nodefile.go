package datadir

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/hostfs"
)

// Info is the content of node.json. That file is written last when a node is created, so it exists only if all
// others do.
type Info struct {
	Version int        `json:"version"`
	Sum     string     `json:"sum,omitempty"` // CRC-32C of the file with sumBlank in this place
	Cluster string     `json:"cluster"`
	Node    ids.Node   `json:"node"`
	Role    state.Role `json:"role"`
	Addr    string     `json:"addr"`
	// AddrFound says that Addr was found out, and follows the machine's; else a person gave it.
	AddrFound bool `json:"addr_found,omitempty"`
	// Seeds are addresses of other nodes that a user has given. Host names stay unresolved.
	Seeds    []string          `json:"doors,omitempty"`
	Founding bool              `json:"founding,omitempty"` // the cluster state is not initialized yet
	Peers    map[string]string `json:"peers,omitempty"`    // the last known addresses of the storage nodes
	// Revision is that of the cluster state when Peers was saved, on a node without a replica.
	Revision uint64 `json:"revision,omitempty"`
	// Access is who besides root may use this node's disk from others.
	Access hostfs.Access `json:"disk_access,omitzero"`
	// Lost are the nodes that a recovery has declared lost. This node refuses them.
	Lost []ids.Node `json:"lost,omitempty"`
}

// NodeFile is node.json of a running node. The exported fields never change; the rest is replaced atomically,
// after the file.
type NodeFile struct {
	Cluster string
	Node    ids.Node
	Role    state.Role

	dir      Dir
	changing sync.Mutex
	now      atomic.Pointer[Info]
}

// NewNodeFile returns the NodeFile for d, which was loaded from dir.
func NewNodeFile(dir Dir, d Info) *NodeFile {
	r := &NodeFile{Cluster: d.Cluster, Node: d.Node, Role: d.Role, dir: dir}
	r.now.Store(&d)
	return r
}

// Info returns the current content. Callers must not modify its maps and slices.
func (r *NodeFile) Info() Info { return *r.now.Load() }

// Addr returns the address at which other nodes reach this one.
func (r *NodeFile) Addr() string { return r.now.Load().Addr }

// Fenced reports whether a recovery has declared p lost.
func (r *NodeFile) Fenced(p ids.Node) bool { return slices.Contains(r.now.Load().Lost, p) }

// Update applies f to a copy of the content, saves the copy and makes it current.
func (r *NodeFile) Update(f func(*Info)) error {
	r.changing.Lock()
	defer r.changing.Unlock()
	d := r.Info()
	f(&d)
	if err := r.dir.SaveInfo(d); err != nil {
		return err
	}
	r.now.Store(&d)
	return nil
}

const (
	// Version is the newest format of the whole data directory. docs/internals/formats.md lists them all.
	Version = 9
	// ClientFormat is the format of a client node's directory. It does not follow the cluster's version, so that a client
	// can return to the previous release at any time.
	ClientFormat = 7
	// firstFormat is that of the first release.
	firstFormat = 4
	// formatOffset is the difference between a cluster version and its format.
	formatOffset = Version - int(clusterversion.Newest)

	sumBlank = "--------"
	sumKey   = `"sum": "`
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func sumOf(b []byte) string { return fmt.Sprintf("%08x", crc32.Checksum(b, castagnoli)) }

// FormatFor returns the format of a server node's or witness's directory at a cluster version that this binary supports.
// The releases that lack that version refuse the format.
func FormatFor(v clusterversion.Version) int { return int(v) + formatOffset }

// ClusterVersion returns the cluster version that a release must support to run on the directory.
func (d Info) ClusterVersion() clusterversion.Version {
	return clusterversion.Version(max(d.Version-formatOffset, int(clusterversion.Oldest)))
}

// Encode returns the content of the file, with its checksum.
func (d Info) Encode() ([]byte, error) {
	d.Sum = sumBlank
	b, err := json.MarshalIndent(d, "", "  ")
	if err != nil {
		return nil, err
	}
	b = append(b, '\n')
	return bytes.Replace(b, []byte(sumKey+sumBlank), []byte(sumKey+sumOf(b)), 1), nil
}

// DecodeInfo parses node.json. Errors: Corrupt, or NotSupported for a format that this program cannot read.
func DecodeInfo(b []byte) (Info, error) {
	var d Info
	bad := func(f string, a ...any) (Info, error) { return Info{}, errs.E(errs.Corrupt, "", "", f, a...) }
	if err := json.Unmarshal(b, &d); err != nil {
		return bad("%v", err)
	}
	blank := bytes.Replace(b, []byte(sumKey+d.Sum), []byte(sumKey+sumBlank), 1)
	if sum := sumOf(blank); sum != d.Sum {
		return bad("its checksum is %s, but %q is recorded: the file was damaged or modified", sum, d.Sum)
	}
	switch {
	case d.Version > Version:
		return d, errs.E(errs.NotSupported, "", "", "written by a later version of unum: format %d, this version supports %d", d.Version, Version).
			WithRemedy("install the version of unum that last ran on this node (unum version shows the current one), or a later one")
	case d.Version < firstFormat || d.Node == 0 || d.Cluster == "" || d.Role < state.RoleStore || d.Role > state.RoleWitness:
		return bad("the file does not identify a node")
	}
	return d, nil
}

// LoadInfo reads node.json. Errors: NotFound if the directory holds no node, and those of DecodeInfo.
func (dir Dir) LoadInfo() (Info, error) {
	b, err := pki.Load(dir.FS, dir.Join(FileNode))
	if errors.Is(err, fs.ErrNotExist) {
		return Info{}, errs.E(errs.NotFound, "start", dir.Path, "there is no node here").WithRemedy("unum up creates a new cluster; unum join ADDR TOKEN joins one")
	}
	if err != nil {
		return Info{}, errs.Wrap(err, "start", dir.Path)
	}
	d, err := DecodeInfo(b)
	if err != nil {
		return d, dir.Damaged(FileNode, err)
	}
	return d, nil
}

// SaveInfo replaces node.json atomically.
func (dir Dir) SaveInfo(d Info) error {
	b, err := d.Encode()
	if err != nil {
		return err
	}
	return disk.Replace(dir.FS, dir.Join(FileNode), b)
}

// EncodeKey appends a checksum to the volume key. A damaged key would otherwise look valid, and no block would
// be found with it.
func EncodeKey(key [32]byte) []byte {
	return append(key[:], sumOf(key[:])...)
}

// DecodeKey parses the result of EncodeKey, or the bare key that a joining node is sent.
func DecodeKey(b []byte) (key [32]byte, err error) {
	switch len(b) {
	case 40:
		if want := sumOf(b[:32]); string(b[32:]) != want {
			return key, errs.E(errs.Corrupt, "", "", "its checksum is %s, but %q is recorded", want, b[32:])
		}
	case 32:
	default:
		return key, errs.E(errs.Corrupt, "", "", "the file has %d bytes, expected 40", len(b))
	}
	copy(key[:], b)
	return key, nil
}
