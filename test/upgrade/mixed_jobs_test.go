package upgrade

import (
	"fmt"
	"strings"

	"github.com/unum-os/unum/test/harness"
)

// queuedJob is a submitted job that appends to a file, and a second one that waits in the queue for its success.
type queuedJob struct {
	appender
	id, successor string
}

func (q *queuedJob) start(m *mixedLab) {
	const file = "/unum/load/queued"
	out := m.dir + "/queued"
	q.appender = appender{m.followFile("queued", out), file}
	q.id = strings.TrimSpace(m.Must("n1", fmt.Sprintf("cd /unum/load && UNUM submit --on n2 sh -c '%s >> %s 2>&1'", m.worker("append", file), out)))
	q.successor = strings.TrimSpace(m.Must("n3", "cd /unum/load && UNUM submit --after "+q.id+" test -e queued.stop"))
}

func (q *queuedJob) check(m *mixedLab) {
	q.finish(m)
	m.Must("n3", "UNUM wait "+q.id+" && UNUM wait "+q.successor)
}

// attachedCommands append to a file. Each server node calls one on the next, so that callers and commands meet in all
// combinations of versions.
type attachedCommands struct{ commands []appender }

func (a *attachedCommands) start(m *mixedLab) {
	for i, n := range servers {
		file := "/unum/load/attached-" + n
		script := fmt.Sprintf("cd /unum/load && %s run --on %s %s", m.BinOn(n), servers[(i+1)%len(servers)], m.worker("append", file))
		a.commands = append(a.commands, appender{m.followScript("attached-"+n, n, script), file})
	}
}

func (a *attachedCommands) check(m *mixedLab) {
	for _, c := range a.commands {
		c.finish(m)
		if err := <-c.exited; err != nil {
			m.T.Errorf("%s: %v", c.name, err)
		}
	}
}

// savedJob is a checkpoint that the latest release has taken.
type savedJob struct{}

func (*savedJob) start(m *mixedLab) {
	m.Must("n1", `cd /unum/load && j=$(UNUM run --detach --on n1 sh -c '`+remembers+`') && `+harness.UntilThere("ready")+` &&
		UNUM checkpoint $j /unum/load/saved && UNUM kill -KILL $j && { UNUM wait $j; [ $? = 137 ]; }`)
}

func (*savedJob) check(m *mixedLab) {
	if out, code := m.Sh("n2", "cd /unum/load && j=$(UNUM restore --on n2 saved) && touch resume && UNUM wait $j"); code != 9 {
		m.T.Errorf("the restored job: exit code %d: %s", code, out)
	}
	if got := strings.Fields(m.Must("n3", "cat /unum/load/remembered")); len(got) != 2 || got[0] != got[1] {
		m.T.Errorf("the restored job wrote %q, want one number twice", got)
	}
}
