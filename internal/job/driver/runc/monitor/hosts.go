package monitor

import (
	"cmp"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// followHosts keeps the container's hosts file in step with Plan.MoreHosts. Both are changed in place, as they are mounted.
func (m *monitor) followHosts(path string) error {
	own, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	update := func() error {
		more, err := os.ReadFile(m.MoreHosts)
		if err != nil {
			return err
		}
		text := append([]byte(m.Hosts), more...)
		_, err = own.WriteAt(text, 0)
		return cmp.Or(err, own.Truncate(int64(len(text))))
	}
	wait := watchFile(m.MoreHosts)
	err = update()
	go func() {
		for {
			wait()
			_ = update() // the container keeps the names that it has
		}
	}()
	return err
}

// pollEvery is how often a file is read if it cannot be watched. Root has only 128 inotify instances by default.
const pollEvery = time.Second

// watchFile returns a function that waits until the file may have changed.
func watchFile(path string) (wait func()) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err == nil {
		events := os.NewFile(uintptr(fd), "inotify")
		if _, err = unix.InotifyAddWatch(fd, path, unix.IN_MODIFY); err == nil {
			return func() { events.Read(make([]byte, unix.PathMax)) }
		}
		events.Close()
	}
	return func() { time.Sleep(pollEvery) }
}
