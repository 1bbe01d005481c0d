package behave

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

func init() {
	All = append(All, []Behaviour{
		{Name: "handles of files", do: func(p *Place) {
			p.mkdir("d", "d/e")
			p.put("d/e/f", "by handle")
			h, _, err := unix.NameToHandleAt(unix.AT_FDCWD, p.at("d/e/f"), 0)
			p.OK(err, "name_to_handle_at")
			p.byHandle(h, "by handle")
			p.OK(unix.Rename(p.at("d/e/f"), p.at("g")), "rename")
			p.byHandle(h, "by handle")
			dir, _, err := unix.NameToHandleAt(unix.AT_FDCWD, p.at("d/e"), 0)
			p.OK(err, "name_to_handle_at")
			m := p.open("", unix.O_RDONLY, 0)
			fd, err := unix.OpenByHandleAt(m, dir, unix.O_RDONLY|unix.O_DIRECTORY)
			p.OK(err, "open a directory by handle")
			defer unix.Close(fd)
			var up unix.Stat_t
			p.OK(unix.Fstatat(fd, "..", &up, 0), "..")
			same(p, up.Ino, p.stat("d").Ino, "its parent")
			p.OK(os.WriteFile(p.at("handle"), append([]byte{byte(h.Type())}, h.Bytes()...), 0o600), "keep the handle")
			p.put("gone", "")
			h, _, err = unix.NameToHandleAt(unix.AT_FDCWD, p.at("gone"), 0)
			p.OK(err, "name_to_handle_at")
			p.OK(unix.Unlink(p.at("gone")), "unlink")
			p.is(unix.ESTALE, openUntilError(m, h), "open what is gone")
		}, look: func(p *Place) {
			b, err := os.ReadFile(p.at("handle"))
			p.OK(err, "read the handle")
			p.byHandle(unix.NewFileHandle(int32(b[0]), b[1:]), "by handle")
		}},
	}...)
}

// openUntilError opens a handle until that fails, and returns nil if it never does. An unlinked file can be opened
// by handle while any reference to it remains, and the kernel releases a closed FUSE file in the background.
func openUntilError(mount int, h unix.FileHandle) error {
	for until := time.Now().Add(20 * time.Second); time.Now().Before(until); time.Sleep(50 * time.Millisecond) {
		fd, err := unix.OpenByHandleAt(mount, h, unix.O_PATH|unix.O_CLOEXEC) // O_PATH needs no release of its own
		if err != nil {
			return err
		}
		unix.Close(fd)
	}
	return nil
}

// byHandle opens a file by its handle, after the kernel may have forgotten it.
func (p *Place) byHandle(h unix.FileHandle, want string) {
	m := p.open("", unix.O_RDONLY, 0)
	fd, err := unix.OpenByHandleAt(m, h, unix.O_RDONLY)
	p.OK(err, "open_by_handle_at")
	defer unix.Close(fd)
	b := make([]byte, 64)
	n, err := unix.Pread(fd, b, 0)
	p.OK(err, "read")
	same(p, string(b[:n]), want, "content by handle")
}
