package serviceapi

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestOneOffArgv(t *testing.T) {
	words := func(text string) []string {
		if text == "" {
			return nil
		}
		return strings.Split(strings.ReplaceAll(text, "''", ""), " ")
	}
	for _, c := range []struct {
		serviceEntrypoint, entrypoint, command, want string
		arguments                                    int
		repeats                                      bool
	}{
		{"", "", "", "init serve", 0, true},
		{"", "", "migrate now", "migrate now", 2, false},
		{"", "", "serve", "serve", 1, true},
		{"init", "", "migrate", "init migrate", 0, false},
		{"''", "", "migrate", "migrate", 0, false},
		{"init", "sh -c", "ls", "sh -c ls", 0, false},
		{"", "sh", "", "sh", 0, false},
		{"", "''", "ls", "ls", 0, false},
		{"", "''", "", "", 0, false},
	} {
		service := byteWords(words("init serve"))
		argv, arguments := oneOffArgv(service, byteWords(words(c.serviceEntrypoint)), &api.ExecStart{Entrypoint: words(c.entrypoint), Argv: words(c.command)})
		if got := string(bytes.Join(argv, []byte(" "))); got != c.want || arguments != c.arguments || repeatsCommand(service, argv, arguments) != c.repeats {
			t.Errorf("%+v: %q, %d", c, got, arguments)
		}
	}
}

func TestOneOffNameIsALabel(t *testing.T) {
	for _, service := range []string{"a", strings.Repeat("a", 63), strings.Repeat("a-", 31) + "a"} {
		if name := oneOffName(service); !dnsLabel.MatchString(name) {
			t.Error(name)
		}
	}
}

func TestNoSecondDatabaseStarts(t *testing.T) {
	l := &proto.Launch{Driver: container.Driver, Restart: &jobstate.Demand{}}
	l.Program.Argv = byteWords([]string{"init", "postgres"})
	stopped := &servicestate.Service{Name: "db", Resume: new(uint32(1)), Current: servicestate.Version{Number: 1, Writer: "image", Launch: wire.MustMarshal(l)}}
	started := stopped.Clone()
	rollout.Resume(started)
	if checkOneOff(started, l, true, siblings{}) == nil {
		t.Error("a one-off container may run while the service is between two replicas")
	}
	if !startsSoleWriter(stopped, started) || startsSoleWriter(started, stopped) || startsSoleWriter(started, started) {
		t.Error("only a start needs the check")
	}
	for command, refused := range map[string]bool{"init postgres": true, "postgres": true, "psql": false} {
		oneOff := &servicestate.Service{Name: "db-run-1", OneOff: "db", Wanted: 1}
		oneOff.Current.Spec.Command = byteWords(strings.Fields(command))
		others := siblings{staying: []*servicestate.Service{oneOff}}
		if run, start := checkOneOff(stopped, l, true, others), others.checkNoDuplicate(started); (run != nil) != refused || (start != nil) != refused {
			t.Errorf("beside %q, another one-off container: %v; a start: %v", command, run, start)
		}
		if oneOff.Current.Run.Finished = 1; others.checkNoDuplicate(started) != nil {
			t.Errorf("%q has ended, but prevents a start", command)
		}
	}
}

// Both commands have passed their checks while the service was stopped. The cluster state refuses a hold that another object has.
func TestSimultaneousStartsExcludeEachOther(t *testing.T) {
	stopped := &servicestate.Service{Name: "db", Resume: new(uint32(1)), Current: servicestate.Version{Number: 1, Writer: "image"}}
	oneOff := func(duplicate bool) *servicestate.Service {
		l := &proto.Launch{Driver: container.Driver, Options: wire.MustMarshal(container.Launch{Name: "db"})}
		s, err := new(Server).deriveOneOff(stopped, oneOffName("db"), l, duplicate, &api.ExecStart{})
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	replicas := []servicestate.Replica{{Job: 1, Version: 1}}
	started, stopping, several, severalStopping := stopped.Clone(), stopped.Clone(), stopped.Clone(), stopped.Clone()
	started.Wanted, stopping.Replicas, several.Wanted = 1, replicas, 2
	severalStopping.Replicas, severalStopping.Resume = replicas, new(uint32(2))
	held := oneOff(true).Object().Holds
	for name, c := range map[string]struct {
		other    *servicestate.Service
		excluded bool
	}{
		"started": {started, true}, "stopping": {stopping, true}, "the same command": {oneOff(true), true},
		"stopped": {stopped, false}, "several": {several, false}, "several, stopping": {severalStopping, false}, "another command": {oneOff(false), false},
	} {
		if holds := c.other.Object().Holds; slices.ContainsFunc(holds, func(h string) bool { return slices.Contains(held, h) }) != c.excluded {
			t.Errorf("%s: it holds %q, and the one-off container %q", name, holds, held)
		}
	}
}
