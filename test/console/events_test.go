package console

import "github.com/unum-os/unum/test/harness"

func consoleEvents(u *harness.ConsoleUser) {
	job := line(u, "cd /unum && UNUM submit --retries 1 false")
	click(u, "Events")
	see(u, "job restarted", "attempt 1 of 2 exited with code 1")
	inspect(u, "events")
	count(u, `a[href="#/jobs/`+job+`"]`, 1)
	click(u, "Outages")
	miss(u, "job restarted")
}
