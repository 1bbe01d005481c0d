package jobapi

import (
	"io"
	"time"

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

	Format      int               `cbor:"9,keyasint,omitempty"`  // see ImageFormat; 0 if release 0.3 stored it without the following fields
	UserName    string            `cbor:"10,keyasint,omitempty"` // USER[:GROUP], from which User is derived
	StopSignal  int               `cbor:"11,keyasint,omitempty"` // 0: SIGTERM
	Healthcheck *ImageHealthcheck `cbor:"12,keyasint,omitempty"`
	Shell       []string          `cbor:"13,keyasint,omitempty"` // for CMD-SHELL; empty: /bin/sh -c

	Origin  string   `cbor:"20,keyasint,omitempty"` // "loaded" or "built"; "" for an image from a registry
	OnBuild []string `cbor:"21,keyasint,omitempty"` // instructions for builds that start from the image

	Labels  map[string]string `cbor:"173,keyasint,omitempty"`
	Exposed []string          `cbor:"174,keyasint,omitempty"` // PORT[/PROTOCOL]
}

// ImageFormat is the version of a stored image. Version 1 has volumes, health checks, set-ID bits and capabilities.
// Version 2 adds labels and exposed ports.
const ImageFormat = 2

// ImageHealthcheck is an image's HEALTHCHECK, with Docker's field names. Zero values mean Docker's defaults.
type ImageHealthcheck struct {
	Test          []string      `cbor:"1,keyasint,omitempty"` // NONE, CMD or CMD-SHELL, and the command
	Interval      time.Duration `cbor:"2,keyasint,omitempty"`
	Timeout       time.Duration `cbor:"3,keyasint,omitempty"`
	StartPeriod   time.Duration `cbor:"4,keyasint,omitempty"`
	StartInterval time.Duration `cbor:"5,keyasint,omitempty"`
	Retries       int           `cbor:"6,keyasint,omitempty"`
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
