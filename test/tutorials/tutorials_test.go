package tutorials

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

const (
	homeServer   = "home-server.md"
	batchCluster = "batch-cluster.md"
	buildFarm    = "build-farm.md"
	laptop       = "laptop.md"
)

func TestHomeServerTutorial(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	for _, program := range []string{"runc", "curl", "age-keygen", "nfs-cat", "/usr/bin/python3"} {
		testenv.Program(t, program)
	}
	_, steps := readPage(t, homeServer)
	m := powerOn(t, steps)
	m.startHub("server")
	m.follow(steps)
}

func TestBatchClusterTutorial(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	testenv.CRIU(t, criu.Find)
	_, steps := readPage(t, batchCluster)
	powerOn(t, steps).follow(steps)
}

func TestBuildFarmTutorial(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	t.Parallel()
	testenv.Program(t, "g++")
	if _, err := os.Stat("/usr/src/googletest"); err != nil {
		testenv.Missing(t, "the package googletest: %v", err)
	}
	_, steps := readPage(t, buildFarm)
	powerOn(t, steps).follow(steps)
}

func TestLaptopTutorial(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	_, steps := readPage(t, laptop)
	powerOn(t, steps).follow(steps)
}

// labOnly matches the messages that a real machine does not print. A lab has no systemd, and its nodes share a kernel,
// so they cannot give /unum the same device number.
var labOnly = regexp.MustCompile(`unum: the node runs without systemd's unit.*|; warning: the shared file system has another device number[^;\n]*`)

// follow does what a reader does. It continues after wrong output, so that one run shows all that a page must correct.
func (m *machines) follow(steps []step) {
	values := copied{}
	for _, s := range steps {
		if s.lab != nil {
			var args []string
			for _, word := range s.lab[1:] {
				args = append(args, m.node(word))
			}
			m.Lab(s.lab[0], args...)
		}
		if s.skip {
			continue
		}
		var printed string
		var succeeded bool
		asShown := func() bool {
			printed, succeeded = m.run(s.user, s.machine, values.replaceIn(s.command), values.replaceIn(s.input))
			return succeeded && values.match(s, labOnly.ReplaceAllString(printed, ""))
		}
		began := time.Now()
		ok := asShown() || s.wait && harness.Holds(harness.HangLimit, asShown)
		m.T.Logf("%s (%.1fs): %s@%s$ %s\n%s", s.place, time.Since(began).Seconds(), s.user, s.machine, s.command, printed)
		if !succeeded {
			m.T.Fatalf("%s: the command has failed", s.place)
		} else if !ok {
			m.T.Errorf("%s: the page shows other output:\n%s", s.place, strings.Join(s.output, "\n"))
		}
	}
}
