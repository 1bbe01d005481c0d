package inspect

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/hostfs"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// A node serves only its local file systems to a job that has moved away, and the job's /run is that of the node where
// it runs. This file finds what else a job could miss.

// networkTypes are the file systems in which equal sources mean equal files.
var networkTypes = []string{"nfs", "nfs4", "cifs", "smb3", "ceph", "lustre", "fuse.glusterfs"}

// treeType is the SharedMount.Type of a directory of the shared file system that is mounted at a second path.
const treeType = "unum"

// maxSharedMounts bounds jobstate.Kept.Mounts, which is part of the job's record.
const maxSharedMounts = 64

// mountTable has the top mount at each path.
type mountTable map[string]*procinfo.Mount

func newMountTable(list []*procinfo.Mount) mountTable {
	t := mountTable{}
	for _, m := range list {
		t[m.Mountpoint] = m
	}
	return t
}

// over returns the mount that contains a clean, absolute path, or nil.
func (t mountTable) over(path string) *procinfo.Mount {
	for ; t[path] == nil && path != "/"; path = filepath.Dir(path) {
	}
	return t[path]
}

// sharedMount describes a mount that other nodes can have too. tree is the device of the shared file system.
func sharedMount(m *procinfo.Mount, tree uint64) (_ jobstate.SharedMount, ok bool) {
	readOnly := strings.HasPrefix(m.Options, "ro")
	if tree != 0 && unix.Mkdev(uint32(m.Major), uint32(m.Minor)) == tree {
		return jobstate.SharedMount{At: m.Mountpoint, Type: treeType, Root: m.Root, ReadOnly: readOnly}, true
	}
	loopback := hasPrefix(strings.TrimPrefix(m.Source, "//"), "localhost", "127.", "[::1]")
	return jobstate.SharedMount{At: m.Mountpoint, Type: m.FSType, Source: m.Source, Root: m.Root, ReadOnly: readOnly}, slices.Contains(networkTypes, m.FSType) && !loopback
}

// Mounts describes a job's first node, for SharedMounts.
type Mounts struct {
	Job, Node []*procinfo.Mount // the mount tables of the job and of the daemon
	Tree      uint64            // the device of the shared file system
	Views     string            // the directory in which the daemon mounts other nodes' files
	UID       uint32            // the job's user
}

// MountsOf reads the mount tables of a job and of its node.
func MountsOf(j Job) (m Mounts, err error) {
	ps := roots(j)
	if len(ps) > 0 {
		m.Job, err = procinfo.Mounts(ps[0].path("mountinfo"))
	}
	if len(ps) == 0 || err != nil {
		return m, errs.E(errs.NotFound, "", "", "the job is exiting")
	}
	if j.Tree != "" {
		m.Tree = DeviceOf(j.Tree)
	}
	m.Node, err = procinfo.Mounts(procinfo.OwnMounts)
	return m, err
}

// Shared returns the mounts that each later node must provide, parents first. It refuses a job that sees a mount which
// is neither of these nor served by this node. areas is as in jobstate.Kept.
func (ms Mounts) Shared(areas []string) ([]jobstate.SharedMount, error) {
	job, node, kept := newMountTable(ms.Job), newMountTable(ms.Node), jobstate.Kept{Areas: areas}
	for _, top := range append([]string{"/"}, areas...) {
		if m := node.over(top); m != nil && !hostfs.IsLocal(m) {
			return nil, cannot("%s is on a file system of type %s, which this node cannot serve to another", top, m.FSType)
		}
	}
	for _, path := range slices.Sorted(maps.Keys(job)) {
		m := job[path]
		shared, isShared := sharedMount(m, ms.Tree)
		switch own := node[path]; {
		case strings.HasPrefix(path, "/run/media/"):
			return nil, cannot("%s is mounted below /run, and each node has its own /run", path)
		case jobapi.IsOwn(path) && !kept.InArea(path), strings.HasPrefix(path, ms.Views+"/") && ms.Views != "":
		case hostfs.HoldsNoFilesOf(m, ms.UID):
		case isShared:
			kept.Mounts = append(kept.Mounts, shared)
		case !hostfs.IsLocal(m), kept.InMount(path):
			return nil, cannot("%s is a mount of type %s, which this node cannot serve to another", path, m.FSType)
		case own == nil || own.Major != m.Major || own.Minor != m.Minor || own.Root != m.Root:
			return nil, cannot("only the job has the mount at %s", path)
		}
	}
	if len(kept.Mounts) > maxSharedMounts {
		return nil, cannot("this node has more than %d network mounts", maxSharedMounts)
	}
	return kept.Mounts, nil
}

// CheckShared returns nil if a mount table has all of the wanted mounts. tree is the device of the shared file system.
func CheckShared(table []*procinfo.Mount, tree uint64, wanted []jobstate.SharedMount) error {
	node := newMountTable(table)
	for _, want := range wanted {
		if m := node[want.At]; m != nil {
			if have, ok := sharedMount(m, tree); ok && have == want {
				continue
			}
		}
		return cannot("it may use the %s mount at %s, which the destination lacks", want.Type, want.At)
	}
	return nil
}

// maxRunEntries bounds the search of /run.
const maxRunEntries = 50_000

// sessionDirs are the directories in /run/user/UID in which a mere login creates files.
var sessionDirs = []string{"systemd", "dconf"}

// CheckRun refuses a job whose user has stored something in dir, which is /run. The system's own files there belong to
// root, so root's count only in a directory in which everybody may write.
func (ms Mounts) CheckRun(dir string) error {
	node, entries, public := newMountTable(ms.Node), 0, map[string]bool{}
	return filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if entries++; entries > maxRunEntries {
			return cannot("%s has more than %d names, too many to search for the job's files", dir, maxRunEntries)
		}
		if err != nil { // it has just been removed
			return nil
		}
		ofSession := filepath.Dir(filepath.Dir(path)) == dir+"/user" && slices.Contains(sessionDirs, e.Name())
		if m := node[path]; ofSession || m != nil && !hostfs.IsLocal(m) { // such a mount may hang
			if e.IsDir() {
				return fs.SkipDir
			}
			return nil
		}
		info, err := e.Info()
		if err != nil {
			return nil
		}
		if info.IsDir() && info.Mode()&0o002 != 0 {
			public[path] = true
		}
		if info.Mode().IsRegular() && info.Size() > 0 && info.Sys().(*syscall.Stat_t).Uid == ms.UID && (ms.UID != 0 || public[filepath.Dir(path)]) {
			return cannot("it may use %s, and each node has its own %s", path, dir)
		}
		return nil
	})
}

const (
	// maxOwnedDepth bounds the search for a user's files, in levels. It reaches /scratch/USER/PROJECT/FILE.
	maxOwnedDepth = 4
	// maxOwnedEntries bounds the names in that search, so that it takes a fraction of a second.
	maxOwnedEntries = 50_000
)

// FindOwned returns a local file of the job's user in or near one of the directories, or "". The job may have yet to
// open it. It omits software, names that begin with a dot, and the temporary files that have changed since the job
// began, which a move copies. Root owns too much for that to be a sign.
func (ms Mounts) FindOwned(began time.Time, dirs ...string) string {
	node, entries := newMountTable(ms.Node), 0
	for depth := 0; depth < maxOwnedDepth && ms.UID != 0; depth++ {
		var deeper []string
		for _, dir := range dirs {
			for _, name := range firstNames(dir, maxOwnedEntries-entries) {
				entries++
				path := filepath.Join(dir, name)
				temporary := jobapi.Below(path, tmpfiles.Areas)
				if m := node[path]; name[0] == '.' || m != nil && !hostfs.IsLocal(m) || jobapi.Below(path, jobapi.Software) || jobapi.IsOwn(path) && !temporary {
					continue
				}
				var st unix.Stat_t
				switch err := unix.Lstat(path, &st); {
				case err != nil: // it has just been removed
				case st.Mode&unix.S_IFMT == unix.S_IFDIR && (st.Uid == ms.UID || st.Mode&0o011 != 0):
					deeper = append(deeper, path)
				case st.Mode&unix.S_IFMT == unix.S_IFREG && st.Uid == ms.UID && st.Size > 0 && (!temporary || st.Ctim.Nano() < began.UnixNano()):
					return path
				}
			}
		}
		dirs = deeper
	}
	return ""
}

// firstNames lists up to n names of a directory. It follows no link, because a user may have replaced the directory.
func firstNames(dir string, n int) []string {
	if n <= 0 {
		return nil
	}
	fd, err := unix.Openat2(unix.AT_FDCWD, dir, &unix.OpenHow{Flags: unix.O_RDONLY | unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
	if err != nil {
		return nil
	}
	f := os.NewFile(uintptr(fd), dir)
	defer f.Close()
	names, _ := f.Readdirnames(n) // those before an error count
	return names
}
