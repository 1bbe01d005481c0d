package monitor

import (
	"bytes"
	"cmp"
	"os"
	"time"
)

// hostsEvery is how often Plan.MoreHosts is read. A watch would take one of root's few inotify instances.
const hostsEvery = time.Second

// followHosts keeps the container's hosts file in step with Plan.MoreHosts. It is changed in place, as it is mounted.
func (m *monitor) followHosts(path string) error {
	own, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	var last []byte
	update := func() error {
		more, err := os.ReadFile(m.MoreHosts)
		if err != nil || bytes.Equal(more, last) {
			return err
		}
		text := append([]byte(m.Hosts), more...)
		if _, err = own.WriteAt(text, 0); err == nil {
			last = more
		}
		return cmp.Or(err, own.Truncate(int64(len(text))))
	}
	err = update()
	go func() {
		for range time.Tick(hostsEvery) {
			_ = update() // the container keeps the names that it has
		}
	}()
	return err
}
