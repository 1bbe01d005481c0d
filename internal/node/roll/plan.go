package roll

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/node/upgrade"
)

// plan returns the nodes to restart, in order, or an error that names every chosen node that cannot be restarted.
// The local node comes last: its daemon watches the others, and on the way back it loses the means to restart them.
func plan(nodes []Node, self uint64, chosen []uint64, o Options) ([]Node, error) {
	var steps, local []Node
	var refusals []string
	for _, n := range nodes {
		if !slices.Contains(chosen, n.Member.Id) || !o.Force && isCurrent(n, nodes) {
			continue
		}
		switch err := checkRestart(n, o.Drain); {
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

// isCurrent reports whether a node needs no restart. A node that cannot be asked, such as a witness of release 0.4,
// needs none if it runs the version that is installed on all that can.
func isCurrent(n Node, all []Node) bool {
	if n.Info != nil {
		return n.Info.Current
	}
	return errs.Has(n.Unknown, errs.NotSupported) && slices.ContainsFunc(all, func(o Node) bool { return o.Info != nil }) &&
		!slices.ContainsFunc(all, func(o Node) bool { return o.Info != nil && o.Info.Installed != n.Member.Version })
}

// checkRestart returns why a node's daemon cannot be restarted from here.
func checkRestart(n Node, drain bool) error {
	const there = "on that machine: sudo unum upgrade roll ."
	refuse := func(format string, args ...any) *errs.Error {
		return errs.E(errs.NotSupported, "", "", format, args...)
	}
	id := ids.Node(n.Member.Id)
	switch {
	case n.Info == nil:
		return refuse("%s", errs.Line(n.Unknown)).WithRemedy(there)
	case n.Info.Obstacle != "":
		return refuse("%s", n.Info.Obstacle)
	case n.Info.LocalOnly && upgrade.ReleaseOf(n.Info.Installed) == clusterversion.Release04:
		return refuse("its running and its installed program are both of release 0.4, which cannot be restarted from another node").
			WithRemedy("on that machine: sudo systemctl restart unum, or sudo unum down --keep && sudo unum up -d")
	case n.Info.LocalOnly:
		remedy := there
		if n.Info.MountObstacle != "" {
			remedy += " --drain"
		}
		return refuse("a daemon of release 0.4 that systemd does not run cannot be restarted from another node").WithRemedy("%s", remedy)
	case n.Info.MountObstacle != "" && !drain:
		return refuse("%s, so a restart would kill jobs", n.Info.MountObstacle).
			WithRemedy("add --drain, which first moves the jobs off %v or waits for them; other programs that use /unum there get errors", id)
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
