package halt

import (
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	rules "github.com/unum-os/unum/internal/sched/power"
)

func TestSleepingNodeIsNoProblem(t *testing.T) {
	for phase, want := range map[rules.Phase]int{rules.Asleep: 0, rules.Awake: 1, rules.Draining: 1, rules.Waking: 1} {
		cat := catalog.New(catalog.Config{File: datadir.NewNodeFile(datadir.Dir{}, datadir.Info{}), Changed: func() {}})
		cat.Set(catalog.Snapshot{
			Members: []state.Member{{ID: 2, Role: state.RoleStore, State: state.Active}},
			Power:   map[ids.Node]rules.Summary{2: {Phase: phase}},
		})
		h := &Halter{cfg: Config{Catalog: cat, Alive: func(ids.Node) bool { return false }}}
		var said []string
		problems := h.StopCluster(func(line string) { said = append(said, line) })
		if len(problems) != want || !strings.Contains(strings.Join(slices.Concat(said, problems), "\n"), "n2") {
			t.Errorf("phase %q: said %q, problems %q", phase, said, problems)
		}
	}
}
