package disk

import (
	"errors"
	"path/filepath"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
)

// replacing keeps two calls of Replace from writing the same draft. One lock suffices, because the files are few and small.
var replacing sync.Mutex

// Replace writes a small file atomically and durably: after a crash the file is the old or the new one, and after
// success it is the new one. The draft is named path + ".new". Concurrent calls wait for each other.
func Replace(d FS, path string, data []byte) error {
	replacing.Lock()
	defer replacing.Unlock()
	draft := path + ".new"
	f, err := Create(d, draft)
	if err != nil {
		return errs.Wrap(err, "save", path)
	}
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	err = errors.Join(err, f.Close())
	if err == nil {
		err = d.Rename(draft, path)
	}
	if err != nil {
		return errs.Wrap(errors.Join(err, d.Remove(draft)), "save", path)
	}
	return errs.Wrap(SyncDir(d, filepath.Dir(path)), "save", path)
}
