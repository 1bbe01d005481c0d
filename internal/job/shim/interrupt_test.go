package shim

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestInterruptingKeys(t *testing.T) {
	const cooked = unix.ISIG | unix.ICANON
	for _, c := range []struct {
		keys  string
		mode  uint32
		shell bool
		want  unix.Signal
	}{
		{"text\n\x00\x04", cooked, false, 0},
		{"\x03yes\n", cooked, false, unix.SIGINT},
		{"\x1c", cooked, false, unix.SIGQUIT},
		{"\x03exit 0\n", cooked, true, 0},
		{"\x03\r\r", cooked, true, unix.SIGINT},
		{"\x03:wq\r", 0, false, 0},
		{"\x03", 0, false, unix.SIGINT},
	} {
		var i interruption
		settings := unix.Termios{Lflag: c.mode}
		settings.Cc[unix.VINTR], settings.Cc[unix.VQUIT] = 3, 0x1c
		if i.typed([]byte(c.keys), &settings, func() bool { return c.shell }); i.signal() != int(c.want) {
			t.Errorf("%#v: signal %d", c, i.signal())
		}
	}
}
