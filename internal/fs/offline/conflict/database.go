package conflict

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/signals"
)

const (
	sqliteMagic = "SQLite format 3\x00"
	// placeholder stands in for a database while its logs are exchanged. Without a file, a program would create one.
	placeholder = "This database is being replaced. To finish, run: unum conflicts resolve --mine PATH\n"
)

// sqliteSuffixes apply to a database that had no log when the conflict arose, and may have gained one since.
var sqliteSuffixes = []string{"-journal", "-wal", "-shm"}

// lockDatabase keeps programs out of one side's database, and returns the suffixes of its further files. It does nothing
// for other conflicts.
func (c Conflict) lockDatabase(path string) (logs []string, unlock func(), err error) {
	var held []*os.File
	unlock = func() {
		for _, f := range held {
			f.Close()
		}
	}
	if len(c.Suffixes) == 0 {
		return nil, unlock, nil
	}
	for _, suffix := range append([]string{""}, c.Suffixes...) {
		info, err := inspect(path + suffix)
		if isFile(info) {
			var f *os.File
			if f, err = lock(path + suffix); err == nil {
				held = append(held, f)
			}
		}
		if err != nil {
			unlock()
			return nil, nil, err
		}
		if suffix != "" && info != nil && !info.IsDir() {
			logs = append(logs, suffix)
		}
	}
	return logs, unlock, nil
}

// lock locks a whole file. A read-only file can be locked only against writers.
func lock(path string) (*os.File, error) {
	l := unix.Flock_t{Type: unix.F_WRLCK}
	f, err := open(path, os.O_RDWR)
	if errors.Is(err, fs.ErrPermission) {
		l.Type = unix.F_RDLCK
		f, err = open(path, os.O_RDONLY)
	}
	if err != nil {
		return nil, err
	}
	other := unix.Flock_t{Type: unix.F_WRLCK}
	err = signals.Retry(func() error { return unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &l) })
	if err == nil {
		err = signals.Retry(func() error { return unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &other) })
	}
	if err == unix.EAGAIN || err == nil && other.Type != unix.F_UNLCK {
		err = errs.E(errs.Busy, "", "", "a program is using the database").WithRemedy("close it on every machine, then repeat the command")
	}
	if err != nil {
		f.Close()
		return nil, errs.Wrap(err, "lock", path)
	}
	return f, nil
}

// replaceDatabase moves the copy's files to the path. The copy stays complete until its main file moves.
func (c Conflict) replaceDatabase(exists bool) error {
	theirLogs, unlockTheirs, err := c.lockDatabase(c.Path)
	if err != nil {
		return err
	}
	defer unlockTheirs()
	// An interrupted attempt leaves links to the copy's logs, which cannot be locked twice.
	if startsWith(c.Path, placeholder) {
		unlockTheirs()
	}
	myLogs, unlockMine, err := c.lockDatabase(c.Copy)
	if err != nil {
		return err
	}
	defer unlockMine()
	model := c.Copy
	if exists {
		model = c.Path
	}
	for _, suffix := range append([]string{""}, myLogs...) {
		if err := inherit(c.Copy+suffix, model); err != nil {
			return err
		}
	}
	standIn, err := stage([]byte(placeholder), model)
	if err != nil {
		return err
	}
	defer os.Remove(standIn)
	held, err := lock(standIn)
	if err != nil {
		return err
	}
	defer held.Close()
	if err := os.Rename(standIn, c.Path); err != nil {
		return err
	}
	if err := c.moveDatabase(theirLogs, myLogs); err != nil {
		return errs.E(errs.ClassOf(err), "", "", "the database is not completely replaced: %w", err).WithRemedy("repeat the command")
	}
	return removeAll(c.Copy, myLogs)
}

func (c Conflict) moveDatabase(theirLogs, myLogs []string) error {
	if err := removeAll(c.Path, theirLogs); err != nil {
		return err
	}
	for _, suffix := range myLogs {
		if err := os.Link(c.Copy+suffix, c.Path+suffix); err != nil {
			return err
		}
	}
	if err := os.Rename(c.Copy, c.Path); err != nil {
		return err
	}
	return syncPath(filepath.Dir(c.Path))
}
