package frontend

import (
	"io"
	"sync"

	"golang.org/x/sys/unix"
)

// rewinder reads an input that is a file, and gives back what the command has not read of it: it may be the rest of
// the script that has started the command.
type rewinder struct {
	descriptor
	mu   sync.Mutex
	read int64
	over bool
}

func (r *rewinder) Read(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.over {
		return 0, io.EOF
	}
	n, err := r.descriptor.Read(p)
	r.read += int64(n)
	return n, err
}

// rewind leaves the file where it would be if the command, which has taken so many bytes, had read it by itself.
func (r *rewinder) rewind(taken int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.over = true; 0 <= taken && taken < r.read {
		unix.Seek(r.fd, taken-r.read, io.SeekCurrent)
	}
}
