package fdstore

import (
	"cmp"
	"errors"
	"io"
	"io/fs"
	"net"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
)

// The keeper sends descriptors in batches, each with one byte. The first descriptor is a file with the manifest: a CBOR
// array of entries, whose sockets are the remaining descriptors in order. This is a format between adjacent releases.
type entry struct {
	Key     string `cbor:"1,keyasint"`
	Data    []byte `cbor:"2,keyasint,omitempty"`
	Sockets int    `cbor:"3,keyasint"`
}

const (
	// batchSize is the number of descriptors in one message. The kernel allows 253.
	batchSize = 250
	// transferLimit bounds the transfer to the next daemon.
	transferLimit = 10 * time.Second
)

// keeperPath returns where the keeper listens, given the daemon's control socket.
func keeperPath(control string) string { return control + ".keeper" }

// PassOn gives the open listeners and the added items to a keeper, and returns when that runs. control is the path of the
// daemon's control socket. The keeper waits for at most keep.
func (s *Store) PassOn(control string, keep time.Duration) error {
	items := s.collectOutgoing()
	if len(items) == 0 {
		return nil
	}
	var sockets []*os.File
	for _, it := range items {
		defer it.Close()
		sockets = append(sockets, it.Files...)
	}
	manifest, err := writeManifest(items)
	if err == nil {
		defer manifest.Close()
		err = startKeeper(control, keep, append([]*os.File{manifest}, sockets...))
	}
	return errs.Wrap(err, "pass the sockets to the next daemon", "")
}

func writeManifest(items []keyedItem) (*os.File, error) {
	fd, err := unix.MemfdCreate("unum-sockets", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	f := os.NewFile(uintptr(fd), "manifest")
	var entries []entry
	for _, it := range items {
		entries = append(entries, entry{it.key, it.Data, len(it.Files)})
	}
	if _, err := f.Write(wire.MustMarshal(entries)); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// Inherit takes the items from the predecessor's keeper, if one runs. The predecessor must have exited.
func (s *Store) Inherit(control string) error {
	c, err := net.DialUnix("unixpacket", nil, &net.UnixAddr{Name: keeperPath(control)})
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) {
		return nil
	}
	var files []*os.File
	var items map[string][]Item
	if err == nil {
		defer c.Close()
		files, err = receiveFiles(c)
	}
	if err == nil && len(files) > 0 {
		defer files[0].Close()
		items, err = readManifest(io.NewSectionReader(files[0], 0, 1<<62), files[1:])
	}
	if err != nil {
		Item{Files: files}.Close()
		return errs.Wrap(err, "take over the previous daemon's sockets", "")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inherited = items
	return nil
}

// receiveFiles reads until the keeper has closed its own copies, so that closing one of the files ends its connection.
func receiveFiles(c *net.UnixConn) (files []*os.File, _ error) {
	c.SetDeadline(time.Now().Add(transferLimit))
	for oob := make([]byte, unix.CmsgSpace(4*batchSize)); ; {
		n, size, flags, _, err := c.ReadMsgUnix(make([]byte, 1), oob)
		if errors.Is(err, io.EOF) || err == nil && n == 0 {
			return files, nil
		} else if err != nil {
			return files, err
		}
		messages, err := unix.ParseSocketControlMessage(oob[:size])
		for _, m := range messages {
			fds, _ := unix.ParseUnixRights(&m) // readManifest notices missing descriptors
			for _, fd := range fds {
				files = append(files, os.NewFile(uintptr(fd), "socket"))
			}
		}
		if err != nil || flags&unix.MSG_CTRUNC != 0 {
			return files, errors.Join(err, errs.E(errs.NoSpace, "", "", "the limit on open files is too low"))
		}
	}
}

func readManifest(manifest io.Reader, sockets []*os.File) (map[string][]Item, error) {
	var entries []entry
	b, err := io.ReadAll(manifest)
	if err = cmp.Or(err, wire.Unmarshal(b, &entries)); err != nil {
		return nil, err
	}
	items := map[string][]Item{}
	for _, e := range entries {
		if e.Sockets < 0 || e.Sockets > len(sockets) {
			return nil, errs.E(errs.Corrupt, "", "", "the keeper has sent too few sockets")
		}
		items[e.Key] = append(items[e.Key], Item{e.Data, sockets[:e.Sockets]})
		sockets = sockets[e.Sockets:]
	}
	Item{Files: sockets}.Close()
	return items, nil
}
