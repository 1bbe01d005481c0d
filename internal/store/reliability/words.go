package reliability

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
)

// maxNames is how many nodes a sentence names.
const maxNames = 8

// Names lists nodes in order, for a sentence.
func Names(nodes []ids.Node) string {
	var names []string
	for _, n := range slices.Sorted(slices.Values(nodes)) {
		names = append(names, n.String())
	}
	if len(names) > maxNames {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNames], ", "), len(names)-maxNames)
	}
	return strings.Join(names, ", ")
}

func count(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}

// roughly prints a time, given in years, in one unit.
func roughly(years float64) string {
	switch hours := years * year.Hours(); {
	case hours >= 48:
		return fmt.Sprintf("%.0f days", hours/24)
	case hours >= 2:
		return fmt.Sprintf("%.0f hours", hours)
	default:
		return count(max(int(math.Round(hours*60)), 1), "minute", "minutes")
	}
}

// explain describes a cause.
func (t *top) explain(c cause) string {
	if c.branch == nil {
		return "Nothing fails at these rates."
	}
	if c.shape == (shape{damage: true}) {
		return "A disk damages a block that has no redundancy."
	}
	var nodes []ids.Node
	var events []string
	for _, d := range c.example.domains {
		if t.shared(d[0]) && len(events) < c.shape.domains {
			events = append(events, fmt.Sprintf("domain %q", t.nodes[d[0]].Domain))
		}
		for _, i := range d {
			nodes = append(nodes, t.nodes[i].ID)
		}
	}
	among := Names(nodes)
	if len(c.branch.gates) > 1 {
		among = "such as " + among
	}
	text := "Losing "
	if t.outages {
		text = "A failure of "
	}
	if c.shape.domains > 0 {
		if c.shape.nodes > 0 {
			events = append(events, count(c.shape.nodes, "other node", "other nodes"))
		}
		text += strings.Join(events, " and ") + ", and so at least "
	}
	text += fmt.Sprintf("%d of the %s (%s)", c.example.fatal, c.branch.subject, among)
	switch {
	case c.shape.damage:
		text += " while another has damage that the scrub has not yet found"
	case c.shape.domains+c.shape.nodes == 1:
		return text + "." // repair cannot help
	default:
		text += " at the same time"
	}
	if c.shape.domains > 0 {
		return text + "."
	}
	return text + ". " + c.branch.repair
}
