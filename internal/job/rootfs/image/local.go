package image

import (
	"context"
	"os"
	"path/filepath"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// The origins of images that come from no registry.
const (
	Loaded = "loaded"
	Built  = "built"
)

const builtPrefix = ".built-"

// Origin returns Loaded or Built, or "" for an image from a registry.
func Origin(dir string) string {
	im := Pulled{Dir: dir}
	im.describe() // whoever uses a damaged image reports that
	return im.Origin
}

func processorOf(dir string) string {
	_, processor, _ := strings.Cut(filepath.Base(dir), "-")
	return processor
}

// Tag makes a reference name a stored image.
func Tag(ctx context.Context, dir, ref string) error {
	return link(ctx, dir, filepath.Base(dir)+" "+ref, refPath(filepath.Dir(dir), ref, processorOf(dir)))
}

// RecordBuild notes that the inputs with a fingerprint have produced an image.
func RecordBuild(ctx context.Context, dir, fingerprint string) error {
	return link(ctx, dir, filepath.Base(dir), filepath.Join(filepath.Dir(dir), builtPrefix+fingerprint))
}

// FindBuild returns the directory that RecordBuild has noted, or "".
func FindBuild(store, fingerprint string) string {
	name, _ := os.Readlink(filepath.Join(store, builtPrefix+fingerprint))
	if dir := filepath.Join(store, name); name != "" && isPulled(dir) {
		return dir
	}
	return ""
}

// link durably replaces a symbolic link in the store, while the image in dir cannot be removed.
func link(ctx context.Context, dir, text, path string) error {
	if old, _ := os.Readlink(path); old == text {
		return nil
	}
	store, hex := filepath.Dir(dir), strings.TrimPrefix(jobstate.ImageDigest(dir), "sha256:")
	lock, err := awaitLock(ctx, store, hex)
	if err != nil {
		return err
	}
	defer unlock(lock)
	if !isPulled(dir) {
		return refuse(errs.NotFound, "the image has just been removed")
	}
	tmp := workName(store, hex)
	if err := os.Symlink(text, tmp); err != nil {
		return err
	}
	if err := os.Rename(tmp, path); err != nil {
		return err
	}
	return syncDir(store)
}
