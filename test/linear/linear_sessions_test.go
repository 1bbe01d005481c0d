package linear

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

var linSession = regexp.MustCompile(`(?m)^time=(\S+) .*msg="session (opened|lost|lost in part|resumed|not renewed in time)[":].* part=fileclient .*`)

// linVolume is in the log lines of every volume but the root volume.
var linVolume = regexp.MustCompile(` volume=(\d+)`)

// sessionLosses returns from when to when a node lost its sessions with a volume, according to its daemons' log.
// The log's times minus shift are those of the history.
//
// A node learns of a loss only when it reaches the leader again. The loss therefore dates from the session's
// expiry, or from the fault that struck the node, since a paused node does not even notice the expiry.
func sessionLosses(t *testing.T, log []byte, volume uint32, shift int64, struck []recStruck) (lost [][2]int64) {
	t.Helper()
	opened, from := int64(0), int64(never)
	for _, m := range linSession.FindAllSubmatch(log, -1) {
		if v := linVolume.FindSubmatch(m[0]); v == nil && volume != 0 || v != nil && string(v[1]) != fmt.Sprint(volume) {
			continue
		}
		stamp, err := time.Parse(time.RFC3339, string(m[1]))
		if err != nil {
			t.Fatal(err)
		}
		at := stamp.UnixNano() - shift
		switch from = min(from, at); string(m[2]) {
		case "lost", "not renewed in time":
			continue
		case "opened", "lost in part":
			if opened != 0 { // the node had a session before
				for _, f := range struck {
					if f.from < from && f.to > opened {
						from = f.from
					}
				}
				lost = append(lost, [2]int64{from, at})
			}
			opened = at
		}
		from = never
	}
	return lost
}

func TestSessionLosses(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	const (
		opened  = `"session opened" node=n1 part=fileclient session=5`
		expired = `"session not renewed in time: programs block until it is renewed" node=n1 part=fileclient session=5`
		resumed = `"session resumed" node=n1 part=fileclient session=5`
		lost    = `"session lost" node=n1 part=fileclient session=5`
		second  = int64(time.Second)
	)
	for name, c := range map[string]struct {
		lines  []string // logged in seconds 1, 2 and so on
		struck []recStruck
		want   [][2]int64
	}{
		"resumed":                 {lines: []string{opened, expired, resumed}},
		"noticed late":            {lines: []string{opened, expired, lost, opened}, want: [][2]int64{{2 * second, 4 * second}}},
		"after an earlier expiry": {lines: []string{opened, expired, resumed, lost, opened}, want: [][2]int64{{4 * second, 5 * second}}},
		"while another resumes": {lines: []string{opened, expired, `"session resumed" node=n1 part=fileserver session=6`, lost, opened},
			want: [][2]int64{{2 * second, 5 * second}}},
		"with its daemon": {lines: []string{opened, opened}, struck: []recStruck{{from: second + 1, to: 3 * second}}, want: [][2]int64{{second + 1, 2 * second}}},
		"another volume":  {lines: []string{opened, `"session opened" node=n1 part=fileclient volume=1 session=6`}},
	} {
		var log strings.Builder
		for i, line := range c.lines {
			fmt.Fprintf(&log, "time=%s level=INFO msg=%s\n", time.Unix(int64(i+1), 0).Format(time.RFC3339), line)
		}
		if got := sessionLosses(t, []byte(log.String()), 0, 0, c.struck); !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
