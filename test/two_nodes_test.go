package test

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/sys/kernel"
)

// The tests in this file try what depends most on the kernel, in labs that are small enough for an emulated machine.
// make test-kernels runs them on the kernels of distributions.

// TestFilesOnTwoNodes tries the behaviour list, inotify and Unix sockets between two nodes.
func TestFilesOnTwoNodes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	testenv.Program(t, "inotifywait")
	c := up(t, 2)
	behave := func(t *testing.T, names ...string) {
		c := c.in(t)
		if n := c.behave("n2", "do", "/unum/behave", names...); n != len(names) {
			t.Errorf("%d behaviours of %d were tried", n, len(names))
		}
		c.behave("n1", "look", "/unum/behave", names...)
	}
	// These behaviours need what older kernels do not pass on to a FUSE server. Each probe succeeds on such a kernel.
	var optional []string
	for _, feature := range []struct {
		name, lacking string
		behaviours    []string
	}{
		{"birth times", `touch /unum/born && test "$(stat -c %W /unum/born)" = 0`, []string{"birth times"}},
		{"O_TMPFILE", `python3 -c 'import os; os.open("/unum", os.O_TMPFILE | os.O_RDWR)' 2>&1 | grep 'not supported'`,
			[]string{"files without a name", "inherited access lists", "umask"}},
	} {
		optional = append(optional, feature.behaviours...)
		t.Run(feature.name, func(t *testing.T) {
			if _, code := c.sh("n1", feature.lacking); code == 0 {
				t.Skipf("FUSE lacks %s on this kernel, so these behaviours are not tried: %q", feature.name, feature.behaviours)
			}
			behave(t, feature.behaviours...)
		})
	}
	t.Run("behaviours", func(t *testing.T) {
		var names []string
		for _, b := range behaviours {
			if !slices.Contains(optional, b.name) && selected(b.name) {
				names = append(names, b.name)
			}
		}
		behave(t, names...)
		c := c.in(t)
		c.workFollows("n2", "n1")
		c.mountsFollow("n2", "n1")
	})
	t.Run("inotify", func(t *testing.T) { c.in(t).watchLikeLocal("n1", "n2", "/unum/random", testenv.Pick(50, 50, 2000)) })
	t.Run("sockets", func(t *testing.T) {
		c := prepareSockets(c.in(t)) // last, because the nodes then disagree about user IDs
		c.socketUsers()
		c.socketKeepsDescriptors()
	})
}

// TestJobsOnTwoNodes migrates SQLite with its locks and its shared mapping, and keeps a container through a restart of the daemon.
func TestJobsOnTwoNodes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	if !kernel.HasMountSetattr() {
		t.Skip("before Linux 5.12, a node refuses images and containers, and CRIU cannot save these programs")
	}
	testenv.CRIU(t, criu.Find)
	testenv.Program(t, "runc")
	testenv.Program(t, "sqlite3")
	rows, err := filepath.Abs("testdata/migrate/rows.sh")
	if err != nil {
		t.Fatal(err)
	}
	c := upWithImages(t)
	t.Run("migration", func(t *testing.T) {
		c := moves{c.in(t)}
		c.must("n1", "cp "+rows+" /unum")
		job := c.begin("sqlite", "RUN bash /unum/rows.sh")
		c.move(job, "n1")
		c.move(job, "n2")
		if got, want := c.end("sqlite", job), "wal\n1\nok\ncode 7\n"; got != want {
			t.Errorf("%q, want %q", got, want)
		}
	})
	c.runParts([]imagesPart{{"container", func(c images) {
		c.must("n1", hideRunc) // so that the replica runs on n2
		c.says("$zora service create box --image $app --confine --mount box:/data -- 'exec sleep 9999' > /dev/null", "")
		c.awaitBox("n2", "healthy")
		c.says(inBox+"-u root sh -c 'hostname; ls /unum 2> /dev/null || echo confined; echo before > /data/log; touch /kept'", "box\nconfined\n")
		c.lab("restart", "n2")
		c.awaitBox("n2", "healthy")
		c.says(inBox+"-u root sh -c 'rm /kept && echo after >> /data/log'; cat /unum/.volumes/4711/box/log", "before\nafter\n")
	}}})
}
