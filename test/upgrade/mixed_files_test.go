package upgrade

import (
	"fmt"
	"os"
	"strings"

	"github.com/unum-os/unum/test/harness"
)

func init() { harness.Workers["append"] = appendWorker }

// appendWorker creates the file args[0], keeps it open, and appends and syncs one number after another. It ends when the
// file has a neighbour with the suffix ".stop".
func appendWorker(args []string) int {
	f, err := os.OpenFile(args[0], os.O_CREATE|os.O_EXCL|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		fmt.Println(err)
		return 1
	}
	defer f.Close()
	return repeatUntil(args[0]+".stop", func(number int) (bool, error) {
		if _, err := fmt.Fprintln(f, number); err != nil {
			return false, err
		}
		return true, f.Sync()
	})
}

// appender is a running appendWorker.
type appender struct {
	*progress
	file string // as the server nodes see it
}

// finish stops the worker, and checks that every server node reads exactly the acknowledged numbers.
func (a appender) finish(m *mixedLab) {
	m.T.Helper()
	m.Must("n1", "touch "+a.file+".stop")
	count := a.awaitDone(m.T)
	for _, n := range servers {
		m.Must(n, fmt.Sprintf("seq %d | cmp - %s", count, a.file))
	}
}

// syncedWriters append to a file on each server node and on a laptop, in two volumes.
type syncedWriters struct{ writers []appender }

func (w *syncedWriters) start(m *mixedLab) {
	for i, n := range append([]string{connectedLaptop}, servers...) {
		name, file := "writer-"+n, []string{"/unum/load/", "/unum/vol/load/"}[i%2]+n
		if n == connectedLaptop {
			name = "laptop"
		}
		w.writers = append(w.writers, appender{m.followScript(name, n, m.worker("append", file)), file})
	}
}

func (w *syncedWriters) check(m *mixedLab) {
	for _, a := range w.writers {
		a.finish(m)
	}
}

// storedFiles are files of all kinds and a snapshot, which nobody touches during the upgrade.
type storedFiles struct{ before string }

func (s *storedFiles) start(m *mixedLab) {
	m.Must("n1", `set -e; mkdir /unum/vol/stored; cd /unum/vol/stored; for i in $(seq 50); do echo file $i > f$i; done; ln f1 hard; ln -s f2 soft; mkfifo fifo
		setfacl -m u:12:r f3; chown 7:8 f4; head -c 5000000 /dev/urandom > big; cp big gone; UNUM volume snapshot vol s; rm gone; sync .`)
	s.before = s.describe(m, "n1")
}

func (*storedFiles) describe(m *mixedLab, node string) string {
	return m.Must(node, "python3 - <<'END'\n"+strings.Replace(tell, `walk("/unum")`, `walk("/unum/vol/stored")`, 1)+"END\nsha256sum /unum/vol/.snapshot/s/stored/gone")
}

func (s *storedFiles) check(m *mixedLab) {
	for _, n := range servers {
		if after := s.describe(m, n); after != s.before {
			m.T.Errorf("%s has other files:\n%s\nwere\n%s", n, after, s.before)
		}
	}
}

// offlineChanges are made on a laptop that is away from before the first step until after the last.
type offlineChanges struct{}

func (*offlineChanges) start(m *mixedLab) {
	m.OfflineVolume("work", "echo old > changed; echo old > removed", offlineLaptop)
	m.GoOffline(offlineLaptop, "work")
	m.RunAsAna(offlineLaptop, "work", "echo new >> changed; rm removed; mkdir d; seq 100000 > d/created; sync changed d/created")
}

func (*offlineChanges) check(m *mixedLab) {
	if s := m.OfflineState(offlineLaptop, "work"); s.State != "offline" || s.Changes == 0 {
		m.T.Errorf("no change waits on the laptop: %+v", s)
	}
	m.RunAsAna("n2", "work", "echo meanwhile > other")
	m.Heal()
	m.AwaitOffline(offlineLaptop, "work", "connected")
	m.Must(offlineLaptop, "UNUM offline sync")
	for _, n := range []string{"n1", offlineLaptop} {
		m.Prints(n, "cd /unum/work && seq 100000 | cmp - d/created && echo * $(cat changed other)", "changed d other old new meanwhile")
	}
}
