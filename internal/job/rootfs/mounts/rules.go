package mounts

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// StoresName is the directory in the root of the shared file system that has a store for each user.
const StoresName = ".volumes"

const (
	// maxMounts bounds the mounts of a job.
	maxMounts = 64
	// maxText bounds their names and paths together, in bytes. They are part of the job's record.
	maxText = 8 << 10
	// maxName bounds the name of a volume, in bytes.
	maxName = 200
)

// Store returns the directory with the volumes of a cluster UID.
func Store(uid uint32) string { return fmt.Sprint(jobapi.Tree, StoresName, "/", uid) }

// Within reports whether a clean path is dir or lies below it.
func Within(p, dir string) bool { return strings.HasPrefix(p+"/", strings.TrimSuffix(dir, "/")+"/") }

// Shared reports whether a clean path is in the shared file system.
func Shared(p string) bool { return Within(p, jobapi.Tree) }

// standard reports whether each node's own copy of the source will do. Such a mount is always read-only.
func standard(m jobstate.Mount) bool {
	in := func(dirs ...string) bool {
		return slices.ContainsFunc(dirs, func(dir string) bool { return Within(m.Source, dir) })
	}
	return in("/etc/localtime", "/etc/timezone", "/usr/share/zoneinfo", "/lib/modules") ||
		m.ReadOnly && (m.Source == "/etc/ssl/certs" || m.Source == "/etc/ssl/certs/ca-certificates.crt")
}

// HostPaths returns the sources that tie a job to one node.
func HostPaths(list []jobstate.Mount) (paths []string) {
	for _, m := range list {
		if m.Kind == jobstate.BindMount && !Shared(m.Source) && !standard(m) {
			paths = append(paths, m.Source)
		}
	}
	return paths
}

// CheckMovable refuses mounts that a migration or a checkpoint cannot carry.
func CheckMovable(list []jobstate.Mount) error {
	if paths := HostPaths(list); len(paths) > 0 {
		return errs.E(errs.NotSupported, "", "", "it mounts %s, which is local to its node", paths[0])
	}
	for _, m := range list {
		if m.Kind == jobstate.TmpfsMount {
			return errs.E(errs.NotSupported, "", "", "it has a tmpfs at %s; its writable layer is in memory too, and can move", m.Target)
		}
	}
	return nil
}

// Volumes returns the sorted names of the volumes in a list.
func Volumes(list []jobstate.Mount) (names []string) {
	for _, m := range list {
		if m.Kind == jobstate.VolumeMount && m.Source != "" {
			names = append(names, m.Source)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Writes reports whether a job can change lasting files through a mount.
func Writes(m jobstate.Mount) bool {
	return m.Kind != jobstate.TmpfsMount && !m.ReadOnly && !standard(m)
}

// ForService adds the volumes that an image declares, unless a mount contains them, and names the anonymous ones.
// A declared volume among the previous mounts has data, so only a mount at its very target replaces it.
func ForService(service string, list, previous []jobstate.Mount, declared []string) []jobstate.Mount {
	all := slices.Clone(list)
	for _, dir := range declared {
		dir = path.Join("/", dir)
		used := slices.Contains(Volumes(previous), Anonymous(service, dir))
		covers := func(m jobstate.Mount) bool { return !used && Writes(m) && Within(dir, m.Target) }
		if !slices.ContainsFunc(list, covers) && !transient(dir) && !slices.ContainsFunc(all, func(m jobstate.Mount) bool { return m.Target == dir }) {
			all = append(all, jobstate.Mount{Kind: jobstate.VolumeMount, Target: dir})
		}
	}
	for i, m := range all {
		if m.Kind == jobstate.VolumeMount && m.Source == "" {
			all[i].Source = Anonymous(service, m.Target)
		}
	}
	return all
}

// transient reports whether an image declares a directory for another reason than to keep data.
func transient(dir string) bool {
	return dir == "/" || dir == "/tmp" || slices.ContainsFunc([]string{"/run", "/var/run", "/dev", "/proc", "/sys", jobapi.Tree},
		func(top string) bool { return Within(dir, top) })
}

// Anonymous returns the name of a volume that the user has not named. It differs for each service and target.
func Anonymous(service, target string) string {
	name := service + strings.ReplaceAll(target, "/", "_")
	if CheckName(name) != nil || strings.Contains(service+target, "_") {
		return fmt.Sprintf("%s..%.8x", service, sha256.Sum256([]byte(target)))
	}
	return strings.Replace(name, "_", "._", 1) // unlike APPLICATION_VOLUME
}

// CheckName refuses what cannot name a volume.
func CheckName(name string) error {
	const first = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"
	if name == "" || len(name) > maxName || !strings.Contains(first, name[:1]) || strings.Trim(name, first+"_.-") != "" {
		return errs.E(errs.Invalid, "", "", "invalid volume name %.100q: want up to %d letters, digits and _.-, beginning with a letter or digit", name, maxName)
	}
	return nil
}

func check(m jobstate.Mount) error {
	for _, text := range []string{m.Source, m.Target, m.Subpath, m.Revision} {
		if !utf8.ValidString(text) || strings.ContainsFunc(text, unicode.IsControl) {
			return errors.New("want UTF-8 without control characters")
		}
	}
	switch tmpfs := m.Kind == jobstate.TmpfsMount; {
	case !tmpfs && m.Kind != jobstate.BindMount && m.Kind != jobstate.VolumeMount:
		return errors.New("the type must be volume, bind or tmpfs")
	case !path.IsAbs(m.Target) || m.Target == "/":
		return errors.New("the target must be an absolute path other than /")
	case Within(m.Target, "/proc"):
		return errors.New("nothing can be mounted in /proc")
	case tmpfs && m.Source != "":
		return errors.New("a tmpfs has no source")
	case !tmpfs && (m.Size != 0 || m.Mode|m.UID|m.GID != 0 || m.Exec):
		return errors.New("size, mode, uid, gid and exec are options of a tmpfs")
	case m.Subpath != "" && (m.Kind != jobstate.VolumeMount || !filepath.IsLocal(m.Subpath)):
		return errors.New("a subpath must be a relative path within a volume")
	case m.Kind == jobstate.BindMount && m.Source == "":
		return errors.New("the source is missing")
	case m.Kind == jobstate.VolumeMount && m.Source != "":
		return CheckName(m.Source)
	}
	return nil
}

// Check refuses a list that a node cannot mount: it must also have absolute paths and named volumes.
func Check(list []jobstate.Mount) error {
	size := 0
	for i, m := range list {
		if size += len(m.Source) + len(m.Target) + len(m.Subpath) + len(m.Revision); i == maxMounts || size > maxText {
			return errs.E(errs.TooLarge, "", "", "the limit is %d mounts, with %d bytes of paths in all", maxMounts, maxText)
		}
		clean(&m)
		err := check(m)
		switch {
		case err != nil:
		case m != list[i], m.Kind == jobstate.BindMount && !path.IsAbs(m.Source):
			err = errors.New("want absolute paths without . or .. in them")
		case m.Kind == jobstate.VolumeMount && m.Source == "":
			err = errors.New("a job's volume needs a name, as in data:/data")
		case slices.ContainsFunc(list[:i], func(o jobstate.Mount) bool { return o.Target == m.Target }):
			err = errors.New("the target is given twice")
		}
		if err != nil {
			return errs.E(errs.Invalid, "", "", "invalid mount at %.200q: %w", m.Target, err)
		}
	}
	return nil
}
