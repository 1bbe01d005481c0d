package mirrors

import (
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// nameTime is the format of the time in a snapshot's name.
	nameTime = "2006-01-02T15:04:05.000Z"
	// partialPrefix begins the name of a snapshot that a rollback starts from.
	partialPrefix = "unum-mirror-partial-"
	// unsentPrefix begins the name of the snapshot that keeps the files of a demoted volume.
	unsentPrefix = "demoted-"
	// sentPrefix begins the name of a source's snapshot, and of a mirror's complete copy of it.
	sentPrefix = "mirror-"
	// incompletePrefix takes its place if the copy has gaps.
	incompletePrefix = "incomplete-"
	// keepAll is how long a state stays after the next has replaced it, because programs may have its files open.
	keepAll = time.Hour
	// keepHourly is how long one state of each hour stays. Then one of each day does.
	keepHourly = 48 * time.Hour
)

var sentName = regexp.MustCompile(`^mirror-[0-9T:.-]{23}Z-([a-z2-7]{8})$`)

// newName names a snapshot for the link with a tag. Snapshots of the same name are equal at all sites.
func newName(now time.Time, tag string) string {
	return sentPrefix + now.UTC().Format(nameTime) + "-" + tag
}

// tagOf returns "" unless the name comes from newName.
func tagOf(name string) string {
	if m := sentName.FindStringSubmatch(name); m != nil {
		return m[1]
	}
	return ""
}

// incompleteName names a copy of a source's snapshot that has gaps.
func incompleteName(sent string) string {
	return incompletePrefix + strings.TrimPrefix(sent, sentPrefix)
}

func isIncomplete(name string) bool { return strings.HasPrefix(name, incompletePrefix) }

// sourceName returns the name that a mirror's state has at the source.
func sourceName(name string) string {
	if rest, ok := strings.CutPrefix(name, incompletePrefix); ok {
		return sentPrefix + rest
	}
	return name
}

// isState reports whether a name is that of a transfer's result, complete or not.
func isState(name string) bool { return tagOf(sourceName(name)) != "" }

// history lists a volume's snapshots, the oldest first.
type history []meta.Snapshot

// find returns a snapshot or the zero value.
func (h history) find(match func(meta.Snapshot) bool) meta.Snapshot {
	if i := slices.IndexFunc(h, match); i >= 0 {
		return h[i]
	}
	return meta.Snapshot{}
}

func (h history) named(name string) meta.Snapshot {
	return h.find(func(s meta.Snapshot) bool { return s.Name == name })
}

// sent returns the snapshots that have gone from one site to another.
func (h history) sent() history {
	return slices.DeleteFunc(slices.Clone(h), func(s meta.Snapshot) bool { return tagOf(s.Name) == "" })
}

// withPrefix returns the names that begin with a prefix.
func (h history) withPrefix(prefix string) (names []string) {
	for _, s := range h {
		if strings.HasPrefix(s.Name, prefix) {
			names = append(names, s.Name)
		}
	}
	return names
}

// expired lists the snapshots that a mirror deletes. It keeps the last of each hour or day. A state ages from when the
// next replaced it, so a source that has been quiet for long cannot erase it with one update.
func (h history) expired(shown uint64, keep time.Duration, now time.Time) (names []string) {
	h = slices.DeleteFunc(slices.Clone(h), func(s meta.Snapshot) bool { return !isState(s.Name) })
	for i := range max(0, len(h)-1) {
		taken, replaced := time.Unix(0, h[i].Time), time.Unix(0, h[i+1].Time)
		age, period := now.Sub(replaced), time.Hour
		if age > keepHourly {
			period = 24 * time.Hour
		}
		if h[i].ID != shown && (age > keep || age > keepAll && taken.Truncate(period).Equal(replaced.Truncate(period))) {
			names = append(names, h[i].Name)
		}
	}
	return names
}
