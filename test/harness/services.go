package harness

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/control/view"
)

// The volumes of the Compose application shop, and the log in which its containers record their starts.
const (
	ShopVolumes = "/unum/.volumes/4711/"
	ShopLog     = ShopVolumes + "shop_data/log"
	// TakeShopLog prints the starts since its last use.
	TakeShopLog = "cat " + ShopLog + "; : > " + ShopLog
)

// HostOf waits until a service with one replica runs on a node other than not, as seen from another.
func (c *Cluster) HostOf(from, service, not string) string {
	c.T.Helper()
	return c.AwaitService(from, service, "running elsewhere", func(s view.ServiceJSON) bool {
		return s.State == "running" && s.Replicas[0].Node != not
	}).Replicas[0].Node
}

// CheckTakeTurns checks that no writer of a log returns after another has begun, and returns their number.
func CheckTakeTurns(t *testing.T, log string) int {
	t.Helper()
	turns := slices.Compact(strings.Fields(log))
	if len(slices.Compact(slices.Sorted(slices.Values(turns)))) != len(turns) {
		t.Fatalf("two instances ran at once: %v", turns)
	}
	return len(turns)
}

// LastRun is a script that prints the planned time and the result of a schedule's last run.
func LastRun(name string) string {
	return "unum schedule list | awk -F '  +' '$1 == \"" + name + "\" { print $6, $7 }'"
}

// AwaitService waits until a service, as a node shows it, meets a condition.
func (c *Cluster) AwaitService(node, name, what string, ok func(view.ServiceJSON) bool) view.ServiceJSON {
	c.T.Helper()
	var out string
	var list []view.ServiceJSON
	if !Holds(HangLimit, func() bool {
		out, _ = c.Sh(node, "UNUM service list --json "+name)
		list = nil
		return json.Unmarshal([]byte(out), &list) == nil && ok(list[0])
	}) {
		c.T.Fatalf("service %s is not %s: %s", name, what, out)
	}
	return list[0]
}
