package test

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
)

// Queued jobs lose their node after their output files were read or shared.
func TestOutputFilesDoNotPreventAResume(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	testenv.CRIU(t, criu.Find)
	c := queueLab(t)
	submit := func(out string) string {
		return c.q("n1", `unum submit --on n2 --cpus 0.25 --checkpoint-every 1h --out `+out+` sh -c 'echo one; until [ -e go ]; do sleep .1; done; echo two; until [ -e stop ]; do sleep .1; done'`)
	}
	jobs := []string{submit("read"), submit("shared"), submit("new/young")}
	c.qUntil("n1", "cat read shared new/young | grep -c one", "3")
	c.q("n1", "unum checkpoint "+jobs[0]+"; unum checkpoint "+jobs[1]+"; touch go")
	c.qUntil("n1", "cat read shared new/young | grep -c two", "3")
	c.q("n1", "echo other >>shared")
	c.lab("kill", "n2")
	c.lab("start", "n2")
	c.qWant("n1", "touch stop; for j in "+strings.Join(jobs, " ")+"; do unum wait $j 2>/dev/null || unum why $j; done; echo $(cat read) / $(cut -d' ' -f1-7 shared) / $(cat new/young)",
		"one two / one two other unum: job "+jobs[1]+" runs again from its two / one two")
}
