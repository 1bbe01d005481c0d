// Package sparse answers SEEK_DATA and SEEK_HOLE in whole pages, as local file systems do.
//
// Extents can begin and end at any byte, but programs rely on coarser answers: qemu-img rounds a hole up to its sectors,
// and would skip the data behind a hole that ends within one.
package sparse

import (
	"errors"
	"syscall"

	"golang.org/x/sys/unix"
)

// Page is the unit of holes. A page with one byte of data counts as data.
const Page = 4096

// Seek is lseek(2) with SEEK_DATA or SEEK_HOLE in a file of some size. exact answers the same question to the byte.
func Seek(off, size uint64, whence uint32, exact func(off uint64, whence uint32) (uint64, error)) (uint64, error) {
	if off >= size {
		return 0, syscall.ENXIO
	}
	at := off - off%Page
	if whence == unix.SEEK_DATA {
		data, err := exact(at, whence)
		if err != nil {
			return 0, err
		}
		return max(off, data-data%Page), nil
	}
	for {
		hole, err := exact(at, unix.SEEK_HOLE)
		if err != nil {
			return 0, err
		}
		if hole += (Page - hole%Page) % Page; hole >= size {
			return size, nil
		}
		at, err = exact(hole, unix.SEEK_DATA)
		if errors.Is(err, syscall.ENXIO) || err == nil && at >= hole+Page {
			return max(off, hole), nil
		}
		if err != nil {
			return 0, err
		}
		if at = at - at%Page + Page; at >= size { // that page has data
			return size, nil
		}
	}
}
