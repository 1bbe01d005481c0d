package block

import (
	"fmt"
	"testing"
	"time"
)

// Idle repair fills a limited link, and fetches few blocks twice although each takes longer than a program would wait.
func TestRepairFillsLimitedLink(t *testing.T) {
	for _, rate := range []int{50e6, 2e6} {
		onNetwork(t, fmt.Sprint(rate), 3, func(t *testing.T, c *cluster, nw *network) {
			const blocks = 60
			set(c, c.dead, 3, true)
			for _, name := range c.stream(1, 0, blocks) {
				c.reference(0, name)
			}
			set(c, c.dead, 3, false)
			nw.limit(rate, 3)
			nw.takeSent()
			defer c.run()()
			began, n := time.Now(), c.nodes[3]
			for n.stats().Repaired < blocks && time.Since(began) < time.Minute {
				time.Sleep(5 * time.Millisecond)
			}
			sent := nw.takeSent()
			used := blocks * large / (time.Since(began) - n.times.settle).Seconds() / float64(rate)
			if fetched := float64(sent[1]+sent[2]) / (blocks * large); used < 0.85 || fetched > 1.2 {
				t.Errorf("repair used %.2f of the link, and fetched %.2f bytes for each byte", used, fetched)
			}
		})
	}
}
