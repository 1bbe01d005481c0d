package jobstate

import (
	"encoding/csv"
	"fmt"
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/units"
)

// MountKind says what a mount's source is.
type MountKind string

// The kinds, named as in Docker.
const (
	BindMount   MountKind = "bind"   // a path
	VolumeMount MountKind = "volume" // a named directory of its owner's in the shared file system
	TmpfsMount  MountKind = "tmpfs"
)

// Mount is a file or directory that a job sees in its image. Package mounts has the rules.
type Mount struct {
	Kind     MountKind `cbor:"1,keyasint"`
	Source   string    `cbor:"2,keyasint,omitempty"` // a volume without one is named after its service and target
	Target   string    `cbor:"3,keyasint"`
	ReadOnly bool      `cbor:"4,keyasint,omitempty"`

	Create bool `cbor:"5,keyasint,omitempty"` // a missing path or Subpath is created

	Subpath string `cbor:"6,keyasint,omitempty"` // within a volume
	NoCopy  bool   `cbor:"7,keyasint,omitempty"` // the source is not filled from the image

	Size int64  `cbor:"8,keyasint,omitempty"` // bytes of a tmpfs; 0: the kernel's default
	Mode uint32 `cbor:"9,keyasint,omitempty"` // of a tmpfs; 0: 1777
	Exec bool   `cbor:"10,keyasint,omitempty"`
	UID  uint32 `cbor:"11,keyasint,omitempty"` // of a tmpfs, in the image's numbers
	GID  uint32 `cbor:"12,keyasint,omitempty"`

	// Revision identifies the files that were copied into the source, so that an edit makes a new version of a service.
	Revision string `cbor:"13,keyasint,omitempty"`
}

// String returns the long form of --mount.
func (m Mount) String() string {
	var fields []string
	add := func(set bool, format string, args ...any) {
		if set {
			fields = append(fields, fmt.Sprintf(format, args...))
		}
	}
	add(true, "type=%s", m.Kind)
	add(m.Source != "", "source=%s", m.Source)
	add(m.Subpath != "", "subpath=%s", m.Subpath)
	add(true, "target=%s", m.Target)
	add(m.ReadOnly, "readonly")
	add(m.Create, "create")
	add(m.NoCopy, "nocopy")
	add(m.Size != 0, "size=%v", units.Size(m.Size))
	add(m.Mode != 0, "mode=%o", m.Mode)
	add(m.Exec, "exec")
	add(m.UID != 0, "uid=%d", m.UID)
	add(m.GID != 0, "gid=%d", m.GID)
	add(m.Revision != "", "revision=%s", m.Revision)
	var b strings.Builder
	_ = csv.NewWriter(&b).WriteAll([][]string{fields}) // a Builder does not fail
	return strings.TrimSuffix(b.String(), "\n")
}

// Pin returns the only node that can run a job with this root, or 0. r may be nil.
func (r *Root) Pin() ids.Node {
	if r == nil {
		return 0
	}
	return r.Host
}
