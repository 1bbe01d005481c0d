package jobapi

import (
	"io"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/wire"
)

// Image asks for an image from a registry.
type Image struct {
	Ref        string
	Entrypoint *string // replaces the image's Entrypoint and Cmd; "": none
	Workdir    string  // replaces its WorkingDir
}

// ImageConfig says how the programs of an image run. It is stored beside the image's directory.
type ImageConfig struct {
	Entrypoint []string  `cbor:"1,keyasint,omitempty"`
	Cmd        []string  `cbor:"2,keyasint,omitempty"`
	Env        []string  `cbor:"3,keyasint,omitempty"`
	WorkingDir string    `cbor:"4,keyasint,omitempty"`
	User       idmap.IDs `cbor:"5,keyasint"` // counts only for root's jobs
	Home       string    `cbor:"6,keyasint"`
	Size       int64     `cbor:"7,keyasint"`           // bytes of the files in all layers
	Volumes    []string  `cbor:"8,keyasint,omitempty"` // directories whose content the image expects to last
}

// ImageConfigSuffix turns the path of an image's directory into that of its ImageConfig.
const ImageConfigSuffix = ".config"

// MaxImageConfig bounds an encoded ImageConfig, in bytes.
const MaxImageConfig = 1 << 20

// ReadImageConfig decodes a stored configuration.
func ReadImageConfig(r io.Reader) (c ImageConfig, err error) {
	b, err := io.ReadAll(io.LimitReader(r, MaxImageConfig))
	if err == nil {
		err = wire.Unmarshal(b, &c)
	}
	return c, err
}

// Paths in the root of a job with a writable layer. Only root can enter them.
const (
	LayerDir    = ".unum-layer"
	LayerUpper  = LayerDir + "/upper"  // the job's changes, in the format of overlayfs
	LayerMerged = LayerDir + "/merged" // the image with those changes, and without other mounts
)

// CRIUCache is where CRIU remembers the features of the running kernel.
const CRIUCache = "/run/criu.kdat"
