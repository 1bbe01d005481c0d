package cmdenv

import (
	"context"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// atTerminal makes standard input a terminal, and returns its other end and whether it
// shows what is typed.
func atTerminal(t *testing.T) (keys *os.File, shows func() bool) {
	t.Helper()
	keys, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { keys.Close() })
	fd := int(keys.Fd())
	if err := unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	peer, _, en := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.TIOCGPTPEER, unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC)
	if en != 0 {
		t.Fatal(en)
	}
	was := os.Stdin
	os.Stdin = os.NewFile(peer, "terminal")
	t.Cleanup(func() { os.Stdin = was }) // a read that was given up has it still
	return keys, func() bool {
		now, err := unix.IoctlGetTermios(int(peer), unix.TCGETS)
		if err != nil {
			t.Fatal(err)
		}
		return now.Lflag&unix.ECHO != 0
	}
}

// TestInput: a secret that is typed is not shown, and Ctrl-C ends the asking, for a value
// too, with the terminal as it was.
func TestInput(t *testing.T) {
	keys, shows := atTerminal(t)
	type answer struct {
		text []byte
		err  error
	}
	ask := func(ctx context.Context, secret bool) <-chan answer {
		got := make(chan answer, 1)
		go func() {
			b, err := Input(ctx, "test", 100, secret)
			got <- answer{b, err}
		}()
		for end := time.Now().Add(10 * time.Second); shows() == secret; time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatal("a secret is shown")
			}
		}
		return got
	}
	typed := ask(t.Context(), true)
	if _, err := keys.WriteString("xyzzy\n"); err != nil {
		t.Fatal(err)
	}
	if a := <-typed; a.err != nil || string(a.text) != "xyzzy\n" || !shows() {
		t.Errorf("%q, %v, shown again: %v", a.text, a.err, shows())
	}
	for _, secret := range []bool{true, false} {
		ctx, cancel := context.WithCancelCause(t.Context())
		typed = ask(ctx, secret)
		cancel(errs.Interrupted.Err())
		select {
		case a := <-typed:
			if !errs.Has(a.err, errs.Interrupted) || !shows() {
				t.Errorf("interrupted: %v, shown again: %v", a.err, shows())
			}
		case <-time.After(10 * time.Second):
			t.Fatal("it cannot be interrupted")
		}
	}
}

// TestTyped: who is told to say it again as root is told what he typed.
func TestTyped(t *testing.T) {
	if got := Typed([]string{"join", "-d", "alpha:7400", "-"}); got != "join -d alpha:7400 TOKEN" {
		t.Error(got)
	}
}
