package image

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	fileattrs "github.com/unum-os/unum/internal/job/rootfs/attrs"
)

const refPrefix = ".ref-"

// Pulled is a stored image that has been pulled, loaded or built.
type Pulled struct {
	Digest    string    `json:"digest"`
	Processor string    `json:"processor"`
	Refs      []string  `json:"references"` // none if its tags have moved on
	Dir       string    `json:"directory"`
	Size      int64     `json:"size_bytes"`
	Time      time.Time `json:"pulled"`
	Origin    string    `json:"origin,omitempty"` // Loaded or Built; "" for an image from a registry

	format int
}

func pulledDir(store string, d digest.Digest, processor string) string {
	return filepath.Join(store, jobstate.ImagePrefix+d.Encoded()+"-"+processor)
}

func isPulled(dir string) bool {
	return isDir(dir) && (&Pulled{Dir: dir}).describe() == nil
}

// Outdated reports whether an earlier release stored an image. Pull adds what it lacks.
func Outdated(dir string) bool {
	im := Pulled{Dir: dir}
	return im.describe() == nil && im.format < jobapi.ImageFormat
}

func refPath(store, ref, processor string) string {
	return filepath.Join(store, fmt.Sprintf("%s%x", refPrefix, sha256.Sum256([]byte(processor+" "+ref))))
}

// setRef makes a reference lead to an image, by way of tmp.
func setRef(dir, ref, processor, tmp string) error {
	if err := os.Symlink(filepath.Base(dir)+" "+ref, tmp); err != nil {
		return err
	}
	return os.Rename(tmp, refPath(filepath.Dir(dir), ref, processor))
}

// readRef returns empty strings if there is no such link.
func readRef(path string) (name, ref string) {
	target, _ := os.Readlink(path)
	name, ref, _ = strings.Cut(target, " ")
	return name, ref
}

// Find returns the directory of the image that ref named when it was last pulled, or "".
func Find(store, ref, processor string) string {
	if name, _ := readRef(refPath(store, ref, processor)); name != "" && isPulled(filepath.Join(store, name)) {
		return filepath.Join(store, name)
	}
	_, pinned, _ := strings.Cut(ref, "@")
	if d := digest.Digest(pinned); checkDigest(d) == nil && isPulled(pulledDir(store, d, processor)) {
		return pulledDir(store, d, processor)
	}
	return ""
}

// List returns the pulled images of a store, the newest first.
func List(store string) (list []Pulled, err error) {
	entries, err := os.ReadDir(store)
	refs := map[string][]string{}
	for _, e := range entries { // sorted, so the references come first
		path := filepath.Join(store, e.Name())
		if strings.HasPrefix(e.Name(), refPrefix) {
			name, ref := readRef(path)
			refs[name] = append(refs[name], ref)
		} else if d := jobstate.ImageDigest(path); d != "" && e.IsDir() {
			im := Pulled{Digest: d, Dir: path, Refs: append([]string{}, refs[e.Name()]...)}
			_, im.Processor, _ = strings.Cut(e.Name(), "-")
			slices.Sort(im.Refs)
			im.describe() // a damaged image is listed too, so that it can be removed
			list = append(list, im)
		}
	}
	slices.SortFunc(list, func(a, b Pulled) int { return b.Time.Compare(a.Time) })
	return list, err
}

func (im *Pulled) describe() error {
	f, err := os.Open(im.Dir + jobapi.ImageConfigSuffix)
	if err != nil {
		return err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return err
	}
	c, err := jobapi.ReadImageConfig(f)
	im.Size, im.Time, im.format, im.Origin = c.Size, st.ModTime(), c.Format, c.Origin
	return err
}

// Remove deletes an image with all its references, unless unused fails. No job can begin to use the image
// from that call on. Class Busy: it is in use.
func (im *Pulled) Remove(unused func() error) error {
	store, hex := filepath.Dir(im.Dir), strings.TrimPrefix(im.Digest, "sha256:")
	lock, err := tryLock(store, hex)
	if err != nil {
		return err
	} else if lock == nil {
		return refuse(errs.Busy, "it is being pulled or removed")
	}
	defer unlock(lock)
	config, err := os.OpenFile(im.Dir+jobapi.ImageConfigSuffix, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer config.Close()
	locked := unix.Flock(int(config.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if err := unused(); err != nil {
		return err
	} else if locked == unix.EWOULDBLOCK {
		return refuse(errs.Busy, "a command is about to use it")
	} else if locked != nil {
		return locked
	}
	aside := workName(store, hex)
	if err := os.Rename(im.Dir, aside); err != nil {
		return err
	}
	for _, ref := range im.Refs {
		path := refPath(store, ref, im.Processor)
		if name, _ := readRef(path); name == filepath.Base(im.Dir) {
			err = errors.Join(err, os.Remove(path))
		}
	}
	return errors.Join(err, os.RemoveAll(im.Dir+fileattrs.Suffix), os.Remove(config.Name()), config.Close(), removeAll(aside), syncDir(store))
}
