package image

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/accounts"
	fileattrs "github.com/unum-os/unum/internal/job/rootfs/attrs"
)

// Source is a repository of a registry. Pull verifies all that it returns.
type Source interface {
	// Manifest returns a manifest or an index. Without a digest, it is the one that the reference names.
	Manifest(ctx context.Context, digest string) ([]byte, error)
	Blob(ctx context.Context, digest string) (io.ReadCloser, error)
}

// Progress describes a pull.
type Progress struct {
	Layer, Layers int   // Layer is 0 while another process may be pulling the same image
	Bytes, Total  int64 // downloaded, over all layers
	Unpacking     bool
}

// maxNesting bounds the indexes that lead to an image.
const maxNesting = 4

// Pull stores the image that ref names now, unless it is stored already, and returns its directory.
func Pull(ctx context.Context, src Source, store, ref, processor string, report func(Progress)) (string, error) {
	return (&pull{src: src, processor: processor, report: report}).runExplained(ctx, store, ref)
}

// Fetch is Pull, except that ref keeps its meaning in the store.
func Fetch(ctx context.Context, src Source, store, ref, processor string, report func(Progress)) (string, error) {
	return (&pull{src: src, processor: processor, report: report, unnamed: true}).runExplained(ctx, store, ref)
}

// runExplained is run with an error for the user.
func (p *pull) runExplained(ctx context.Context, store, ref string) (string, error) {
	dir, err := p.run(ctx, store, ref)
	if err != nil && ctx.Err() != nil {
		return "", errs.E(errs.Interrupted, "pull", ref, "%w", context.Cause(ctx))
	}
	return dir, errs.Wrap(err, "pull", ref)
}

// Complete adds what an Outdated image lacks. Its reference keeps its meaning.
func Complete(ctx context.Context, src Source, dir, ref, processor string) error {
	p := &pull{src: src, processor: processor, report: func(Progress) {}, stored: jobstate.ImageDigest(dir)}
	_, err := p.run(ctx, filepath.Dir(dir), ref)
	return err
}

type pull struct {
	stored    string // the digest to fetch instead of the reference's
	unnamed   bool   // the reference does not move
	src       Source
	processor string
	report    func(Progress)
	progress  Progress
}

func (p *pull) run(ctx context.Context, store, ref string) (string, error) {
	_, pinned, _ := strings.Cut(ref, "@")
	m, id, err := p.choose(ctx, digest.Digest(cmp.Or(p.stored, pinned)))
	if err != nil {
		return "", err
	}
	if err := Sweep(store); err != nil {
		return "", err
	}
	p.report(p.progress)
	lock, err := awaitLock(ctx, store, id.Encoded())
	if err != nil {
		return "", err
	}
	defer unlock(lock)
	clearWork(store, id.Encoded())
	work, dir := workName(store, id.Encoded()), pulledDir(store, id, p.processor)
	if err := os.Mkdir(work, 0o700); err != nil {
		return "", err
	}
	defer removeAll(work)
	if !isPulled(dir) || Outdated(dir) {
		u, err := p.unpack(ctx, m, work)
		if err == nil {
			err = u.publish(dir, lock)
		}
		if err != nil {
			return "", err
		}
	}
	if !p.unnamed {
		if err := setRef(dir, ref, p.processor, filepath.Join(work, "ref")); err != nil {
			return "", err
		}
	}
	return dir, syncDir(store)
}

// staged is a complete image in a work directory.
type staged struct {
	work    string // its directory "root" has the files
	config  []byte // an encoded jobapi.ImageConfig
	entries []fileattrs.Entry
}

// publish moves the image to dir. If that exists, jobs may use it, so it only gains attributes.
func (u *staged) publish(dir string, lock *os.File) error {
	work, root := u.work, filepath.Join(u.work, "root")
	if err := closeStore(filepath.Dir(dir)); err != nil {
		return err
	}
	if isDir(dir) {
		root = dir
	}
	list, err := keepAttributes(root, u.entries)
	if err == nil {
		err = errors.Join(unix.Syncfs(int(lock.Fd())), syncDir(root), lock.Sync()) // as in add
	}
	if err == nil {
		err = replaceFile(list, filepath.Join(work, "attrs"), dir+fileattrs.Suffix)
	}
	if err == nil {
		err = replaceFile(u.config, filepath.Join(work, "config"), dir+jobapi.ImageConfigSuffix)
	}
	if err == nil && !isDir(dir) {
		err = os.Rename(root, dir)
	}
	return err
}

func decodeBytes(b []byte, name string, v any) error {
	return decode(io.NewSectionReader(bytes.NewReader(b), 0, int64(len(b))), name, v)
}

// choose follows indexes to the manifest for the processor, and returns that with its digest.
func (p *pull) choose(ctx context.Context, want digest.Digest) (*manifest, digest.Digest, error) {
	for range maxNesting {
		b, err := p.src.Manifest(ctx, string(want))
		if err == nil && want != "" {
			err = verify(bytes.NewReader(b), "the manifest", want)
		}
		var m manifest
		if err == nil {
			err = decodeBytes(b, "the manifest", &m)
		}
		if err != nil {
			return nil, "", err
		}
		if m.Config.Digest != "" {
			return &m, digest.FromBytes(b), nil
		}
		ch := &choice{processor: p.processor, others: map[string]bool{}}
		platform := func(d v1.Descriptor) v1.Platform { return *cmp.Or(d.Platform, &v1.Platform{}) }
		ours := slices.DeleteFunc(m.Manifests, func(d v1.Descriptor) bool { return !ch.suits(platform(d)) })
		if len(ours) == 0 {
			return nil, "", ch.unsuitable()
		}
		want = slices.MinFunc(ours, func(a, b v1.Descriptor) int { return strings.Compare(platform(a).Variant, platform(b).Variant) }).Digest
		if err := checkDigest(want); err != nil {
			return nil, "", err
		}
	}
	return nil, "", refuse(errs.TooLarge, "the image has more than %d nested indexes", maxNesting)
}

// unsuitable explains why there is no image for the processor.
func (ch *choice) unsuitable() error {
	if len(ch.others) == 0 {
		return refuse(errs.NotSupported, "it is not a container image in the OCI or Docker schema 2 format")
	}
	names := slices.Sorted(maps.Keys(ch.others))
	return refuse(errs.NotSupported, "the image is for %.200q, but the command is for linux/%s", strings.Join(names, ", "), ch.processor)
}

// configuration fetches and checks that of a manifest.
func (p *pull) configuration(ctx context.Context, m *manifest) (c configuration, err error) {
	ch := &choice{processor: p.processor, others: map[string]bool{}}
	if !m.isImage() {
		return c, ch.unsuitable()
	}
	var b bytes.Buffer
	if err := p.fetch(ctx, &b, m.Config, maxJSON); err != nil {
		return c, errs.Wrap(err, "", "the configuration")
	}
	if err := decodeBytes(b.Bytes(), "the configuration", &c); err != nil {
		return c, err
	}
	if !ch.suits(c.Platform) {
		return c, ch.unsuitable()
	}
	return c, cmp.Or(c.checkLayers(len(m.Layers)), checkEnv(c.Config.Env))
}

// unpack downloads an image into a work directory.
func (p *pull) unpack(ctx context.Context, m *manifest, work string) (*staged, error) {
	conf, err := p.configuration(ctx, m)
	if err != nil {
		return nil, err
	}
	t, err := newTree(ctx, filepath.Join(work, "root"))
	if err != nil {
		return nil, err
	}
	defer t.close()
	for _, d := range m.Layers {
		p.progress.Layers++
		p.progress.Total += d.Size
	}
	for _, d := range m.Layers {
		p.progress.Layer++
		if err := p.lay(ctx, t, d); err != nil {
			return nil, errs.Wrap(err, "", fmt.Sprint("layer ", p.progress.Layer))
		}
	}
	return t.finishImage(work, &conf, "")
}

// finishImage completes the tree in a work directory, once it has all layers.
func (t *tree) finishImage(work string, conf *configuration, origin string) (_ *staged, err error) {
	if origin == Built {
		conf.restoreVolumes()
		conf.dropArguments()
	}
	c := &conf.Config
	volumes := slices.Sorted(maps.Keys(c.Volumes))
	for _, dir := range append(volumes, c.WorkingDir, "etc") {
		if _, err := t.find(dir, true); err != nil {
			return nil, err
		}
	}
	out := jobapi.ImageConfig{Entrypoint: c.Entrypoint, Cmd: c.Cmd, Env: c.Env, WorkingDir: c.WorkingDir, Size: t.bytes, Volumes: volumes,
		Format: jobapi.ImageFormat, UserName: c.User, Healthcheck: c.Healthcheck, Shell: c.Shell, OnBuild: c.OnBuild, Origin: origin,
		Labels: c.Labels, Exposed: slices.Sorted(maps.Keys(c.ExposedPorts))}
	if out.StopSignal, err = stopSignal(c.StopSignal); err != nil {
		return nil, err
	}
	if out.User, out.Home, err = accounts.Read(int(t.fd)).ForJob(c.User); err != nil {
		return nil, err
	}
	b, err := wire.Marshal(out)
	if err == nil && len(b) > jobapi.MaxImageConfig {
		err = refuse(errs.TooLarge, "the image's command, environment and labels exceed %d MiB", jobapi.MaxImageConfig>>20)
	}
	if err != nil {
		return nil, err
	}
	err = t.finish()
	return &staged{work, b, t.root.listed(nil)}, err
}

// lay downloads a layer to this machine's disk, because it must be verified before it is decoded.
func (p *pull) lay(ctx context.Context, t *tree, d v1.Descriptor) error {
	f, err := os.CreateTemp(TempDir(), "unum-layer-")
	if err != nil {
		return err
	}
	defer f.Close()
	if err := os.Remove(f.Name()); err != nil {
		return err
	}
	p.progress.Unpacking = false
	if err := p.fetch(ctx, io.MultiWriter(f, p), d, maxBytes); err != nil {
		return err
	}
	p.progress.Unpacking = true
	p.report(p.progress)
	return t.lay(io.NewSectionReader(f, 0, d.Size))
}

// Write counts downloaded bytes.
func (p *pull) Write(b []byte) (int, error) {
	p.progress.Bytes += int64(len(b))
	p.report(p.progress)
	return len(b), nil
}

// fetch copies a blob of at most limit bytes, and verifies it.
func (p *pull) fetch(ctx context.Context, w io.Writer, d v1.Descriptor, limit int64) error {
	if d.Size < 0 || d.Size > limit {
		return refuse(errs.TooLarge, "it claims %d bytes; the limit is %d", d.Size, limit)
	}
	if err := checkDigest(d.Digest); err != nil {
		return err
	}
	r, err := p.src.Blob(ctx, string(d.Digest))
	if err != nil {
		return err
	}
	defer r.Close()
	sum := d.Digest.Verifier()
	if n, err := io.CopyN(io.MultiWriter(w, sum), r, d.Size); err != nil {
		return fmt.Errorf("after %d of %d bytes: %w", n, d.Size, err)
	}
	if !sum.Verified() {
		return refuse(errs.Corrupt, "wrong digest: the registry sent other content than %s", d.Digest)
	}
	return nil
}
