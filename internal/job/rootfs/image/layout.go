package image

import (
	"archive/tar"
	"cmp"
	"context"
	_ "crypto/sha256" // package digest offers only the hashes that are linked in
	_ "crypto/sha512"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"strings"

	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/beneath"
)

const (
	// maxJSON bounds an index, a manifest or a configuration of an image, in bytes, as registries do.
	maxJSON = 4 << 20
	// maxMembers is how many files of an archive are noted in case that it is an image.
	maxMembers = 1 << 16
	// maxMemberName is the longest name of such a file, in bytes: a blob's has 141 at most.
	maxMemberName = 255
	// maxManifests bounds the indexes and manifests that are read in the search for this processor's image.
	maxManifests = 256
	// maxLayers bounds the layers of an image; docker's own bound is 127.
	maxLayers = 512
)

// dockerFile lists the images that docker save wrote.
const dockerFile = "manifest.json"

// A catalogue says where the files of an archive are.
type catalogue struct {
	tar        *io.SectionReader
	compressed bool
	members    map[string]member
	saved      tarball.Manifest // what dockerFile says, if it is docker's
	visits     int              // of indexes and manifests
}

// A member is a file in a tar, or a link to one.
type member struct {
	at, size int64
	link     string
}

// A layer is an archive whose digest is right; name is for errors.
type layer struct {
	name    string
	content *io.SectionReader
}

// A manifest is an image's manifest, or an index if it has no Config. The media type need not say which.
type manifest struct {
	v1.Manifest
	Manifests []v1.Descriptor
}

// An image is what a root is made of: layers, the lowest first, and a configuration.
type image struct {
	layers []layer
	conf   *configuration
	id     digest.Digest // of the configuration
}

// A configuration is the part of v1.Image that is used, so that an odd date or history does not make an image unusable.
type configuration struct {
	v1.Platform
	Config struct {
		Env, Entrypoint, Cmd []string
		User, WorkingDir     string
		Volumes              map[string]struct{}
		ExposedPorts         map[string]struct{}
		Labels               map[string]string
		StopSignal           string
		Healthcheck          *jobapi.ImageHealthcheck
		Shell, OnBuild       []string
	}
	RootFS v1.RootFS
}

// survey reads a whole archive, so that a bad one is refused before anything is written.
func survey(ctx context.Context, content *io.SectionReader) (*catalogue, error) {
	s, err := decompressed(ctx, content)
	if err != nil {
		return nil, err
	}
	defer s.close()
	c := &catalogue{tar: content, compressed: s.compressed, members: map[string]member{}}
	empty := true
	err = entries(s, false, func(name string, h *tar.Header, r io.Reader) error {
		empty = empty && name == "."
		if len(name) > maxMemberName || len(h.Linkname) > maxMemberName || len(c.members) >= maxMembers && name != v1.ImageLayoutFile && name != v1.ImageIndexFile {
			return nil
		}
		name = strings.Clone(name) // it may be a part of a long header
		switch h.Typeflag {
		case tar.TypeSymlink:
			c.members[name] = member{link: path.Join(path.Dir(name), h.Linkname)}
		case tar.TypeLink:
			c.members[name] = member{link: path.Join(".", h.Linkname)}
		case tar.TypeReg:
			c.members[name] = member{at: s.at, size: h.Size}
			if name == dockerFile && json.NewDecoder(io.LimitReader(r, maxJSON)).Decode(&c.saved) != nil {
				c.saved = nil // a root may have a file of that name
			}
		}
		return nil
	})
	if err == nil && empty {
		err = refuse(errs.Invalid, "the archive is empty")
	}
	return c, err
}

func (c *catalogue) has(name string) bool {
	_, ok := c.members[name]
	return ok
}

func (c *catalogue) isSaved() bool { return len(c.saved) > 0 && c.saved[0].Config != "" }
func (c *catalogue) isImage() bool { return c.has(v1.ImageLayoutFile) || c.isSaved() }

// layoutBelow returns the directory that has all the archive's files, if those are an image's; else "".
func (c *catalogue) layoutBelow() (dir string) {
	for name := range c.members {
		top, _, _ := strings.Cut(name, "/")
		if dir = cmp.Or(dir, top); top != dir || !c.has(dir+"/"+v1.ImageLayoutFile) {
			return ""
		}
	}
	return dir
}

// spool decompresses the archive into a file without a name, for its members are needed in another order than they have.
func (c *catalogue) spool(ctx context.Context, name string) (*os.File, error) {
	s, err := decompressed(ctx, c.tar)
	if err != nil {
		return nil, err
	}
	defer s.close()
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	n, err := io.Copy(f, s)
	if err = errors.Join(err, os.Remove(name)); err != nil {
		f.Close()
		return nil, err
	}
	c.tar = io.NewSectionReader(f, 0, n)
	return f, nil
}

// file returns a member's content.
func (c *catalogue) file(name string) (*io.SectionReader, error) {
	m, ok := c.members[path.Clean(name)]
	for i := 0; ok && m.link != "" && i < beneath.MaxLinks; i++ {
		m, ok = c.members[m.link]
	}
	if !ok || m.link != "" {
		return nil, refuse(errs.Corrupt, "the image lacks %.200q", name)
	}
	return io.NewSectionReader(c.tar, m.at, m.size), nil
}

func blobPath(d v1.Descriptor) string {
	return path.Join(v1.ImageBlobsDir, d.Digest.Algorithm().String(), d.Digest.Encoded())
}

// blob returns what a descriptor points to, verified.
func (c *catalogue) blob(ctx context.Context, d v1.Descriptor) (*io.SectionReader, error) {
	if err := checkDigest(d.Digest); err != nil {
		return nil, err
	}
	name := blobPath(d)
	f, err := c.file(name)
	if err != nil {
		return nil, err
	}
	if f.Size() != d.Size {
		return nil, refuse(errs.Corrupt, "%s has %d bytes, and the image says %d", name, f.Size(), d.Size)
	}
	return f, verify(reading(ctx, f), name, d.Digest)
}

// checkDigest must accept a digest before its methods are called, because they panic on a malformed one.
func checkDigest(d digest.Digest) error {
	if d.Validate() != nil || d.Algorithm() != digest.SHA256 && d.Algorithm() != digest.SHA512 {
		return refuse(errs.Corrupt, "%.200q is not a digest in sha256 or sha512 form", d)
	}
	return nil
}

func verify(r io.Reader, name string, want digest.Digest) error {
	if err := checkDigest(want); err != nil {
		return err
	}
	got, err := want.Algorithm().FromReader(r)
	if err == nil && got != want {
		return refuse(errs.Corrupt, "%.200q has a wrong digest: the image says %.19s, but the content has %.12s", name, want, got.Encoded())
	}
	return err
}

func decode(f *io.SectionReader, name string, v any) error {
	if f.Size() > maxJSON {
		return refuse(errs.TooLarge, "%.200q is larger than %d MiB", name, maxJSON>>20)
	}
	b := make([]byte, f.Size())
	if _, err := io.ReadFull(f, b); err != nil {
		return damaged(err)
	}
	if err := json.Unmarshal(b, v); err != nil {
		return refuse(errs.Corrupt, "%.200q is damaged: %w", name, err)
	}
	return nil
}

func (c *catalogue) decodeBlob(ctx context.Context, d v1.Descriptor, v any) error {
	f, err := c.blob(ctx, d)
	if err != nil {
		return err
	}
	return decode(f, d.Digest.String(), v)
}

// A choice collects the images of an archive, to find the one that runs here.
type choice struct {
	ours      map[digest.Digest]func() (*image, error) // by their configuration's digest; only of the lowest variant
	missing   error                                    // the first blob that a suitable image lacks
	processor string
	variant   string
	others    map[string]bool
}

// suits reports whether programs for p run on the processor, and notes it if not. What an image does not say is not held against it.
func (ch *choice) suits(p v1.Platform) bool {
	is := cmp.Or(p.OS, "linux") == "linux" && cmp.Or(p.Architecture, ch.processor) == ch.processor
	if !is && p.OS != "unknown" { // that is a signature or the like
		ch.others[fmt.Sprintf("%.20s/%.20s", cmp.Or(p.OS, "linux"), p.Architecture)] = true
	}
	return is
}

// offer adds an image. The lowest variant of a processor is the one that every node can run.
// An index may list one image several times, with differently compressed layers: the first counts.
func (ch *choice) offer(id digest.Digest, variant string, conf *configuration, layers func() ([]layer, error)) {
	if len(ch.ours) == 0 || variant < ch.variant {
		ch.ours, ch.variant = map[digest.Digest]func() (*image, error){}, variant
	}
	if variant == ch.variant && ch.ours[id] == nil {
		ch.ours[id] = func() (*image, error) {
			list, err := layers()
			return &image{list, conf, id}, err
		}
	}
}

// lacks reports whether one of the blobs is not in the archive, and notes it. An index may list images that were never pulled.
func (c *catalogue) lacks(ch *choice, list ...v1.Descriptor) bool {
	for _, d := range list {
		if checkDigest(d.Digest) != nil {
			continue // blob refuses it
		}
		if _, err := c.file(blobPath(d)); err != nil {
			ch.missing = cmp.Or(ch.missing, err)
			return true
		}
	}
	return false
}

// choose returns the image for a processor.
func (c *catalogue) choose(ctx context.Context, processor string) (_ *image, err error) {
	ch := &choice{processor: processor, others: map[string]bool{}}
	if c.has(v1.ImageLayoutFile) {
		err = c.searchLayout(ctx, ch)
	}
	if len(ch.ours) == 0 && c.isSaved() { // some releases of docker write a layout that is of no use beside it
		err = c.searchSaved(ctx, ch, c.saved)
	}
	if err != nil {
		return nil, err
	}
	return ch.only()
}

// only returns the one image that the search has found.
func (ch *choice) only() (*image, error) {
	if len(ch.ours) > 1 {
		return nil, refuse(errs.Invalid, "the archive holds %d images for linux/%s", len(ch.ours), ch.processor).WithRemedy("an archive that holds only one of them")
	}
	for _, read := range ch.ours {
		return read()
	}
	if ch.missing != nil {
		return nil, ch.missing
	}
	if len(ch.others) > 0 {
		return nil, ch.unsuitable()
	}
	return nil, refuse(errs.Invalid, "the archive lists no image")
}

func (c *catalogue) searchLayout(ctx context.Context, ch *choice) error {
	list, err := c.topIndex()
	if err != nil {
		return err
	}
	return c.searchIndex(ctx, ch, list)
}

// topIndex returns what an OCI layout lists.
func (c *catalogue) topIndex() ([]v1.Descriptor, error) {
	f, err := c.file(v1.ImageIndexFile)
	if err != nil {
		return nil, err
	}
	var index v1.Index
	err = decode(f, v1.ImageIndexFile, &index)
	return index.Manifests, err
}

func (c *catalogue) searchIndex(ctx context.Context, ch *choice, list []v1.Descriptor) error {
	for _, d := range list {
		platform := *cmp.Or(d.Platform, &v1.Platform{})
		// The blobs of other platforms need not be there.
		if kind := types.MediaType(d.MediaType); !ch.suits(platform) || kind != "" && !kind.IsIndex() && !kind.IsImage() {
			continue
		}
		if c.visits++; c.visits > maxManifests {
			return refuse(errs.TooLarge, "the archive has more than %d manifests", maxManifests)
		}
		if c.lacks(ch, d) {
			continue
		}
		var m manifest
		if err := c.decodeBlob(ctx, d, &m); err != nil {
			return err
		}
		if m.Config.Digest == "" {
			if err := c.searchIndex(ctx, ch, m.Manifests); err != nil {
				return err
			}
			continue
		}
		if !m.isImage() || c.lacks(ch, m.Config) {
			continue
		}
		var conf configuration
		if err := c.decodeBlob(ctx, m.Config, &conf); err != nil {
			return err
		}
		if err := conf.checkLayers(len(m.Layers)); err != nil {
			return err
		}
		if ch.suits(conf.Platform) && !c.lacks(ch, m.Layers...) {
			ch.offer(m.Config.Digest, cmp.Or(platform.Variant, conf.Variant), &conf, func() ([]layer, error) { return c.blobLayers(ctx, m.Layers) })
		}
	}
	return nil
}

// isImage tells a container image from another artefact, such as a signature or a chart. The media type may be missing.
func (m *manifest) isImage() bool {
	return m.Config.MediaType == "" || types.MediaType(m.Config.MediaType).IsConfig()
}

// checkLayers refuses an image with n layers if that is too many, or fewer than its configuration names.
func (c *configuration) checkLayers(n int) error {
	if n > maxLayers {
		return refuse(errs.TooLarge, "the image has more than %d layers", maxLayers)
	} else if len(c.RootFS.DiffIDs) > n {
		return c.wrongLayerCount(n)
	}
	return nil
}

func (c *configuration) wrongLayerCount(n int) error {
	return refuse(errs.Corrupt, "the image has %d layers but %d layer digests", n, len(c.RootFS.DiffIDs))
}

func (c *catalogue) blobLayers(ctx context.Context, list []v1.Descriptor) (layers []layer, err error) {
	for i, d := range list {
		f, err := c.blob(ctx, d)
		if err != nil {
			return nil, err
		}
		layers = append(layers, layer{fmt.Sprint("layer ", i+1), f})
	}
	return layers, nil
}

// searchSaved reads the form that docker save had before it took OCI's, and podman has.
func (c *catalogue) searchSaved(ctx context.Context, ch *choice, list tarball.Manifest) error {
	if len(list) > maxManifests {
		return refuse(errs.TooLarge, "the archive has more than %d manifests", maxManifests)
	}
	for _, s := range list {
		f, err := c.file(s.Config)
		if err != nil {
			return err
		}
		// Only its name says what the configuration's digest is.
		want := digest.NewDigestFromEncoded(digest.SHA256, strings.TrimPrefix(strings.TrimSuffix(path.Base(s.Config), ".json"), "sha256:"))
		if checkDigest(want) == nil {
			if err := verify(reading(ctx, f), s.Config, want); err != nil {
				return err
			}
		}
		var conf configuration
		if err := decode(f, s.Config, &conf); err != nil {
			return err
		}
		if err := conf.checkLayers(len(s.Layers)); err != nil {
			return err
		}
		if len(conf.RootFS.DiffIDs) != len(s.Layers) {
			return conf.wrongLayerCount(len(s.Layers))
		}
		if ch.suits(conf.Platform) {
			id, err := digest.FromReader(reading(ctx, f))
			if err != nil {
				return err
			}
			ch.offer(id, conf.Variant, &conf, func() ([]layer, error) { return c.savedLayers(ctx, s.Layers, conf.RootFS.DiffIDs) })
		}
	}
	return nil
}

// savedLayers verifies layers whose digests are of what they decompress to.
func (c *catalogue) savedLayers(ctx context.Context, names []string, digests []digest.Digest) (layers []layer, err error) {
	for i, name := range names {
		f, err := c.file(name)
		if err != nil {
			return nil, err
		}
		l := layer{fmt.Sprint("layer ", i+1), f}
		if err := l.verifyTar(ctx, name, digests[i]); err != nil {
			return nil, err
		}
		layers = append(layers, l)
	}
	return layers, nil
}

// verifyTar checks the digest of what a layer decompresses to.
func (l layer) verifyTar(ctx context.Context, name string, want digest.Digest) error {
	s, err := decompressed(ctx, l.content)
	if err == nil {
		err = verify(s, name, want)
		s.close()
	}
	return errs.Wrap(err, "", l.name)
}
