package cli

import (
	"path/filepath"
	"testing"

	"github.com/unum-os/unum/internal/control/api"
)

// Only faults that are marked as harmless leave the exit code at 0.
func TestRecoverExitCode(t *testing.T) {
	for _, c := range []struct {
		fault *api.Fault
		exit  int
	}{
		{&api.Fault{State: "left", Harmless: true}, 0},
		{&api.Fault{State: "left"}, 4},
		{&api.Fault{State: "left", Lost: 1}, 4},
		{&api.Fault{State: "unknown"}, 8},
	} {
		sock := filepath.Join(t.TempDir(), "sock")
		t.Setenv("UNUM_SOCKET", sock)
		listenAt(t, sock, func(calls *api.Server) {
			api.RegisterVolumesServer(calls, checker{found: &api.CheckResponse{Fault: c.fault}})
		})
		if exit := listLost(t.Context(), &api.RecoverResponse{}); exit != c.exit {
			t.Errorf("%v: exit code %d, want %d", c.fault, exit, c.exit)
		}
	}
}
