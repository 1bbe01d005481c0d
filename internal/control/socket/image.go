package socket

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// ImageEnv is the environment variable that tells the daemon the fingerprint of
// the program it is.
const ImageEnv = "UNUM_CORE_ID"

const verbImage = "image"

// SlurmImage follows a fingerprint to ask for that build's cmd/unum-slurm instead of its core.
const SlurmImage = "/slurm"

// OpenSlurm opens the copy of cmd/unum-slurm that this program carries. It is nil if there is none.
var OpenSlurm func() (fs.File, error)

// HandleImage lets command lines of the same build start the core from the
// daemon's own program image instead of unpacking theirs.
func (s *Server) HandleImage() {
	id := os.Getenv(ImageEnv)
	slurm := sync.OnceValues(unpackSlurm) // it stays open
	s.Handle(verbImage, func(ctx context.Context, c *Conn, req []byte) error {
		asked, wantsSlurm := strings.CutSuffix(string(req), SlurmImage)
		if id == "" || id != asked {
			return errs.E(errs.NotFound, "", "", "the daemon is a different build")
		}
		path := "/proc/self/exe"
		if wantsSlurm {
			image, err := slurm()
			if err != nil {
				return errs.Wrap(err, "unpack Slurm's commands", "")
			}
			path = fmt.Sprintf("/proc/self/fd/%d", image.Fd())
		}
		f, err := os.Open(path)
		if err != nil {
			return errs.Wrap(err, "open the daemon's executable", "")
		}
		defer f.Close()
		return c.Send(nil, f)
	})
}

func unpackSlurm() (*os.File, error) {
	if OpenSlurm == nil {
		return nil, errs.E(errs.NotFound, "", "", "this build has none")
	}
	src, err := OpenSlurm()
	if err != nil {
		return nil, err
	}
	defer src.Close()
	return SealImage("unum-slurm", src)
}

// imageSeals make a program in memory unchangeable for ever: a daemon gives its image to
// other users. F_SEAL_WRITE is not among them: it is refused (EBUSY)
// while the kernel holds a page that was just written, and nobody has mapped the file
// for writing, which is all that F_SEAL_FUTURE_WRITE would leave.
const imageSeals = unix.F_SEAL_SEAL | unix.F_SEAL_SHRINK | unix.F_SEAL_GROW | unix.F_SEAL_FUTURE_WRITE

// SealImage copies a program to a file in memory that nobody can change.
func SealImage(name string, src io.Reader) (*os.File, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING|unix.MFD_EXEC)
	if errors.Is(err, unix.EINVAL) { // older than 6.3
		fd, err = unix.MemfdCreate(name, unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	}
	if err != nil {
		return nil, err
	}
	dst := os.NewFile(uintptr(fd), name)
	if _, err = io.CopyBuffer(struct{ io.Writer }{dst}, struct{ io.Reader }{src}, make([]byte, 1<<20)); err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, imageSeals)
	}
	if err != nil {
		dst.Close()
		return nil, err
	}
	return dst, nil
}

// Image asks the daemon behind path for its program image of fingerprint id. A
// daemon of neither root's nor the caller's own is not believed.
func Image(path, id string, timeout time.Duration) (*os.File, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	c, err := Dial(ctx, path)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	peer, err := peerCred(c.c)
	if err != nil {
		return nil, err
	}
	if peer.UID != 0 && int(peer.UID) != unix.Geteuid() {
		return nil, errs.E(errs.Permission, "", "", "the daemon belongs to another user")
	}
	c.SetDeadline(time.Now().Add(timeout))
	if err := c.Start(verbImage, []byte(id)); err != nil {
		return nil, err
	}
	_, files, err := c.Recv()
	if err != nil {
		return nil, err
	}
	if len(files) != 1 {
		closeAll(files)
		return nil, errs.E(errs.Corrupt, "", "", "the daemon's answer is malformed")
	}
	return files[0], nil
}
