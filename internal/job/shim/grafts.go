package shim

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
)

// Graft is a directory of the node that is mounted into a job's Root.
type Graft struct {
	From     string `cbor:"1,keyasint"`
	At       string `cbor:"2,keyasint"`
	Optional bool   `cbor:"3,keyasint,omitempty"` // it is left out if either directory is missing
}

// enterWithGrafts is enter, and then mounts the grafts. It opens them first, because the job's root hides their paths.
func (sp *Spec) enterWithGrafts() error {
	var grafts []Graft
	var sources []int
	for _, g := range sp.Grafts {
		source, err := cloneExactly(g.From)
		if err == unix.ENOENT && g.Optional {
			continue
		} else if err != nil {
			return &os.PathError{Op: "open", Path: g.From, Err: err}
		}
		defer unix.Close(source)
		grafts, sources = append(grafts, g), append(sources, source)
	}
	if err := sp.enter(); err != nil {
		return err
	}
	for i, g := range grafts {
		err := mountOver(&procinfo.Mount{Mountpoint: g.At, Options: "nosuid,nodev"}, sources[i])
		if err != nil && !(g.Optional && (errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EACCES))) {
			return err
		}
	}
	return nil
}

// cloneExactly returns a detached mount of a path that contains no symbolic link.
func cloneExactly(path string) (int, error) {
	fd, err := openExactly(path)
	if err != nil {
		return -1, err
	}
	defer unix.Close(fd)
	return cloneMount(fd)
}
