package cli

import (
	"fmt"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/control/view"
)

const (
	// restoreShown is from when on it is said that copies are being restored: a few are late at
	// any moment.
	restoreShown = 3.0 // seconds
	// restoredShown is for how long it is said that all are there again.
	restoredShown = 600.0 // seconds
)

// restoring says in one line how far the nodes are with getting the copies that they are to have, or that
// all are there again; "" if there is nothing to say.
func restoring(nodes []view.NodeJSON) string {
	var left, came, rate, blocks, restored uint64
	var wait, over, took float64 // of the node that needs longest, and of the last that was ready
	var who, dead []string
	for _, n := range nodes {
		r := n.Restore
		if n.Stores && !n.Alive {
			dead = append(dead, n.ID)
		}
		switch {
		case r == nil:
		case r.Blocks > 0 && r.Since >= restoreShown:
			left, came, rate, blocks = left+r.Bytes, came+r.Came, rate+r.Rate, blocks+r.Blocks
			if r.Rate > 0 {
				wait = max(wait, float64(r.Bytes)/float64(r.Rate))
			}
			who = append(who, n.ID)
		case r.Over > 0 && r.Over <= restoredShown:
			if restored == 0 || r.Over < over {
				over = r.Over
			}
			restored, took = restored+r.Restored, max(took, r.Took)
		}
	}
	switch {
	case len(who) > 0 && rate == 0:
		return fmt.Sprintf("restoring copies: %s (%d blocks) remain to be copied to %s; no progress at the moment", units.Bytes(left), blocks, strings.Join(who, " "))
	case len(who) > 0:
		return fmt.Sprintf("restoring copies: %s of %s, %s/s, about %s; %d blocks remain to be copied to %s",
			units.Bytes(came), units.Bytes(came+left), units.Bytes(rate), about(wait), blocks, strings.Join(who, " "))
	case restored > 0 && len(dead) > 0:
		return fmt.Sprintf("copies restored: %s in %s, %s ago; the nodes that answer have all their blocks (%s: no answer)",
			units.Bytes(restored), about(took), about(over), strings.Join(dead, " "))
	case restored > 0:
		return fmt.Sprintf("all copies are there again: %s were restored in %s, %s ago", units.Bytes(restored), about(took), about(over))
	}
	return ""
}

// about is a number of seconds as people say it.
func about(seconds float64) string {
	switch d := time.Duration(seconds * float64(time.Second)); {
	case d < 90*time.Second:
		return fmt.Sprintf("%.0f s", max(d.Seconds(), 1))
	case d < 90*time.Minute:
		return fmt.Sprintf("%.0f min", d.Minutes())
	case d < 48*time.Hour:
		return fmt.Sprintf("%.0f hours", d.Hours())
	default:
		return fmt.Sprintf("%.0f days", d.Hours()/24)
	}
}
