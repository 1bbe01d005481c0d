package migration

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// Queued jobs lose their node after their output files were read or shared.
func TestOutputFilesDoNotPreventAResume(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	testenv.CRIU(t, criu.Find)
	c := harness.UpForQueue(t)
	submit := func(out string) string {
		return c.Q("n1", `unum submit --on n2 --cpus 0.25 --checkpoint-every 1h --out `+out+` sh -c 'echo one; until [ -e go ]; do sleep .1; done; echo two; until [ -e stop ]; do sleep .1; done'`)
	}
	jobs := []string{submit("read"), submit("shared"), submit("new/young")}
	c.QUntil("n1", "cat read shared new/young | grep -c one", "3")
	c.Q("n1", "unum checkpoint "+jobs[0]+"; unum checkpoint "+jobs[1]+"; touch go")
	c.QUntil("n1", "cat read shared new/young | grep -c two", "3")
	c.Q("n1", "echo other >>shared")
	c.Lab("kill", "n2")
	c.Lab("start", "n2")
	c.QWant("n1", "touch stop; for j in "+strings.Join(jobs, " ")+"; do unum wait $j 2>/dev/null || unum why $j; done; echo $(cat read) / $(cut -d' ' -f1-7 shared) / $(cat new/young)",
		"one two / one two other unum: job "+jobs[1]+" runs again from its two / one two")
}
