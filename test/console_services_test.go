package test

import (
	"cmp"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/driver/vm"
)

// consoleServices leaves the service idle for consoleRights.
func consoleServices(u *consoleUser) {
	u.click("Services")
	u.see("No services")
	u.must("n1", "cd /unum && UNUM service create idle --replicas 0 --port 8080:80 -- sleep 999")
	if !testenv.Runs(testenv.Torture) { // each rollout waits for health
		u.click("idle")
		u.see("No replicas", "8080 → 80", "Scale")
		u.inspect("service")
		return
	}
	u.must("n1", `cd /unum && UNUM service create web -- sh -c 'exec sleep 999' '<b>one</b>' && UNUM service update web -- sleep 998`)
	u.see("8080 → 80", "sleep 998")
	u.inspect("services")
	u.click("web", "Roll back", "Roll back")
	u.see("The rollback has begun", "<b>one</b>")
	u.click("Scale")
	u.ok(cmp.Or(u.browser.Type("2"), u.browser.Press("Enter")))
	u.see("2 of 2 healthy")
	u.inspect("service")
	u.click("Remove", "Remove")
	u.see("idle")
	u.count("tbody tr", 1)
}

func consoleVMs(u *consoleUser) {
	u.click("VMs")
	u.see("No virtual machines")
	if !testenv.Runs(testenv.Torture) {
		return
	}
	testenv.Program(u.t, vm.Program)
	u.must("n1", "truncate -s 1M /unum/box.img && UNUM vm create box --disk /unum/box.img --mem 64M --grace 1s")
	u.seeIn(".badge", "running")
	u.inspect("vms")
	u.click("Stop", "Stop")
	u.see("did not shut down in time") // the disk is blank
	u.click("Close", "Start")
	u.see("The machine has started")
	u.click("Remove box", "Remove")
	u.see("The machine was removed", "No virtual machines")
}

// consoleSchedules leaves the schedule root for consoleRights.
func consoleSchedules(u *consoleUser) {
	u.must("n1", `cd /unum && UNUM schedule add '0 3 29 2 *' --tz UTC --snapshot root --keep 7 && `+
		unumAs(4321)+`schedule add '0 3 29 2 *' --tz Europe/Berlin --name report -- sh -c 'exit 3' '<b>one</b>'`)
	u.click("Schedules", "Run report", "Run")
	u.see("snapshot of root, keep 7", "<b>one</b>", "failed with exit code 3")
	u.inspect("schedules")
	u.click("failed")
	u.seeIn("h1", "Job ")
	u.click("Schedules", "Remove report", "Remove")
	u.count("tbody tr", 1)
}
