package shim

import (
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// intake counts how much the program reads of an input that its caller can rewind.
type intake struct {
	pipe   *os.File // the shim's end
	theirs int      // the other one, once more: with the last the pipe would go, and what is in it

	mu  sync.Mutex // held over a write
	fed int64
}

func (in *intake) Write(p []byte) (int, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	n, err := in.pipe.Write(p)
	in.fed += int64(n)
	return n, err
}

// end is called once, when nothing of the job runs any more. It returns nil if there is no intake.
func (in *intake) end() (taken *int64) {
	if in == nil {
		return nil
	}
	defer unix.Close(in.theirs)
	in.pipe.Close() // which ends a write that waits
	in.mu.Lock()
	defer in.mu.Unlock()
	left, err := unix.IoctlGetInt(in.theirs, unix.TIOCINQ)
	if err != nil {
		return nil
	}
	return new(in.fed - int64(left))
}
