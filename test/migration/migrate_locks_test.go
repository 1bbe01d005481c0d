package migration

import (
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func init() { harness.Workers["register"] = registerWorker }

// lockKinds take or release the lock of a whole file.
var lockKinds = map[string]func(f *os.File, kind int16, wait bool) error{
	"flock": func(f *os.File, kind int16, wait bool) error {
		how := map[int16]int{unix.F_WRLCK: unix.LOCK_EX, unix.F_UNLCK: unix.LOCK_UN}[kind]
		if !wait {
			how |= unix.LOCK_NB
		}
		return unix.Flock(int(f.Fd()), how)
	},
	"fcntl": func(f *os.File, kind int16, wait bool) error {
		return unix.FcntlFlock(f.Fd(), map[bool]int{true: unix.F_SETLKW, false: unix.F_SETLK}[wait], &unix.Flock_t{Type: kind})
	},
	"ofd": func(f *os.File, kind int16, wait bool) error {
		return unix.FcntlFlock(f.Fd(), map[bool]int{true: unix.F_OFD_SETLKW, false: unix.F_OFD_SETLK}[wait], &unix.Flock_t{Type: kind})
	},
}

// registerWorker counts up a register of each kind under its lock, and prints for each step its kind,
// when it began and ended, and what it found. As "holder" it has three more locks all the time; the
// others try to get those.
func registerWorker(args []string) int {
	check := func(err error) {
		if err != nil {
			fmt.Println("failed:", err)
			os.Exit(1)
		}
	}
	open := func(name string) *os.File {
		f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o644)
		check(err)
		return f
	}
	holder, end := args[0] == "holder", "rivals-stop"
	held, registers := map[string]*os.File{}, map[string]*os.File{}
	for kind, lock := range lockKinds {
		if held[kind], registers[kind] = open("held-"+kind), open("register-"+kind); holder {
			check(lock(held[kind], unix.F_WRLCK, false))
			end = "stop"
		}
	}
	open("ready").Close()
	for _, err := os.Stat(end); err != nil; _, err = os.Stat(end) {
		for kind, lock := range lockKinds {
			if !holder && lock(held[kind], unix.F_WRLCK, false) != unix.EAGAIN {
				check(fmt.Errorf("the %s lock is free", kind))
			}
			f, began, n := registers[kind], time.Now().UnixNano(), 0
			for err := error(unix.EINTR); err != nil; {
				if err = lock(f, unix.F_WRLCK, true); err != unix.EINTR {
					check(err)
				}
			}
			b := make([]byte, 20)
			if _, err := f.ReadAt(b, 0); err != io.EOF {
				check(err)
			}
			fmt.Sscan(strings.Trim(string(b), "\x00"), &n)
			if holder {
				time.Sleep(30 * time.Millisecond) // so that most moves meet it here
			}
			_, err := f.WriteAt(fmt.Append(nil, n+1), 0)
			check(err)
			check(lock(f, unix.F_UNLCK, false))
			fmt.Println(kind, began, time.Now().UnixNano(), n)
		}
	}
	for _, f := range held { // which the collector would else have closed
		f.Close()
	}
	return 7
}

// TestLocksMove moves the writer of registers while others write too. It tells its steps through a pipe, where
// one that is lost or doubled would spoil the history. Torture tier: 300 times.
func TestLocksMove(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Migration)
	t.Parallel()
	c := upForMoves(t)
	job := begin(c, "locks", "RUN bash -o pipefail -c '"+harness.AsWorker+"register /unum/bin/worker holder | cat'")
	outs := make([]string, len(harness.ThreeNodes))
	var rivals sync.WaitGroup
	for i, n := range harness.ThreeNodes {
		rivals.Go(func() {
			out, errOut, code := c.Unum(harness.HopsLimit(), "lab", "exec", "--name", c.Name, n, "--", "sh", "-c", "cd /unum/locks && exec "+harness.AsWorker+"register /unum/bin/worker rival")
			if outs[i] = out; code != 7 { // its history is incomplete, which would look like a broken lock
				t.Errorf("the writer on %s: exit code %d: %s%s", n, code, out[max(0, len(out)-300):], errOut)
			}
		})
	}
	func() {
		defer rivals.Wait()
		defer c.Sh("n1", "touch /unum/locks/rivals-stop")
		for i := range harness.Hops(9, 300) {
			c.Migrate(job, harness.ThreeNodes[(i+2)%3], "--method", []string{"straight", "lazy", "precopy"}[(i+i/3)%3])
		}
	}()
	holder, ended := strings.CutSuffix(end(c, "locks", job), "code 7\n")
	if !ended {
		t.Fatalf("the writer: %s", holder[max(0, len(holder)-300):])
	}
	histories := map[string][]porcupine.Operation{}
	for who, out := range append(outs, holder) {
		if out == "" {
			t.Errorf("writer %d has done nothing", who)
		}
		for line := range strings.Lines(out) {
			var kind string
			var found int
			op := porcupine.Operation{ClientId: who}
			if _, err := fmt.Sscan(line, &kind, &op.Call, &op.Return, &found); err != nil {
				t.Fatalf("writer %d: %s", who, line)
			}
			op.Output = found
			histories[kind] = append(histories[kind], op)
		}
	}
	counter := porcupine.Model{Init: func() any { return 0 }, Step: func(state, _, found any) (bool, any) { return state == found, state.(int) + 1 }}
	for kind := range lockKinds {
		if h := histories[kind]; len(h) == 0 || !porcupine.CheckOperations(counter, h) {
			t.Errorf("%s: %d steps are not those of one register: %+v", kind, len(h), h)
		}
		t.Logf("%s: %d steps", kind, len(histories[kind]))
	}
	nothingLeft(c)
}
