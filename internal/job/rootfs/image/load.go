package image

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/google/go-containerregistry/pkg/v1/tarball"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/unum-os/unum/internal/base/errs"
)

// containerdName is the annotation in which Docker and containerd keep an image's full name.
const containerdName = "io.containerd.image.name"

// Loader stores the images of an archive, which is the output of docker save or an OCI layout.
type Loader struct {
	Store, Processor string
	Origin           string // Loaded or Built
	// Refs receives the names that the archive gives to each of its images, and replaces them with references.
	Refs func(names [][]string) error
}

// Named is an image of an archive.
type Named struct {
	Dir  string
	Refs []string
}

// Load reads an archive, which may be a pipe. The store does not change unless all images of the archive are sound.
func (l Loader) Load(ctx context.Context, archive *os.File) ([]Named, error) {
	list, err := l.load(ctx, archive)
	if err != nil && ctx.Err() != nil {
		return nil, errs.E(errs.Interrupted, "", "", "%w", context.Cause(ctx))
	}
	return list, err
}

func (l Loader) load(ctx context.Context, archive *os.File) ([]Named, error) {
	scratch, err := os.MkdirTemp(TempDir(), "unum-load-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(scratch)
	content, err := randomAccess(ctx, archive, scratch)
	if err != nil {
		return nil, err
	}
	if content != archive {
		defer content.Close()
	}
	c, err := surveyImages(ctx, content)
	if err != nil {
		return nil, err
	}
	if c.compressed {
		f, err := c.spool(ctx, filepath.Join(scratch, "tar"))
		if err != nil {
			return nil, err
		}
		defer f.Close()
	}
	images, names, err := c.allImages(ctx, l.Processor)
	if err == nil {
		err = l.Refs(names)
	}
	if err != nil {
		return nil, err
	}
	list, err := l.install(ctx, images)
	for i := range list {
		list[i].Refs = names[i]
		for _, ref := range names[i] {
			err = cmp.Or(err, Tag(ctx, list[i].Dir, ref))
		}
	}
	return list, err
}

// TempDir returns the directory on this machine's disk for large temporary files.
func TempDir() string { return cmp.Or(os.Getenv("TMPDIR"), "/var/tmp") }

// randomAccess returns a regular file with an archive's content. That of a pipe is copied to a nameless file in dir.
func randomAccess(ctx context.Context, archive *os.File, dir string) (*os.File, error) {
	if st, err := archive.Stat(); err != nil || st.Mode().IsRegular() {
		return archive, err
	}
	f, err := os.CreateTemp(dir, "")
	if err != nil {
		return nil, err
	}
	copied := make(chan error, 1)
	go func() { // the end of ctx does not interrupt a read of a blocking descriptor
		_, err := io.Copy(f, &stream{ctx: ctx, r: archive})
		copied <- err
	}()
	if err = os.Remove(f.Name()); err == nil {
		select {
		case err = <-copied:
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// surveyImages is survey for an archive that must hold images.
func surveyImages(ctx context.Context, f *os.File) (*catalogue, error) {
	st, err := f.Stat()
	if err != nil {
		return nil, err
	}
	c, err := survey(ctx, io.NewSectionReader(f, 0, st.Size()))
	switch {
	case err != nil, c.isImage():
		return c, err
	case c.has(dockerFile):
		return nil, refuse(errs.Corrupt, "%s is damaged, or lists no image", dockerFile)
	}
	return nil, refuse(errs.Invalid, "the archive has neither %s nor %s at its top level, so it holds no image", dockerFile, v1.ImageLayoutFile).
		WithRemedy("docker save, instead of docker export; unum run --root runs a plain root file system")
}

// allImages returns the verified images of an archive, and the names of each.
func (c *catalogue) allImages(ctx context.Context, processor string) (images []*image, names [][]string, _ error) {
	if len(c.saved) > maxManifests {
		return nil, nil, refuse(errs.TooLarge, "the archive has more than %d manifests", maxManifests)
	}
	add := func(tags []string, search func(*choice) error) error {
		ch := &choice{processor: processor, others: map[string]bool{}}
		if err := search(ch); err != nil {
			return err
		}
		im, err := ch.only()
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(images, func(other *image) bool { return other.id == im.id }); i >= 0 {
			names[i] = append(names[i], tags...)
		} else {
			images, names = append(images, im), append(names, tags)
		}
		return checkEnv(im.conf.Config.Env)
	}
	if c.isSaved() {
		for _, s := range c.saved {
			if err := add(s.RepoTags, func(ch *choice) error { return c.searchSaved(ctx, ch, tarball.Manifest{s}) }); err != nil {
				return nil, nil, err
			}
		}
		return images, names, nil
	}
	list, err := c.topIndex()
	if err != nil {
		return nil, nil, err
	} else if len(list) == 0 || len(list) > maxManifests {
		return nil, nil, refuse(errs.Invalid, "the archive lists %d manifests; want 1 to %d", len(list), maxManifests)
	}
	for len(list) > 0 { // entries of one name are one image, for several platforms
		name := layoutName(list[0])
		group := slices.DeleteFunc(slices.Clone(list), func(d v1.Descriptor) bool { return layoutName(d) != name })
		list = slices.DeleteFunc(list, func(d v1.Descriptor) bool { return layoutName(d) == name })
		var tags []string
		if strings.ContainsAny(name, "/:") { // otherwise it is only a tag, such as latest
			tags = []string{name}
		}
		if err := add(tags, func(ch *choice) error { return c.searchIndex(ctx, ch, group) }); err != nil {
			return nil, nil, err
		}
	}
	for _, im := range images {
		if err := im.verifyID(ctx); err != nil {
			return nil, nil, err
		}
	}
	return images, names, nil
}

func layoutName(d v1.Descriptor) string {
	return cmp.Or(d.Annotations[containerdName], d.Annotations[v1.AnnotationRefName])
}

// verifyID checks that the layers are those that the configuration names. Otherwise an archive could put other files
// under the ID of a genuine image.
func (im *image) verifyID(ctx context.Context) error {
	want := im.conf.RootFS.DiffIDs
	if len(want) != len(im.layers) {
		return im.conf.wrongLayerCount(len(im.layers))
	} else if im.id.Algorithm() != "sha256" {
		return refuse(errs.NotSupported, "the image's ID is not a SHA-256 digest")
	}
	for i, l := range im.layers {
		if err := l.verifyTar(ctx, "the content", want[i]); err != nil {
			return err
		}
	}
	return nil
}

// install unpacks all images before it publishes the first.
func (l Loader) install(ctx context.Context, images []*image) (list []Named, _ error) {
	if err := Sweep(l.Store); err != nil {
		return nil, err
	}
	id := rand.Text()
	lock, err := awaitLock(ctx, l.Store, id) // it keeps Sweep from the work directories
	if err != nil {
		return nil, err
	}
	defer unlock(lock)
	defer clearWork(l.Store, id)
	fresh := make([]*staged, len(images))
	for i, im := range images {
		list = append(list, Named{Dir: pulledDir(l.Store, im.id, l.Processor)})
		if isPulled(list[i].Dir) {
			continue
		}
		if fresh[i], err = l.unpack(ctx, im, workName(l.Store, id)); err != nil {
			return nil, err
		}
	}
	for i, u := range fresh {
		if u == nil {
			continue
		}
		own, err := awaitLock(ctx, l.Store, images[i].id.Encoded())
		if err != nil {
			return nil, err
		}
		if !isPulled(list[i].Dir) {
			err = errors.Join(u.publish(list[i].Dir, lock), syncDir(l.Store))
		}
		if unlock(own); err != nil {
			return nil, err
		}
	}
	return list, nil
}

func (l Loader) unpack(ctx context.Context, im *image, work string) (*staged, error) {
	if err := os.Mkdir(work, 0o700); err != nil {
		return nil, err
	}
	t, err := newTree(ctx, filepath.Join(work, "root"))
	if err != nil {
		return nil, err
	}
	defer t.close()
	for i, layer := range im.layers {
		if err := t.lay(layer.content); err != nil {
			return nil, errs.Wrap(err, "", fmt.Sprint("layer ", i+1))
		}
	}
	return t.finishImage(work, im.conf, l.Origin)
}
