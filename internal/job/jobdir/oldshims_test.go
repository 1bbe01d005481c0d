package jobdir

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// The test's own process stands in for every shim.
func TestOldShims(t *testing.T) {
	data, pid := t.TempDir(), os.Getpid()
	if err := RefuseOldShims(data); err != nil {
		t.Errorf("a node that has never had a job: %v", err)
	}
	store := func(id ids.Job, old bool, change func(*Meta)) {
		mt := Meta{Record: jobstate.Job{ID: id, State: jobstate.Running, Spec: jobstate.Spec{Argv: [][]byte{[]byte("make")}}}}
		mt.SetHandle(driver.Handle{PID: pid, Born: procinfo.StatOf(pid).Born})
		if old {
			mt.ReadsLeaseLock = false
		}
		change(&mt)
		if err := os.MkdirAll(Path(data, id), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := Write(Path(data, id), mt); err != nil {
			t.Fatal(err)
		}
	}
	store(1, false, func(*Meta) {})
	store(2, true, func(mt *Meta) { mt.Record.State = jobstate.Exited })
	store(3, true, func(mt *Meta) { mt.Born++ }) // another process has its PID
	store(4, true, func(mt *Meta) { mt.Boot = "an earlier boot" })
	store(5, true, func(mt *Meta) { mt.Shim, mt.Born = 0, 0 }) // it waits for its start
	if err := RefuseOldShims(data); err != nil {
		t.Errorf("no old shim runs: %v", err)
	}

	store(9, true, func(*Meta) {})
	store(10, true, func(mt *Meta) { mt.Record.Spec.Name = "nightly" })
	store(11, true, func(mt *Meta) { mt.Record.Local.Replica = &jobstate.Replica{Service: "db"} })
	if got, err := OldShims(data); err != nil || !slices.Equal(got, []OldShim{{9, "make", pid}, {10, "nightly", pid}, {11, "db", pid}}) {
		t.Errorf("got %v, %v", got, err)
	}
	err := RefuseOldShims(data)
	for _, want := range []string{`job 9 ("make"), job 10 ("nightly"), job 11 ("db")`, "under release 0.5", fmt.Sprint("kill -KILL ", pid)} {
		if !errs.Has(err, errs.NotSupported) || !strings.Contains(err.Error(), want) {
			t.Errorf("no %q in: %v", want, err)
		}
	}
}
