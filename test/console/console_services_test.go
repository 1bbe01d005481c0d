package console

import (
	"cmp"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/driver/vm"
	"github.com/unum-os/unum/test/harness"
)

// consoleServices leaves the service idle for consoleRights.
func consoleServices(u *harness.ConsoleUser) {
	click(u, "Services")
	see(u, "No services")
	u.Must("n1", "cd /unum && UNUM service create idle --replicas 0 --port 8080:80 -- sleep 999")
	if !testenv.Runs(testenv.Torture) { // each rollout waits for health
		click(u, "idle")
		see(u, "No replicas", "8080 → 80", "Scale")
		inspect(u, "service")
		return
	}
	u.Must("n1", `cd /unum && UNUM service create web -- sh -c 'exec sleep 999' '<b>one</b>' && UNUM service update web -- sleep 998`)
	see(u, "8080 → 80", "sleep 998")
	inspect(u, "services")
	click(u, "web", "Roll back", "Roll back")
	see(u, "The rollback has begun", "<b>one</b>")
	click(u, "Scale")
	u.OK(cmp.Or(u.Browser.Type("2"), u.Browser.Press("Enter")))
	see(u, "2 of 2 healthy")
	inspect(u, "service")
	click(u, "Remove", "Remove")
	see(u, "idle")
	count(u, "tbody tr", 1)
}

func consoleVMs(u *harness.ConsoleUser) {
	click(u, "VMs")
	see(u, "No virtual machines")
	if !testenv.Runs(testenv.Torture) {
		return
	}
	testenv.Program(u.T, vm.Program)
	u.Must("n1", "truncate -s 1M /unum/box.img && UNUM vm create box --disk /unum/box.img --mem 64M --grace 1s")
	seeIn(u, ".badge", "running")
	inspect(u, "vms")
	click(u, "Stop", "Stop")
	see(u, "did not shut down in time") // the disk is blank
	click(u, "Close", "Start")
	see(u, "The machine has started")
	click(u, "Remove box", "Remove")
	see(u, "The machine was removed", "No virtual machines")
}

// consoleSchedules leaves the schedule root for consoleRights.
func consoleSchedules(u *harness.ConsoleUser) {
	u.Must("n1", `cd /unum && UNUM schedule add '0 3 29 2 *' --tz UTC --snapshot root --keep 7 && `+
		harness.UnumAs(4321)+`schedule add '0 3 29 2 *' --tz Europe/Berlin --name report -- sh -c 'exit 3' '<b>one</b>'`)
	click(u, "Schedules", "Run report", "Run")
	see(u, "snapshot of root, keep 7", "<b>one</b>", "failed with exit code 3")
	inspect(u, "schedules")
	click(u, "failed")
	seeIn(u, "h1", "Job ")
	click(u, "Schedules", "Remove report", "Remove")
	count(u, "tbody tr", 1)
}
