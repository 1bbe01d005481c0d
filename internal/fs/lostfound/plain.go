package lostfound

import (
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

const (
	plainPrefix = "unpublished-"
	// maxPlainName bounds the part of a plain file's name that shows its path, in bytes.
	maxPlainName = 200
)

// Link keeps a synced local file for which Put has no room, as a plain file that is named after its path in the
// shared file system. That takes no space. Only an administrator removes it.
func (s *Store) Link(local, path string) error {
	name := url.PathEscape(strings.TrimPrefix(path, "/"))
	name = fmt.Sprint(plainPrefix, time.Now().UnixNano(), "-", name[max(0, len(name)-maxPlainName):])
	err := s.fs.MkdirAll(s.dir, 0o700)
	if err == nil {
		err = s.fs.Link(local, filepath.Join(s.dir, name))
	}
	if err == nil {
		_, err = s.PlainFiles()
		err = errors.Join(err, disk.SyncDir(s.fs, s.dir), disk.SyncDir(s.fs, filepath.Dir(s.dir)))
	}
	return errs.Wrap(err, "set aside", s.dir)
}

// PlainFiles returns the paths of the files that Link has kept, and updates the Summary.
func (s *Store) PlainFiles() (paths []string, err error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	names, err := s.fs.List(s.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, errs.Wrap(err, "look for lost changes", s.dir)
	}
	for _, name := range names {
		if strings.HasPrefix(name, plainPrefix) {
			paths = append(paths, filepath.Join(s.dir, name))
		}
	}
	slices.Sort(paths)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.plain = paths
	return paths, nil
}
