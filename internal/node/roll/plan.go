package roll

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

// plan returns the nodes to restart, in order, or an error that names every chosen node that cannot be restarted.
// The local node comes last: its daemon watches the others.
func plan(nodes []Node, self uint64, chosen []uint64, o Options) ([]Node, error) {
	var steps, local []Node
	var refusals []string
	for _, n := range nodes {
		if !slices.Contains(chosen, n.Member.Id) || !o.Force && n.Info.GetCurrent() {
			continue
		}
		switch err := checkRestart(n); {
		case err != nil:
			refusals = append(refusals, "\n  "+name(n.Member)+": "+strings.ReplaceAll(err.Error(), "\n", "\n    "))
		case n.Member.Id == self:
			local = append(local, n)
		default:
			steps = append(steps, n)
		}
	}
	if len(refusals) > 0 {
		return nil, errors.New("not every daemon can be restarted:" + strings.Join(refusals, ""))
	}
	return append(steps, local...), nil
}

// checkRestart returns why a node's daemon cannot be restarted from here.
func checkRestart(n Node) error {
	if n.Info == nil {
		return errs.E(errs.NotSupported, "", "", "%s", errs.Line(n.Unknown)).WithRemedy("on that machine: sudo unum upgrade roll .")
	}
	if n.Info.Obstacle != "" {
		return errs.E(errs.NotSupported, "", "", "%s", n.Info.Obstacle)
	}
	return nil
}

// wayBack says how to put the previous version back on a node whose new daemon has failed.
func wayBack(n Node) string {
	start := n.Info.StartCommand
	if n.Info.Unit == "" {
		start = "sudo unum down; " + start
	}
	return fmt.Sprintf("to go back, install version %s as %s on %s again, and run there: %s", n.Info.Running, n.Info.Program, name(n.Member), start)
}
