package cli

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
)

// listenAt has a daemon answer at sock until the test ends.
func listenAt(t *testing.T, sock string, register func(*api.Server)) {
	s, calls := socket.New(socket.Config{Path: sock}), api.NewServer(0)
	s.HandleHTTP2(calls.Serve)
	register(calls)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	for { // it listens soon
		if c, err := socket.Connect(t.Context(), sock); err == nil {
			c.Close()
			break
		}
		if t.Context().Err() != nil || len(done) > 0 {
			t.Fatal("the daemon does not listen")
		}
		time.Sleep(time.Millisecond)
	}
}

// answered types a line at a daemon that has the methods of d, and returns what is printed and the exit code.
func answered(t *testing.T, d any, line string) (out, said string, exit int) {
	t.Helper()
	dir := t.TempDir()
	sock := filepath.Join(dir, "sock")
	t.Setenv("UNUM_SOCKET", sock)
	listenAt(t, sock, func(calls *api.Server) {
		if n, ok := d.(api.NodeServer); ok {
			api.RegisterNodeServer(calls, n)
		}
		if v, ok := d.(api.VolumesServer); ok {
			api.RegisterVolumesServer(calls, v)
		}
	})
	catch := func(std **os.File, into *string) (end func()) {
		f, err := os.CreateTemp(dir, "")
		if err != nil {
			t.Fatal(err)
		}
		was := *std
		*std = f
		return func() {
			*std = was
			f.Close()
			b, err := os.ReadFile(f.Name())
			if err != nil {
				t.Error(err)
			}
			*into = string(b)
		}
	}
	defer catch(&os.Stdout, &out)()
	defer catch(&os.Stderr, &said)()
	r := rootCommand()
	r.SetArgs(strings.Fields(line))
	exit = code(t.Context(), r.ExecuteContext(t.Context()))
	return
}
