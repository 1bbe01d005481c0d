package agent

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	osexec "os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/exec"
)

// TestExecPackage holds the Go package to what os/exec does with the same commands,
// and to the truth about nodes.
func TestExecPackage(t *testing.T) {
	r := newRig(t)
	t.Setenv("UNUM_SOCKET", r.sock)
	t.Setenv("TWICE", "first")

	c := exec.Command("sh", "-c", `cat; pwd; echo "$TWICE $0 $UNUM_NODE"; echo to stderr >&2; exit 7`, "a  b")
	c.Dir, c.Env, c.Stdin = "/usr", append(os.Environ(), "TWICE=last"), strings.NewReader("all of it\n")
	out, err := c.Output()
	var exit *exec.ExitError
	if !errors.As(err, &exit) || exit.ExitCode() != 7 || string(exit.Stderr) != "to stderr\n" || string(out) != "all of it\n/usr\nlast a  b n2\n" {
		t.Errorf("%q, %v", out, err)
	}
	if c.Process.Node != "n2" || c.ProcessState.Job() == 0 || c.ProcessState.String() != "exit status 7" {
		t.Errorf("%+v", c.ProcessState)
	}
	if out, err := exec.Command("sh", "-c", "echo 1; echo 2 >&2; echo 3").CombinedOutput(); err != nil || string(out) != "1\n2\n3\n" {
		t.Errorf("%q, %v", out, err)
	}

	for _, name := range []string{"no-such-program", "/etc/passwd", "/etc"} {
		err, want := exec.Command(name).Start(), osexec.Command(name).Start()
		if err == nil || want == nil || errors.Is(err, exec.ErrFailed) || errors.Is(err, exec.ErrNotFound) != (name == "no-such-program") {
			t.Errorf("%s: %v; os/exec: %v", name, err, want)
		}
	}

	// Pipes, there and back, with an end that the command waits for.
	c = exec.Command("tr", "a-z", "A-Z")
	c.On = "n1"
	in, err1 := c.StdinPipe()
	back, err2 := c.StdoutPipe()
	if err := errors.Join(err1, err2, c.Start()); err != nil {
		t.Fatal(err)
	}
	big := bytes.Repeat([]byte("abc"), 100_000)
	go func() { in.Write(big); in.Close() }()
	got, err := io.ReadAll(back)
	if err != nil || !bytes.Equal(got, bytes.ToUpper(big)) || c.Process.Node != "n1" {
		t.Errorf("%d bytes of %d from %s: %v", len(got), len(big), c.Process.Node, err)
	}
	if err := c.Wait(); err != nil {
		t.Error(err)
	}

	// A file is read as if the command itself had it: the caller may close it, and what
	// comes after the command's end is for others.
	for _, close := range []bool{true, false} {
		from, to, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		var out bytes.Buffer
		c = exec.Command("head", "-n", "1")
		c.Stdin, c.Stdout = from, &out
		if err := c.Start(); err != nil {
			t.Fatal(err)
		}
		if close {
			from.Close()
		}
		to.WriteString("first\n")
		if err := c.Wait(); err != nil || out.String() != "first\n" {
			t.Errorf("%q, %v", out.String(), err)
		}
		if _, err := to.WriteString("later\n"); close != errors.Is(err, syscall.EPIPE) {
			t.Errorf("with its input closed (%v): %v", close, err)
		}
		to.Close()
		if rest, _ := io.ReadAll(from); !close && string(rest) != "later\n" {
			t.Errorf("%q is left of the input", rest)
		}
		from.Close()
	}

	// A context that ends kills; a Cancel of one's own does what it does.
	ctx, cancel := context.WithCancel(context.Background())
	c = exec.CommandContext(ctx, "sh", "-c", "trap 'exit 3' TERM; echo up; while :; do sleep 0.01; done")
	c.Cancel = func() error { return c.Process.Signal(syscall.SIGTERM) }
	back, _ = c.StdoutPipe()
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	io.ReadFull(back, make([]byte, 3))
	cancel()
	if err := c.Wait(); !errors.As(err, &exit) || exit.ExitCode() != 3 {
		t.Errorf("ended by TERM: %v", err)
	}
	if err := c.Process.Kill(); !errors.Is(err, os.ErrProcessDone) {
		t.Errorf("a kill afterwards: %v", err)
	}
	ctx, cancel = context.WithCancel(context.Background())
	c = exec.CommandContext(ctx, "sleep", "100")
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	cancel()
	if err := c.Wait(); !errors.As(err, &exit) || exit.Signal() != syscall.SIGKILL || exit.ExitCode() != -1 {
		t.Errorf("killed: %v", err)
	}

	// A node that falls silent is not taken for a command that failed.
	c = exec.Command("sleep", "100")
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	r.f.cut.Store(true)
	err = c.Wait()
	r.f.cut.Store(false)
	if !errors.Is(err, exec.ErrFailed) || errors.As(err, &exit) || !strings.Contains(err.Error(), "n2") {
		t.Errorf("after %v: %v", time.Since(began), err)
	}
}
