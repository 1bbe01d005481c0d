// Package tmpfiles copies a job's files in /tmp and /dev/shm when the job moves.
//
// An area is one of these two directories. A job's own area is a private directory that is mounted
// in its place. A bundle is a tar archive of the copied files.
//
// Linux does not record who wrote a file, and a program need not have open what it will use. So a
// bundle has every file that may be the job's: those that it has open, and those that changed since
// it started and that its user could have changed. The originals stay. The target unpacks the
// bundle into the job's own areas, which later moves copy whole.
//
// Invariants: the package follows no link and enters no other file system. Only root can enter the
// parent directory of an own area.
//
// If packing or unpacking fails, the job does not move.
package tmpfiles

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Areas are the directories of a machine in which programs keep what they need while they run.
var Areas = []string{"/tmp", "/dev/shm"}

// Prefix begins the name of each directory in a machine's area that holds one of a job's own.
const Prefix = "unum-job-"

// Most is how much goes along at most, in bytes of data: the job stands still meanwhile.
const Most = 1 << 30

// area returns that in which a path lies; "" if in none.
func area(path string) string {
	if i := slices.IndexFunc(Areas, func(a string) bool { return strings.HasPrefix(path+"/", a+"/") }); i >= 0 {
		return Areas[i]
	}
	return ""
}

// Has reports whether a path lies in an area.
func Has(path string) bool { return area(path) != "" }

// Own is the name of a job's own areas on this node, which begins with Prefix; "": it has none.
type Own string

// New returns a name for a job's. tag tells apart the nodes that have the same areas.
func New(job uint64, tag string) Own {
	return Own(fmt.Sprintf("%s%d-%x-%s", Prefix, job, rand.Uint64(), tag))
}

// List returns those with a tag that are on this machine, but for what was left to its user.
func List(tag string) (found []Own) {
	for _, a := range Areas {
		es, _ := os.ReadDir(a)
		for _, e := range es {
			if o := Own(e.Name()); strings.HasPrefix(e.Name(), Prefix) && strings.HasSuffix(e.Name(), "-"+tag) && o.has(a) && !slices.Contains(found, o) {
				found = append(found, o)
			}
		}
	}
	return found
}

// dir returns where the job's own area is that stands for one of the machine's.
func (o Own) dir(area string) string { return filepath.Join(area, string(o), "files") }

// has reports whether the job has an own one. A name can be anybody's after root's has gone.
func (o Own) has(area string) bool {
	var st unix.Stat_t
	return o != "" && unix.Lstat(filepath.Join(area, string(o)), &st) == nil && st.Uid == 0 && st.Mode == unix.S_IFDIR|0o700
}

// make returns an own area, which is made if it is not there.
func (o Own) make(area string) (string, error) {
	dir := o.dir(area)
	if o.has(area) {
		return dir, nil
	}
	if err := os.Mkdir(filepath.Dir(dir), 0o700); err != nil {
		return "", err
	}
	return dir, errors.Join(os.Mkdir(dir, 0o700), os.Chmod(dir, 0o777|os.ModeSticky))
}

// Mounts returns the directories that are to stand for areas, by those.
func (o Own) Mounts() map[string]string {
	m := map[string]string{}
	for _, a := range Areas {
		if o.has(a) {
			m[a] = o.dir(a)
		}
	}
	return m
}

// Remove removes the areas of a job that has left, or never came.
func (o Own) Remove() (err error) {
	for _, a := range Areas {
		if o.has(a) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(a, string(o))))
		}
	}
	return err
}
