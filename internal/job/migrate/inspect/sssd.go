package inspect

import (
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// After one lookup of a user or group, SSSD's client library keeps a cache file mapped and a socket connected. Both
// belong to the machine. A restored job finds them as after a restart of SSSD, with the file deleted and the connection
// reset, so the library turns to the new node's.

// Tests change these paths.
var (
	sssdCaches = "/var/lib/sss/mc"
	sssdSocket = "/var/lib/sss/pipes/nss"
)

func (f *File) isSSSDCache() bool {
	return f.Mode&unix.S_IFMT == unix.S_IFREG && !f.Write && filepath.Dir(string(f.Path)) == sssdCaches
}

// sssd notes a connection to SSSD.
func (ss *sockets) sssd(sock int, who string) error {
	// The library repeats a request after a reset, but not once it has begun to read the answer.
	if unread, _ := unix.IoctlGetInt(sock, unix.SIOCINQ); unread > 0 && ss.still {
		return errs.E(errs.Busy, "", "", "it is looking up a user or group %s; try again", who)
	}
	return ss.noteReset(sock)
}

// noteReset notes a connection that is restored as reset by its peer.
func (ss *sockets) noteReset(sock int) error {
	var st unix.Stat_t
	if err := unix.Fstat(sock, &st); err != nil {
		return err
	}
	if !slices.Contains(ss.reset, st.Ino) {
		ss.reset = append(ss.reset, st.Ino)
	}
	return nil
}
