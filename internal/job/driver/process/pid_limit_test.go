package process

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/shim"
)

func TestLowPIDLimitIsRaisedOrRefusesJobs(t *testing.T) {
	testenv.Root(t, "to mount")
	file, real := filepath.Join(t.TempDir(), "pid_max"), pidLimitFile
	defer func() { pidLimitFile = real }()
	pidLimitFile = func() string { return file }
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(os.WriteFile(file, []byte("32768\n"), 0o644))
	must(unix.Mount(file, file, "", unix.MS_BIND, ""))
	defer unix.Unmount(file, unix.MNT_DETACH)
	must(unix.Mount("", file, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, "")) // as in a container
	log := slog.New(slog.DiscardHandler)
	job := &task{d: &Driver{pids: pidPool{log: log}}}
	_, created := job.Create()
	_, arrived := job.CreateFresh()
	for _, err := range []error{created, arrived, CheckPIDs()} {
		if !errs.Has(err, errs.NotSupported) {
			t.Errorf("with a low limit that is read-only: %v", err)
		}
	}
	must(unix.Mount("", file, "", unix.MS_BIND|unix.MS_REMOUNT, ""))
	must(os.WriteFile(file, []byte("1048576\n"), 0o644))
	must(unix.Mount("", file, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, ""))
	must(errors.Join(checkPIDLimit(file), raisePIDLimit(file, log)))
	if end := highestPage(file) * shim.PageSize; end != 1048576 {
		t.Errorf("with a limit that leaves some room, the PIDs end at %d", end)
	}
	must(unix.Mount("", file, "", unix.MS_BIND|unix.MS_REMOUNT, ""))
	must(checkPIDLimit(file))
	must(raisePIDLimit(file, log))
	if b, _ := os.ReadFile(file); string(b) != "4194304" {
		t.Errorf("the limit is %q", b)
	}
}
