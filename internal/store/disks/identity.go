package disks

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
)

const (
	fileManifest = "disks.json" // in the data directory
	indexRoot    = "indexes"    // in the primary store's directory; it holds the extra disks' databases
	dirOwn       = "unum"       // on an extra disk; it holds the following
	fileMarker   = "disk.json"
	fileProbe    = "probe"
	dirBlocks    = "blocks"
)

const (
	// MaxExtra is the most extra disks of a node. All their paths must fit in one gossip message.
	MaxExtra = 24
	// maxPath is the longest path of a disk in bytes, for the same reason.
	maxPath = 128
	// maxFile bounds the bytes read of a marker or manifest, far above their real sizes.
	maxFile = 64 << 10
)

// Owner is the content of a marker.
type Owner struct {
	Cluster string   `json:"cluster"`
	Node    ids.Node `json:"node"`
}

// manifest maps the path of each extra disk to the marker that it was given.
type manifest map[string]Owner

// readJSON leaves v unchanged if the file does not exist.
func readJSON(d disk.FS, path string, v any) error {
	f, err := d.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxFile))
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, v); err != nil {
		return errs.E(errs.Corrupt, "read", path, "%v", err)
	}
	return nil
}

func writeFile(d disk.FS, path string, data []byte) error {
	f, err := disk.Create(d, path)
	if err != nil {
		return err
	}
	if _, err = f.Write(data); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// writeJSON replaces a file atomically. disk.Replace would hold a process-wide lock while a disk hangs.
func writeJSON(d disk.FS, path string, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if err := writeFile(d, path+".new", append(b, '\n')); err != nil {
		return err
	}
	if err := d.Rename(path+".new", path); err != nil {
		return err
	}
	return disk.SyncDir(d, filepath.Dir(path))
}

// readMarker returns the zero Owner if the disk has no marker.
func readMarker(d disk.FS, path string) (o Owner, err error) {
	err = readJSON(d, filepath.Join(path, dirOwn, fileMarker), &o)
	return o, err
}

func readManifest(d disk.FS, dir string) (manifest, error) {
	var m manifest
	if err := readJSON(d, filepath.Join(dir, fileManifest), &m); err != nil {
		return nil, errs.E(errs.ClassOf(err), "list the data disks", "", "%v", err).
			WithRemedy("remove %s, and start the node with all its disks in the setting disks", filepath.Join(dir, fileManifest))
	}
	if m == nil {
		m = manifest{}
	}
	return m, nil
}

// Known returns the mount points of the extra disks that the node in dir has used.
func Known(d disk.FS, dir string) ([]string, error) {
	known, err := readManifest(d, dir)
	return slices.Sorted(maps.Keys(known)), err
}

// Stores returns the directories of the extra disks' block stores: those that the node in dir has used, and those of add.
func Stores(d disk.FS, dir string, add []string) ([]string, error) {
	known, err := readManifest(d, dir)
	if err != nil {
		return nil, err
	}
	for _, path := range add {
		known[path] = Owner{}
	}
	var stores []string
	for _, path := range slices.Sorted(maps.Keys(known)) {
		stores = append(stores, storeDir(path))
	}
	return stores, nil
}

// OwnDir returns the only directory that a node uses on the extra disk at path.
func OwnDir(path string) string { return filepath.Join(path, dirOwn) }

// storeDir returns the directory of the block store on the extra disk at path.
func storeDir(path string) string { return filepath.Join(path, dirOwn, dirBlocks) }

// CheckPaths refuses a list of extra disks that is wrong whatever is mounted there.
func CheckPaths(paths []string) error {
	if len(paths) > MaxExtra {
		return fmt.Errorf("%d disks are more than the limit of %d", len(paths), MaxExtra)
	}
	for i, p := range paths {
		if !filepath.IsAbs(p) {
			return fmt.Errorf("%q is not an absolute path", p)
		}
		if len(p) > maxPath || printable.String(p) != p {
			return fmt.Errorf("%q: expected at most %d bytes of printable text", p, maxPath)
		}
		for _, q := range paths[:i] {
			if p == q {
				return fmt.Errorf("%s is given twice", p)
			} else if nested(p, q) {
				return fmt.Errorf("%s and %s are nested", q, p)
			}
		}
	}
	return nil
}

// nested reports whether one of two clean paths contains the other.
func nested(a, b string) bool {
	a, b = strings.TrimSuffix(a, "/")+"/", strings.TrimSuffix(b, "/")+"/"
	return strings.HasPrefix(a, b) || strings.HasPrefix(b, a)
}

// deviceOf identifies the file system that holds path.
func deviceOf(path string) (uint64, error) {
	var st unix.Stat_t
	err := unix.Stat(path, &st)
	return st.Dev, err
}

// mounted returns the file system that is mounted at path.
func mounted(device func(string) (uint64, error), path string) (uint64, error) {
	dev, err := device(path)
	if err != nil {
		return 0, err
	}
	parent, err := device(path + "/..") // not cleaned: path may be a symbolic link
	if err == nil && parent == dev {
		err = errors.New("no separate file system is mounted there")
	}
	return dev, err
}

// CheckMounted returns an error unless path is a mount point.
func CheckMounted(path string) error {
	_, err := mounted(deviceOf, path)
	return err
}

// erase removes a node's files from a disk, the marker last, provided that it is owner's.
func erase(d disk.FS, path string, owner Owner) error {
	if found, err := readMarker(d, path); err != nil {
		return err
	} else if found != owner {
		return errors.New("it is not mounted, or does not have this node's marker")
	}
	for _, dir := range []string{storeDir(path), filepath.Join(path, dirOwn)} {
		if err := d.RemoveAll(dir); err != nil {
			return err
		}
	}
	return disk.SyncDir(d, path)
}

// Wipe erases the extra disks of the stopped node in dir, and its manifest. It logs the disks that it cannot erase.
func Wipe(d disk.FS, dir string, log *slog.Logger) error {
	known, err := readManifest(d, dir)
	if err != nil {
		return err
	}
	var wg sync.WaitGroup
	for path, owner := range known {
		wg.Go(func() {
			if err := newMember(path).do(hangAfter, func() error { return erase(d, path, owner) }); err != nil {
				log.Error("data disk not erased", "disk", path, "err", err)
			}
		})
	}
	wg.Wait()
	return d.RemoveAll(filepath.Join(dir, fileManifest))
}
