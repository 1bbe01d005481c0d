package socket

import (
	"os"
	"path/filepath"
	"time"

	"github.com/unum-os/unum/internal/base/patience"
)

// A command that finds no daemon cannot ask how long to wait for one. The daemon therefore keeps the cluster's
// patience in a file beside its socket. The file outlives a crash or a restart, but not an orderly stop.
const patienceSuffix = ".patience"

// PublishPatience writes that file for the socket at path.
func PublishPatience(path string, d time.Duration) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	next := path + patienceSuffix + ".new"
	os.Remove(next) // a crash may have left it
	f, err := os.OpenFile(next, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := f.Chmod(0o644); err != nil { // whatever the umask
		return err
	}
	if _, err := f.WriteString(d.String() + "\n"); err != nil {
		return err
	}
	return os.Rename(next, path+patienceSuffix)
}

// WithdrawPatience tells commands that no daemon is expected at path.
func WithdrawPatience(path string) error { return os.RemoveAll(path + patienceSuffix) }

// Patience returns how long to wait for the daemon at path: the caller's own choice, or else the cluster's patience.
// It returns 0 if no daemon is expected.
func Patience(path string, own patience.Choice) time.Duration {
	text, err := os.ReadFile(path + patienceSuffix)
	if err != nil {
		return 0
	}
	cluster, _ := patience.Parse(string(text)) // a damaged file counts as 0
	return own.Or(cluster.Or(0))
}
