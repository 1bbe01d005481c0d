package multiraft

import "github.com/cockroachdb/pebble/v2/vfs"

const (
	// logAhead is how much of the engine's log is filled with zeros at a time.
	logAhead = 256 << 10
	// logSmall is how much is written between two syncs at most for the log to be filled ahead: with
	// more the zeros would cost more than they save.
	logSmall = 64 << 10
)

// engineLog is what the engine says that its write-ahead logs are.
const engineLog vfs.DiskWriteCategory = "pebble-wal"

// aheadFS fills the engine's log with zeros before it gets there. A sync of what lies in a file, and
// where something was written before, is one write to the disk. One that moves the file's end
// is a write of the file system's journal too, and takes two to three times as long.
//
// The engine reads zeros as the log's end, as it does what is left in a log that it uses again.
type aheadFS struct{ vfs.FS }

// Create implements vfs.FS.
func (d aheadFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.FS.Create(name, c)
	if err != nil || c != engineLog {
		return f, err
	}
	return &aheadFile{File: f}, nil
}

// ReuseForWrite implements vfs.FS. The engine's first logs are short, so a log often outgrows the file that it reuses.
func (d aheadFS) ReuseForWrite(old, name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.FS.ReuseForWrite(old, name, c)
	if err != nil || c != engineLog {
		return f, err
	}
	return &aheadFile{File: f, filled: writtenSize(f)}, nil
}

// writtenSize returns the size of a log that has just been opened, or 0 if it is unknown: that only costs needless work.
func writtenSize(f vfs.File) int64 {
	info, err := f.Stat()
	if err != nil {
		return 0
	}
	return info.Size()
}

// Unwrap implements vfs.FS.
func (d aheadFS) Unwrap() vfs.FS { return d.FS }

// aheadFile is a log that is written from its beginning, by one goroutine.
type aheadFile struct {
	vfs.File
	end, synced, filled int64
	full                bool // no zeros could be written: it works without
}

// Write implements vfs.File.
func (f *aheadFile) Write(p []byte) (int, error) {
	n, err := f.File.Write(p)
	f.end += int64(n)
	return n, err
}

var zeros [logAhead]byte

// SyncData implements vfs.File.
func (f *aheadFile) SyncData() error {
	if few := f.end-f.synced <= logSmall; few && !f.full && f.filled < f.end+logSmall {
		from := max(f.filled, f.end)
		n, err := f.WriteAt(zeros[:], from)
		f.filled, f.full = from+int64(n), err != nil
	}
	f.synced = f.end
	return f.File.SyncData()
}
