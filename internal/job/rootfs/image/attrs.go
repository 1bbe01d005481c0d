package image

import (
	"cmp"
	"maps"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	fileattrs "github.com/unum-os/unum/internal/job/rootfs/attrs"
	"github.com/unum-os/unum/internal/sys/signals"
)

// listed appends what the archives say about the names below n.
func (n *node) listed(list []fileattrs.Entry) []fileattrs.Entry {
	for _, name := range slices.Sorted(maps.Keys(n.children)) {
		c := n.children[name]
		if c.stated != nil {
			list = append(list, *c.stated)
			list[len(list)-1].Path = c.path()
		}
		list = c.listed(list)
	}
	return list
}

// keepAttributes gives root's image in dir its set-ID bits and capabilities, and returns the list of package attrs.
func keepAttributes(dir string, entries []fileattrs.Entry) (list []byte, _ error) {
	root, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	for _, e := range entries {
		if list = e.Append(list); e.Privileged() && os.Geteuid() == 0 {
			if err := signals.Retry(func() error { return e.Set(int(root.Fd()), fileattrs.Mapping{}) }); err != nil {
				return nil, errs.Wrap(err, "set the attributes of", strconv.Quote(e.Path))
			}
		}
	}
	return list, nil
}

// closeStore keeps other users away from the set-ID programs of root's images.
func closeStore(store string) error {
	var st unix.Stat_t
	if err := unix.Stat(store, &st); err != nil || st.Uid != 0 || st.Mode&0o077 == 0 {
		return err
	}
	return os.Chmod(store, 0o700)
}

// stopSignal reads an image's STOPSIGNAL; 0 means none.
func stopSignal(name string) (int, error) {
	n, err := signals.Parse(cmp.Or(name, "0"))
	return n, errs.Wrap(err, "", "the image's stop signal")
}
