package multiraft

import (
	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// logStep is how much disk space a log of the engine's takes at a time.
const logStep = 1 << 20

// logRemover has a database remove its old write-ahead logs. By itself it keeps five to write over, 90 MiB,
// which pays only where each write is synced. It keeps none for a cleaner that archives them: this
// one passes for such, and deletes.
type logRemover struct {
	pebble.DeleteCleaner
	archiver
}

type archiver struct{ pebble.ArchiveCleaner }

// thriftyFS has the engine's logs take disk space as they grow. By itself it takes 18 MiB for each at once,
// and a young database has five that hold next to nothing.
type thriftyFS struct{ vfs.FS }

// Create implements vfs.FS.
func (d thriftyFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.FS.Create(name, c)
	return thrifty(f, c), err
}

// ReuseForWrite implements vfs.FS.
func (d thriftyFS) ReuseForWrite(old, name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.FS.ReuseForWrite(old, name, c)
	return thrifty(f, c), err
}

// Unwrap implements vfs.FS.
func (d thriftyFS) Unwrap() vfs.FS { return d.FS }

func thrifty(f vfs.File, c vfs.DiskWriteCategory) vfs.File {
	if f == nil || c != engineLog {
		return f
	}
	return &thriftyFile{File: f, taken: writtenSize(f)} // taking space again would make the next sync write the file system's journal
}

// thriftyFile is a log that is written from its beginning, by one goroutine.
type thriftyFile struct {
	vfs.File
	end, taken int64
	takes      bool // the engine wants space taken before it is written
}

// Preallocate implements vfs.File.
func (f *thriftyFile) Preallocate(_, _ int64) error {
	f.takes = true
	return nil
}

// Write implements vfs.File.
func (f *thriftyFile) Write(p []byte) (int, error) {
	if end := f.end + int64(len(p)); f.takes && end > f.taken {
		_ = f.File.Preallocate(f.taken, end+logStep-f.taken) // if there is no room the write says so
		f.taken = end + logStep
	}
	n, err := f.File.Write(p)
	f.end += int64(n)
	return n, err
}
