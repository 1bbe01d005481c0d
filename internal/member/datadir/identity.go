package datadir

import (
	"fmt"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
)

// LoadIdentity reads the identity files and checks them against each other and against node.json.
func (dir Dir) LoadIdentity(d Info) (h *pki.Holder, volumeKey [32]byte, err error) {
	names := []string{FileCA, FileCert, FileKey, FileCSR}
	if d.Role == state.RoleStore {
		names = append(names, FileVolumeKey)
	}
	files := map[string][]byte{}
	for _, name := range names {
		if files[name], err = pki.Load(dir.FS, dir.Join(name)); err != nil {
			return nil, volumeKey, dir.Damaged(name, err)
		}
	}
	trust, err := pki.ParseTrust(files[FileCA])
	if err != nil {
		return nil, volumeKey, dir.Damaged(FileCA, err)
	}
	if trust.Cluster() != d.Cluster {
		return nil, volumeKey, dir.foreign(FileCA, "the certificate authority belongs to cluster %s, but %s names cluster %s", trust.Cluster(), FileNode, d.Cluster)
	}
	if h, err = pki.NewHolder(trust, files[FileCert], files[FileKey]); err != nil {
		return nil, volumeKey, dir.Damaged(FileCert, fmt.Errorf("with %s and %s: %w", FileKey, FileCA, err))
	}
	if h.Node() != d.Node {
		return nil, volumeKey, dir.foreign(FileCert, "the certificate belongs to %v, but %s names %v", h.Node(), FileNode, d.Node)
	}
	if pub, err := pki.RequestKey(files[FileCSR]); err != nil {
		return nil, volumeKey, dir.Damaged(FileCSR, errs.E(errs.Corrupt, "", "", "%v", err))
	} else if !h.Holds(pub) {
		return nil, volumeKey, dir.Damaged(FileCSR, errs.E(errs.Corrupt, "", "", "the certificate request is for a different key"))
	}
	if d.Role == state.RoleStore {
		if volumeKey, err = DecodeKey(files[FileVolumeKey]); err != nil {
			return nil, volumeKey, dir.Damaged(FileVolumeKey, err)
		}
	}
	return h, volumeKey, nil
}
