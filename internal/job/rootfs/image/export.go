package image

import (
	"archive/tar"
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/unum-os/unum/internal/job/jobapi"
	fileattrs "github.com/unum-os/unum/internal/job/rootfs/attrs"
)

// Config reads the configuration of a stored image.
func Config(dir string) (jobapi.ImageConfig, error) {
	f, err := os.Open(dir + jobapi.ImageConfigSuffix)
	if err != nil {
		return jobapi.ImageConfig{}, err
	}
	defer f.Close()
	return jobapi.ReadImageConfig(f)
}

// Export writes a stored image, as one layer, into an empty directory in the format of buildah's transport "dir".
// The same image always gives the same bytes, because buildah's layer cache depends on them.
func Export(ctx context.Context, dir, to string) error {
	const docker = "application/vnd.docker."
	c, err := Config(dir)
	if err != nil {
		return err
	}
	layer, err := writeBlob(to, docker+"image.rootfs.diff.tar", func(w io.Writer) error { return writeTar(ctx, dir, w) })
	if err != nil {
		return err
	}
	epoch := time.Unix(0, 0).UTC()
	config, err := writeBlob(to, docker+"container.image.v1+json", func(w io.Writer) error {
		return json.NewEncoder(w).Encode(map[string]any{"os": "linux", "architecture": processorOf(dir), "created": epoch,
			"config": dockerConfig(&c), "history": []v1.History{{Created: &epoch}},
			"rootfs": v1.RootFS{Type: "layers", DiffIDs: []digest.Digest{layer.Digest}}})
	})
	if err != nil {
		return err
	}
	manifest, err := json.Marshal(map[string]any{"schemaVersion": 2, "mediaType": docker + "distribution.manifest.v2+json",
		"config": config, "layers": []v1.Descriptor{layer}})
	return errors.Join(err, os.WriteFile(filepath.Join(to, "manifest.json"), manifest, 0o600),
		os.WriteFile(filepath.Join(to, "version"), []byte("Directory Transport Version: 1.1\n"), 0o600))
}

// VolumeLabel begins the names of the labels that stand for volumes during a build, and whose values are the directories.
// buildah 1.28 discards what RUN writes below a volume that it knows.
const VolumeLabel = "unum.build.volume."

// ArgumentVariable begins the names of the environment variables that pass arguments from one stage of a build to the next.
const ArgumentVariable = "unum_inherited_"

// dropArguments removes a built image's variables with the prefix ArgumentVariable.
func (conf *configuration) dropArguments() {
	conf.Config.Env = slices.DeleteFunc(conf.Config.Env, func(pair string) bool { return strings.HasPrefix(pair, ArgumentVariable) })
}

// restoreVolumes turns a built image's labels with the prefix VolumeLabel back into volumes.
func (conf *configuration) restoreVolumes() {
	c := &conf.Config
	if c.Volumes == nil {
		c.Volumes = map[string]struct{}{}
	}
	for name, dir := range c.Labels {
		if strings.HasPrefix(name, VolumeLabel) {
			if delete(c.Labels, name); dir != "" {
				c.Volumes[dir] = struct{}{}
			}
		}
	}
}

// dockerConfig is the reverse of what finishImage keeps of a configuration.
func dockerConfig(c *jobapi.ImageConfig) any {
	var conf configuration
	o := &conf.Config
	o.Env, o.Entrypoint, o.Cmd, o.User, o.WorkingDir = c.Env, c.Entrypoint, c.Cmd, c.UserName, c.WorkingDir
	o.Healthcheck, o.Shell, o.OnBuild = c.Healthcheck, c.Shell, c.OnBuild
	o.Labels, o.ExposedPorts = map[string]string{}, map[string]struct{}{}
	maps.Copy(o.Labels, c.Labels)
	for i, dir := range c.Volumes {
		o.Labels[VolumeLabel+"base."+strconv.Itoa(i)] = dir
	}
	for _, port := range c.Exposed {
		o.ExposedPorts[port] = struct{}{}
	}
	if c.StopSignal != 0 {
		o.StopSignal = strconv.Itoa(c.StopSignal)
	}
	return o
}

// writeBlob creates a file that is named after its digest.
func writeBlob(dir, mediaType string, write func(io.Writer) error) (v1.Descriptor, error) {
	f, err := os.CreateTemp(dir, "")
	if err != nil {
		return v1.Descriptor{}, err
	}
	sum := digest.SHA256.Digester()
	w := bufio.NewWriterSize(io.MultiWriter(f, sum.Hash()), piece)
	if err = write(w); err == nil {
		err = w.Flush()
	}
	size, seekErr := f.Seek(0, io.SeekCurrent)
	return v1.Descriptor{MediaType: mediaType, Digest: sum.Digest(), Size: size},
		errors.Join(err, seekErr, f.Close(), os.Rename(f.Name(), filepath.Join(dir, sum.Digest().Encoded())))
}

// writeTar archives an image's files with the owners, set-ID bits and capabilities of its list of attributes.
func writeTar(ctx context.Context, dir string, w io.Writer) error {
	list, err := os.ReadFile(dir + fileattrs.Suffix)
	if err != nil {
		return err
	}
	stated, err := fileattrs.ByPath(list)
	if err != nil {
		return err
	}
	out, firstNames := tar.NewWriter(w), map[uint64]string{}
	err = filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err = errors.Join(err, ctx.Err()); err != nil || path == dir {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		st := info.Sys().(*syscall.Stat_t)
		h := &tar.Header{Name: path[len(dir)+1:], Mode: int64(st.Mode & 0o1777), ModTime: info.ModTime().Truncate(time.Second)}
		if a, ok := stated[h.Name]; ok {
			h.Uid, h.Gid, h.Mode = int(a.UID), int(a.GID), int64(a.Mode)
			if a.Capabilities != "" {
				h.PAXRecords = map[string]string{"SCHILY.xattr." + fileattrs.CapabilityName: a.Capabilities}
			}
		}
		switch first, linked := firstNames[st.Ino]; {
		case e.IsDir():
			h.Typeflag, h.Name = tar.TypeDir, h.Name+"/"
		case e.Type() == fs.ModeSymlink:
			h.Typeflag = tar.TypeSymlink
			h.Linkname, err = os.Readlink(path)
		case !e.Type().IsRegular():
			h.Typeflag = tar.TypeFifo // the store has no other type
		case linked:
			h.Typeflag, h.Linkname = tar.TypeLink, first
		default:
			if h.Typeflag, h.Size = tar.TypeReg, info.Size(); st.Nlink > 1 {
				firstNames[st.Ino] = h.Name
			}
		}
		if err = errors.Join(err, out.WriteHeader(h)); err != nil || h.Size == 0 {
			return err
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		_, err = io.Copy(out, f)
		return err
	})
	if err != nil {
		return err
	}
	return out.Close()
}
