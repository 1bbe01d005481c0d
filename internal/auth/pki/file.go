package pki

import (
	"io"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

// maxFile bounds a PEM file: a certificate and a key take less than 2 KiB.
const maxFile = 64 << 10

// Load reads a key or a certificate that disk.Replace has written. A file that others can read is refused with
// class Permission.
func Load(d disk.FS, path string) ([]byte, error) {
	f, err := d.Open(path)
	if err != nil {
		return nil, errs.Wrap(err, "load", path)
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return nil, errs.Wrap(err, "load", path)
	}
	if st.Mode().Perm()&0o077 != 0 {
		return nil, errs.E(errs.Permission, "load", path, "others may read it (mode %04o)", st.Mode().Perm()).
			WithRemedy("chmod 600 %s, and if others use this machine, join again under a new identity", path)
	}
	b, err := io.ReadAll(io.LimitReader(f, maxFile+1))
	if err != nil {
		return nil, errs.Wrap(err, "load", path)
	}
	if len(b) > maxFile {
		return nil, errs.E(errs.TooLarge, "load", path, "more than %d bytes", maxFile)
	}
	return b, nil
}
