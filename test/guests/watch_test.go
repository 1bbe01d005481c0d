package guests

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// TestWatchOnStockKernel compares inotify across two nodes of a lab with inotify on ext4, in one guest.
func TestWatchOnStockKernel(t *testing.T) {
	if image == "" {
		t.Skip("boots an emulated machine: make test-guests")
	}
	privateRun(t)
	g := newGuest(t, "alpha", 1)
	g.boot(t)
	g.put(t, "../../bin/unum", "/opt/unum")
	g.put(t, "../testdata/watch/compare.py", "/opt/compare.py")
	libraries, _ := filepath.Glob("/usr/lib/*/libinotifytools.so.0")
	if len(libraries) == 0 {
		testenv.Missing(t, "inotify-tools is missing: scripts/deps guests")
	}
	g.put(t, "/usr/bin/inotifywait", "/usr/bin/inotifywait")
	g.put(t, libraries[0], "/usr/lib/libinotifytools.so.0")
	g.must(t, "chmod +x /opt/unum /usr/bin/inotifywait; inotifywait --help | grep close_write; cd /; /opt/unum lab up --nodes 2 --disk-size 1G --timeout 4m")
	defer g.run("/opt/unum lab down")
	defer func() {
		if t.Failed() { // a lost session or a new leader makes events repeat
			logs, _ := g.run("for n in n1 n2; do /opt/unum lab logs $n | tail -n 100; done")
			t.Log(logs)
		}
	}()
	seed := testenv.Seed(t)
	// The changes run in the background, because emulation is too slow for one command.
	events := func(name, writer, watcher, dir string) {
		g.must(t, fmt.Sprintf(`cd /; %[2]s mkdir -p %[4]s/top %[4]s/acks
			%[3]s python3 /opt/compare.py watch %[4]s/top %[4]s/acks >/opt/%[1]s 2>/opt/%[1]s.err </dev/null &
			(%[2]s python3 /opt/compare.py change %[4]s/top %[4]s/acks %[5]d 150 fresh || true; touch /opt/%[1]s.done) >/opt/%[1]s.log 2>&1 </dev/null &`,
			name, writer, watcher, dir, seed))
		g.until(t, fmt.Sprintf("cd /opt; test -e %[1]s.done || { date; stat -c %%y %[1]s; wc -l local %[1]s; tail -n 5 %[1]s %[1]s.*; false; }", name))
	}
	events("local", "", "", "/var/tmp/watch")
	events("remote", "/opt/unum lab exec n1 --", "/opt/unum lab exec n2 --", "/unum/watch")
	g.must(t, "cd /opt; cat *.err *.log; diff local remote; tail -1 remote", "CREATE ./sync-end")
}
