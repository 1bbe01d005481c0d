package procinfo

import (
	"os"
	"os/exec"
	"syscall"
	"testing"
)

func TestSocketsBelow(t *testing.T) {
	fd, err := syscall.Socket(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	socket := os.NewFile(uintptr(fd), "socket")
	defer socket.Close()
	for _, files := range [][]*os.File{nil, {socket}} {
		child := exec.Command("sleep", "1000")
		child.ExtraFiles = files
		if err := child.Start(); err != nil {
			t.Fatal(err)
		}
		if got := SocketsBelow(os.Getpid()); got != (files != nil) {
			t.Errorf("a child with %d sockets: %v", len(files), got)
		}
		child.Process.Kill()
		child.Wait()
	}
}
