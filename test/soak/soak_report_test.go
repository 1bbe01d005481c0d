package soak

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// soakNote is a line of the journal (testdata/soak/workload).
type soakNote struct {
	at                                     time.Time
	workload, node, unit, life, kind, text string
}

func parseSoakNote(line string) soakNote {
	f := append(strings.SplitN(strings.TrimSpace(line), " ", 7), "")
	micros, err := strconv.ParseInt(f[0], 10, 64)
	if err != nil || len(f) < 7 {
		return soakNote{workload: "cluster", kind: "error", text: "malformed note: " + line}
	}
	return soakNote{time.UnixMicro(micros), f[1], f[2], f[3], f[4], f[5], f[6]}
}

// note may be called from any goroutine, even after the test.
func (s *soak) note(workload, kind, text string) {
	f, err := os.OpenFile(filepath.Join(s.dir, "journal"), os.O_WRONLY|os.O_APPEND, 0)
	if err == nil {
		defer f.Close()
		_, err = fmt.Fprintln(f, time.Now().UnixMicro(), workload, "- - -", kind, strings.ReplaceAll(text, "\n", "; "))
	}
	if err != nil && s.T.Context().Err() == nil {
		s.T.Error(err)
	}
}

func (s *soak) readJournal() {
	f, err := os.Open(filepath.Join(s.dir, "journal"))
	if err != nil {
		s.T.Fatal(err)
	}
	defer f.Close()
	r := bufio.NewReader(io.NewSectionReader(f, s.read, math.MaxInt64))
	for line, err := r.ReadString('\n'); err == nil; line, err = r.ReadString('\n') {
		s.notes, s.read = append(s.notes, parseSoakNote(line)), s.read+int64(len(line))
	}
}

// reconnectSlack is how much longer than its disturbance a node may seem silent.
const reconnectSlack = 3 * time.Second

// A job bounces if it moves more than bounceMoves times within bounceTime.
const (
	bounceMoves = 2
	bounceTime  = time.Minute
)

// judgeSoak turns restarts into "takeover" or "needless", interruptions into their excuses or errors, and a bouncing
// job's moves into errors. It relies only on what the programs saw and the lab did, not on the cluster's own account.
func judgeSoak(notes []soakNote, strikes []soakStrike) (judged []soakNote) {
	starts, holders := map[[2]string]soakNote{}, map[string]string{}
	migrations := map[[2]string][]soakNote{}
	for _, n := range notes {
		key := [2]string{n.workload, n.unit}
		last, known := starts[key]
		switch {
		case n.kind == "start":
			if starts[key] = n; known {
				n.kind, n.text = "needless", fmt.Sprintf("restart of %s, which had started on %s at %s", n.unit, last.node, last.at.Format(time.TimeOnly))
				if slices.ContainsFunc(strikes, func(k soakStrike) bool { return k.justifies(last, n) }) {
					n.kind = "takeover"
				}
			}
		case n.kind == "failed":
			n.kind = "error"
			if slices.ContainsFunc(strikes, func(k soakStrike) bool { return k.evicts(migrations[key], n, judged) }) {
				n.kind = "takeover"
			}
		case known && n.life != last.life:
			n.kind, n.text = "wrong", n.unit+" still ran after its replacement had started"
		case n.kind == "migrated":
			before := migrations[key]
			migrations[key] = append(before, n)
			if i := len(before) - bounceMoves; i >= 0 && n.at.Sub(before[i].at) < bounceTime {
				n.kind, n.text = "error", fmt.Sprintf("%s bounces: it has moved %d times since %s", n.unit, bounceMoves+1, before[i].at.Format(time.TimeOnly))
			}
		case n.kind == "gained":
			if old := holders[n.workload]; old != "" && old != n.node {
				n.kind, n.text = "moved", addressCameFrom+old
			}
			holders[n.workload] = n.node
		}
		judged = append(judged, n)
	}
	for i, n := range judged {
		if n.kind == "interrupted" {
			judged[i].kind = excuse(n, judged, strikes)
		}
	}
	return judged
}

const addressCameFrom = "its address came from "

// The reasons for which a client may be interrupted. docs/internals/soak.md defines them.
const (
	byTakeover    = "by takeover"
	daemonStopped = "daemon stopped"
	noAddress     = "no address"
	gatewayFenced = "gateway fenced"
)

var soakExcuses = []string{byTakeover, daemonStopped, noAddress, gatewayFenced}

// unanswered matches the messages of psql, rclone, libnfs and timeout(1) if nobody answers at an address.
var unanswered = regexp.MustCompile(`failed: (timeout expired|No route to host)|dial tcp \S+ (i/o timeout|connect: no route to host)|` +
	`share : nfs_service failed|exit code 124`)

// excuse returns the reason for an interruption, or "error".
func excuse(n soakNote, judged []soakNote, strikes []soakStrike) string {
	i := slices.IndexFunc(strikes, func(k soakStrike) bool { return k.reach != slowsDown && k.covers(n.at) })
	if i < 0 {
		return "error"
	}
	k, during := strikes[i], map[string]bool{}
	holder, hosts := "", map[string]string{} // before the strike
	for _, m := range judged {
		switch {
		case m.workload != n.workload || m.at.After(k.recovered):
		case k.covers(m.at):
			during[m.kind] = true
		case m.kind == "gained" || m.kind == "moved":
			holder = m.node
		case m.kind == "start" || m.kind == "takeover" || m.kind == "needless":
			hosts[m.unit] = m.node
		}
	}
	switch {
	case during["takeover"] || during["moved"]:
		return byTakeover
	case (k.name == "restart" || k.name == upgradeStrike) && (k.node == holder || slices.Contains(slices.Collect(maps.Values(hosts)), k.node)):
		return daemonStopped
	case during["lost"] && unanswered.MatchString(n.text):
		return noAddress
	case during["lost"] && isGateway(n.workload):
		return gatewayFenced
	}
	return "error"
}

func (k soakStrike) covers(at time.Time) bool { return !at.Before(k.from) && !at.After(k.recovered) }

// justifies reports whether the strike silenced a unit's node for long enough, and another node took the unit over.
func (k soakStrike) justifies(old, next soakNote) bool {
	w := soakWorkloads[slices.IndexFunc(soakWorkloads, named(old.workload))]
	if w.replaceAfter == nil || k.reach != silencesNode || k.name == upgradeStrike || k.node != old.node || next.node == old.node || !k.covers(next.at) {
		return false
	}
	silence := min(k.to.Sub(k.from), next.at.Sub(k.from))
	return silence+reconnectSlack >= w.replaceAfter(k.from.Sub(old.at))
}

// evicts reports whether the strike may have killed a job that had migrated. A returning node does so if a gateway
// there has lost changes to its successor (docs/reference/cluster.md, "When a neighbour is restarted too").
func (k soakStrike) evicts(migrations []soakNote, failure soakNote, judged []soakNote) bool {
	return len(migrations) > 0 && k.reach == silencesNode && k.node == migrations[len(migrations)-1].node &&
		failure.at.After(k.from) && failure.at.Before(k.to.Add(time.Minute)) && // other jobs may have ended the recovery
		slices.ContainsFunc(judged, func(n soakNote) bool {
			return isGateway(n.workload) && n.kind == "moved" && n.text == addressCameFrom+k.node && k.covers(n.at)
		})
}

func isGateway(workload string) bool { return workload == "nfs" || workload == "s3" }

func TestSoakJudge(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Cluster)
	strikes := []soakStrike{
		{"cut", "n1", silencesNode, time.Unix(100, 0), time.Unix(130, 0), time.Unix(140, 0)},
		{"switch", "all", silencesAll, time.Unix(200, 0), time.Unix(260, 0), time.Unix(270, 0)},
		{"cpu", "n1", slowsDown, time.Unix(300, 0), time.Unix(330, 0), time.Unix(340, 0)},
		{"restart", "n1", silencesNode, time.Unix(400, 0), time.Unix(403, 0), time.Unix(410, 0)},
		{upgradeStrike, "n1", silencesNode, time.Unix(500, 0), time.Unix(506, 0), time.Unix(510, 0)},
		{upgradeStrike, "n2", silencesNode, time.Unix(520, 0), time.Unix(523, 0), time.Unix(530, 0)},
	}
	for journal, want := range map[string]string{
		"1 postgres n1 u a start,106 postgres n2 u b start":                   "takeover",
		"1 postgres n1 u a start,131 postgres n1 u b start":                   "needless",
		"1 postgres n3 u a start,106 postgres n2 u b start":                   "needless",
		"1 postgres n1 u a start,261 postgres n2 u b start":                   "needless",
		"1 postgres n1 u a start,320 postgres n2 u b start":                   "needless",
		"1 vm n1 u a start,129 vm n2 u b start":                               "needless",
		"80 jobs n1 u a start,121 jobs n2 u b start":                          "takeover",
		"80 jobs n1 u a start,106 jobs n2 u b start":                          "needless",
		"80 jobs n1 u a start,121 jobs n2 u b start,131 jobs n1 u a progress": "wrong",
		"265 s3 n5 - - interrupted":                                           "error",
		"1 s3 n1 - - gained,105 s3 n2 - - gained,106 s3 n5 - - interrupted":   byTakeover,
		"1 s3 n1 - - gained,105 s3 n2 - - gained,106 nfs n5 - - interrupted":  "error",
		"1 s3 n1 - - gained,105 s3 n2 - - gained,206 s3 n5 - - interrupted":   "error",
		"1 s3 n1 - - gained,305 s3 n2 - - gained,306 s3 n5 - - interrupted":   "error",
		"1 s3 n1 - - gained,401 s3 n5 - - interrupted":                        daemonStopped,
		"1 s3 n2 - - gained,401 s3 n5 - - interrupted":                        "error",
		"204 s3 n1 - - lost,261 s3 n5 - - interrupted EOF":                    gatewayFenced,
		"204 postgres n1 - - lost,261 postgres n5 - - interrupted closed":     "error",
		"204 nfs n1 - - lost,220 nfs n5 - - interrupted exit code 124":        noAddress,
		"280 s3 n5 - - interrupted":                                           "error",
		"310 s3 n5 - - interrupted":                                           "error",
		"110 build n1 - - error":                                              "error",

		"1 compose n1 u a start,2 compose n2 v b start,401 compose n5 - - interrupted": daemonStopped,

		"1 postgres n1 u a start,505 postgres n2 u b start": "needless",
		"1 postgres n2 u a start,525 postgres n1 u b start": "needless",
		"499 array n1 u a start,506 array n2 u b start":     "needless",
		"1 s3 n1 - - gained,501 s3 n5 - - interrupted":      daemonStopped,
		"1 s3 n3 - - gained,501 s3 n5 - - interrupted":      "error",

		"1 movable n2 u a migrated,9 movable n3 u a migrated,60 movable n1 u a migrated": "error",
		"1 movable n2 u a migrated,9 movable n3 u a migrated,62 movable n1 u a migrated": "migrated",
		"1 movable n2 u a migrated,9 movable n3 v b migrated,60 movable n1 u a migrated": "migrated",

		"2 movable n1 u a migrated,3 s3 n1 - - gained,105 s3 n2 - - gained,132 movable n3 u - failed": "takeover",
		"2 movable n1 u a migrated,3 s3 n1 - - gained,105 s3 n2 - - gained,195 movable n3 u - failed": "error",
		"2 movable n2 u a migrated,3 s3 n1 - - gained,105 s3 n2 - - gained,132 movable n3 u - failed": "error",
		"2 movable n1 u a start,3 s3 n1 - - gained,105 s3 n2 - - gained,132 movable n3 u - failed":    "error",
		"2 movable n1 u a migrated,132 movable n3 u - failed":                                         "error",
		"1 movable n1 u a start,129 movable n2 u b start":                                             "needless",
	} {
		var notes []soakNote
		for line := range strings.SplitSeq(journal, ",") {
			notes = append(notes, parseSoakNote(strings.Replace(line, " ", "000000 ", 1)))
		}
		if got := judgeSoak(notes, strikes)[len(notes)-1].kind; got != want {
			t.Errorf("%s: %s, want %s", journal, got, want)
		}
	}
}

// report prints the counts, and fails the test on any wrong result, error or needless restart.
func (s *soak) report() {
	s.readJournal()
	var text strings.Builder
	counts, total := map[[2]string]int{}, map[string]int{}
	for _, n := range judgeSoak(s.notes, s.strikes) {
		key := [2]string{n.workload, n.kind}
		counts[key]++
		total[n.kind]++
		if n.kind == "takeover" || n.kind == "moved" || counts[key] <= 10 && slices.Contains([]string{"wrong", "error", "needless"}, n.kind) {
			fmt.Fprintf(&text, "%s %s: %s on %s: %s\n", n.at.Format(time.TimeOnly), n.kind, n.workload, n.node, n.text)
		}
	}
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprint(table, "\nWORKLOAD\tVERIFIED\tWRONG\tERRORS\tNEEDLESS RESTARTS\tTAKEOVERS\tADDRESS MOVES\tMIGRATIONS")
	for _, w := range append(slices.Clone(soakWorkloads), soakWorkload{name: "cluster"}) {
		fmt.Fprint(table, "\n", w.name)
		for _, kind := range []string{"progress", "wrong", "error", "needless", "takeover", "moved", "migrated"} {
			fmt.Fprint(table, "\t", counts[[2]string{w.name, kind}])
		}
	}
	fmt.Fprint(table, "\n\nINTERRUPTIONS\t", strings.ToUpper(strings.Join(soakExcuses, "\t")))
	for _, w := range soakWorkloads {
		if slices.Contains(w.nodes, soakOutside) {
			fmt.Fprint(table, "\n", w.name)
			for _, kind := range soakExcuses {
				fmt.Fprint(table, "\t", counts[[2]string{w.name, kind}])
			}
		}
	}
	s.printGrowth(table)
	table.Flush()
	s.T.Logf("%d disturbances in %v\n%s", len(s.strikes), time.Since(s.began).Round(time.Second), &text)
	if total["wrong"]+total["error"]+total["needless"] > 0 {
		s.T.Errorf("%d wrong results, %d errors, %d needless restarts", total["wrong"], total["error"], total["needless"])
	}
}

// daemonSample has a daemon's metrics after the workloads have recovered.
type daemonSample struct {
	at     time.Time
	values map[string]float64
}

var soakDaemons = append(slices.Clone(harness.ThreeNodes), soakLaptop)

func (s *soak) sampleDaemons() {
	for _, node := range soakDaemons {
		out, code := s.Sh(node, "curl -fsS --noproxy '*' -m 60 http://127.0.0.1:7401/metrics | grep -E '^(process_|go_goroutines)'")
		if code != 0 {
			s.note("cluster", "error", "no metrics of "+node+": "+out)
			continue
		}
		sample := daemonSample{time.Now(), map[string]float64{}}
		for f := strings.Fields(out); len(f) > 1; f = f[2:] {
			sample.values[f[0]], _ = strconv.ParseFloat(f[1], 64)
		}
		s.samples[node] = append(s.samples[node], sample)
	}
}

// printGrowth shows each node's longest-lived daemon, because a restart would hide a leak.
func (s *soak) printGrowth(w io.Writer) {
	fmt.Fprint(w, "\n\nDAEMON\tOBSERVED FOR\tMEMORY (MiB)\tDESCRIPTORS\tGOROUTINES")
	for _, node := range soakDaemons {
		var born, first, last daemonSample
		for _, now := range s.samples[node] {
			if now.values["process_start_time_seconds"] != born.values["process_start_time_seconds"] {
				born = now
			}
			if now.at.Sub(born.at) >= last.at.Sub(first.at) {
				first, last = born, now
			}
		}
		fmt.Fprintf(w, "\n%s\t%v", node, last.at.Sub(first.at).Round(time.Second))
		column := func(metric string, unit float64) {
			peak := 0.0
			for _, now := range s.samples[node] {
				peak = max(peak, now.values[metric])
			}
			fmt.Fprintf(w, "\t%.0f to %.0f, peak %.0f", first.values[metric]/unit, last.values[metric]/unit, peak/unit)
		}
		column("process_resident_memory_bytes", 1<<20)
		column("process_open_fds", 1)
		column("go_goroutines", 1)
	}
}
