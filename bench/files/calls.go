package main

import (
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"

	"golang.org/x/sys/unix"
)

const (
	files        = 2000
	syncedWrites = 200
	transactions = 100
	largeMiB     = 256
)

// The system calls are made directly: package os asks more of the kernel for each file.

// retry makes a call until no signal of the Go runtime interrupts it.
func retry(call func() error) error {
	for {
		if err := call(); err != unix.EINTR {
			return err
		}
	}
}

// with opens a file, lets use have it and closes it.
func with(path string, flags int, use func(fd int) error) error {
	fd := -1
	err := retry(func() (err error) { fd, err = unix.Open(path, flags|unix.O_CLOEXEC, 0o644); return err })
	if err != nil {
		return fmt.Errorf("open %s: %w", path, err)
	}
	err = use(fd)
	if cerr := unix.Close(fd); err == nil {
		err = cerr
	}
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

func write(fd int, b []byte) error {
	for len(b) > 0 {
		n := 0
		if err := retry(func() (err error) { n, err = unix.Write(fd, b); return err }); err != nil {
			return err
		}
		b = b[n:]
	}
	return nil
}

// read reads to the end, which must come after size bytes.
func read(fd int, b []byte, size int) error {
	for sum := 0; ; {
		n := 0
		if err := retry(func() (err error) { n, err = unix.Read(fd, b); return err }); err != nil {
			return err
		}
		if sum += n; n == 0 && sum != size {
			return fmt.Errorf("%d of %d bytes: %w", sum, size, io.ErrUnexpectedEOF)
		}
		if n == 0 {
			return nil
		}
	}
}

func sync(fd int) error { return retry(func() error { return unix.Fsync(fd) }) }

// each calls do with the name of each of the many files of dir.
func each(dir string, do func(path string) error) error {
	for i := range files {
		path := fmt.Sprintf("%s/f%05d", dir, i)
		if err := retry(func() error { return do(path) }); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
	}
	return nil
}

// noise is bytes that no other seed gives.
func noise(size, seed int) []byte {
	b := make([]byte, size)
	r := rand.New(rand.NewPCG(uint64(seed), uint64(size)))
	for i := 0; i < size; i += 8 {
		binary.LittleEndian.PutUint64(b[i:], r.Uint64())
	}
	return b
}

func createAll(dir string, size, seed int) error {
	b := noise(size, seed)
	return each(dir, func(path string) error {
		copy(b, path) // equal contents would be stored once
		return with(path, unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY, func(fd int) error { return write(fd, b) })
	})
}

func statAll(dir string) error {
	var s unix.Stat_t
	return each(dir, func(path string) error { return unix.Lstat(path, &s) })
}

func readAll(dir string) error {
	b := make([]byte, 4096)
	return each(dir, func(path string) error {
		return with(path, unix.O_RDONLY, func(fd int) error {
			n, err := unix.Read(fd, b)
			if err == nil && n != len(b) {
				err = io.ErrUnexpectedEOF
			}
			return err
		})
	})
}

func renameAll(dir string) error {
	return each(dir, func(path string) error { return unix.Rename(path, path+"r") })
}

func deleteAll(dir string) error {
	return each(dir, func(path string) error { return unix.Unlink(path + "r") })
}

func writeSynced(dir string) error {
	b := noise(4096, 1)
	return with(filepath.Join(dir, "synced"), unix.O_CREAT|unix.O_WRONLY, func(fd int) error {
		for range syncedWrites {
			if err := write(fd, b); err != nil {
				return err
			}
			if err := sync(fd); err != nil {
				return err
			}
		}
		return nil
	})
}

// writeLarge writes no page twice, in no turn.
func writeLarge(dir string, turn int) error {
	b := noise(1<<20, turn)
	return with(filepath.Join(dir, "large"), unix.O_CREAT|unix.O_TRUNC|unix.O_WRONLY, func(fd int) error {
		for i := range largeMiB {
			for page := 0; page < len(b); page += 4096 {
				binary.LittleEndian.PutUint64(b[page:], uint64(i))
			}
			if err := write(fd, b); err != nil {
				return err
			}
		}
		return sync(fd)
	})
}

func readLarge(dir string) error {
	b := make([]byte, 1<<20)
	return with(filepath.Join(dir, "large"), unix.O_RDONLY, func(fd int) error { return read(fd, b, largeMiB<<20) })
}

// settle flushes dir's file system. /unum needs the fsync, and ext4 the syncfs.
func settle(dir string) error {
	return with(filepath.Join(dir, "settled"), unix.O_CREAT|unix.O_TRUNC|unix.O_WRONLY, func(fd int) error {
		if err := write(fd, []byte("x")); err != nil {
			return err
		}
		if err := sync(fd); err != nil {
			return err
		}
		return unix.Syncfs(fd)
	})
}
