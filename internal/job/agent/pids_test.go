package agent

import (
	"bufio"
	"io"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/job/shim"
)

// TestNumbers: no two live processes of jobs have one number, on whichever node they run: not with
// shims that have served others, nor when the next daemon knows nothing of the jobs before. A
// job that starts many goes on in other numbers of its node, and none is used that is the
// machines' own.
func TestNumbers(t *testing.T) {
	r := newRig(t)
	live := map[int]string{}
	enter := func(s, what string) {
		t.Helper()
		n, err := strconv.Atoi(strings.TrimSpace(s))
		if err != nil || n < shim.OwnNumbers || live[n] != "" {
			t.Fatalf("%s has number %q (%v); with this one there is %q", what, s, err, live[n])
		}
		live[n] = what
	}
	hold := func(round string) (end func()) {
		var ends []func()
		for i := range 12 {
			c := r.cmd("run", "--on", []string{"n1", "n2"}[i%2], "sh", "-c", "echo $$; read x")
			in, _ := c.StdinPipe()
			out, _ := c.StdoutPipe()
			if err := c.Start(); err != nil {
				t.Fatal(err)
			}
			line, _ := bufio.NewReader(out).ReadString('\n')
			enter(line, round)
			n, _ := strconv.Atoi(strings.TrimSpace(line))
			ends = append(ends, func() {
				in.Close()
				io.Copy(io.Discard, out)
				c.Wait()
				delete(live, n)
			})
		}
		return func() {
			for _, end := range ends {
				end()
			}
		}
	}
	hold("a job")()
	end := hold("a job in a shim that has served another")
	turn := r.mgrs[2].process.NextPIDs().Turn
	id := r.detach("sh", "-c", "echo $$; sleep 1000")
	var out []byte
	until(t, "number of a detached job", func() bool {
		out, _ = os.ReadFile(r.mgrs[2].jobDir(id) + "/out")
		return len(out) > 0
	})
	enter(string(out), "a detached job")
	end()
	r.stop()
	r.up()
	for r.mgrs[2].process.NextPIDs().Turn < turn { // it looks first where the detached job is
	}
	hold("a job of the next daemon")()
	// Many in one job, one after the other: the first of them lives all the time.
	res := r.run(nil, "run", "--on", "n2", "sh", "-c", "echo $$; i=0; while [ $i -lt 1500 ]; do i=$((i+1)); (exit 0); done; sh -c 'echo $$'")
	if f := strings.Fields(res.out); len(f) != 2 {
		t.Fatalf("%+v", res)
	} else {
		enter(f[0], "a job of many processes")
		enter(f[1], "the last of many processes")
	}
}
