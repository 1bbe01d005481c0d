package mirrors

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/fs/archive"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/site/sites"
)

func TestHistory(t *testing.T) {
	const day, keep = 24 * time.Hour, 5 * 24 * time.Hour
	now, h := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC), history{{ID: 1, Name: "by-hand"}}
	update := func(after time.Duration) {
		now = now.Add(after)
		id := h[len(h)-1].ID + 1
		h = append(h, meta.Snapshot{ID: id, Name: newName(now, "aaaaaaaa"), Time: now.UnixNano()})
		gone := h.expired(id, keep, now)
		h = slices.DeleteFunc(h, func(s meta.Snapshot) bool { return slices.Contains(gone, s.Name) })
	}
	for range 10 * 24 * 6 {
		update(10 * time.Minute)
	}
	if oldest := now.Sub(time.Unix(0, h[1].Time)); h[0].Name != "by-hand" || oldest < keep || oldest > keep+2*day || len(h) < 48+6 || len(h) > 48+6+12 {
		t.Fatalf("%d snapshots, from %s and %v ago", len(h), h[0].Name, oldest)
	}
	quiet := h[len(h)-1]
	for update(100 * day); now.Sub(time.Unix(0, quiet.Time)) < 104*day; {
		update(10 * time.Minute)
	}
	if h.named(quiet.Name) != quiet {
		t.Fatal("updates have erased the state of a quiet time")
	}
}

func TestFalseTransfers(t *testing.T) {
	name := func(at int64, tag string) string { return newName(time.Unix(at, 0), strings.Repeat(tag, 8)) }
	old, base, next := name(1, "a"), name(2, "a"), name(3, "a")
	have := history{{ID: 1, Name: old}, {ID: 2, Name: base}, {ID: 3, Name: "private"}}
	q := pullRequest{Have: []string{base, old}, Resume: transfer{base, next, archive.Position{Path: "m"}}}
	for answer, want := range map[transfer]bool{
		q.Resume: true, {Base: base, Target: base}: true, {Base: old, Target: next}: true, {Target: next}: true,
		{}: false, {Base: base, Target: old}: false, {Base: "private", Target: next}: false, {Base: base, Target: "../x"}: false,
		{Base: base, Target: name(3, "b")}: false, {base, next, archive.Position{Path: "z"}}: false,
	} {
		if q.allows(answer, have, []*sites.Link{{Tag: "bbbbbbbb"}}) != want {
			t.Errorf("%+v: want %v", answer, want)
		}
	}
}
