package repo

import (
	"fmt"
	"slices"
	"time"
)

// Retention says which backups to keep: the Last ones, and the latest of each of so many days, weeks and
// months. Only periods with a backup count, so backups do not expire while no new ones are made.
type Retention struct{ Last, Daily, Weekly, Monthly uint }

// keep adds the IDs that the rule selects to kept. backups are sorted, the oldest first.
func (rule Retention) keep(kept map[string]bool, backups []Status, zone *time.Location) {
	latest := func(n uint, period func(id string, t time.Time) string) {
		seen := map[string]bool{}
		for _, b := range slices.Backward(backups) {
			if p := period(b.ID, b.Manifest.Time.In(zone)); !seen[p] && uint(len(seen)) < n {
				seen[p], kept[b.ID] = true, true
			}
		}
	}
	latest(rule.Last, func(id string, _ time.Time) string { return id })
	latest(rule.Daily, func(_ string, t time.Time) string { return t.Format(time.DateOnly) })
	latest(rule.Weekly, func(_ string, t time.Time) string { return fmt.Sprint(t.ISOWeek()) })
	latest(rule.Monthly, func(_ string, t time.Time) string { return t.Format("2006-01") })
}
