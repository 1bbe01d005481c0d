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

// judgeSoak turns restarts into "takeover" or "needless", and interruptions into their excuses or errors. It relies
// only on what the programs saw and the lab did, not on the cluster's own account.
func judgeSoak(notes []soakNote, strikes []soakStrike) (judged []soakNote) {
	starts, holders := map[[2]string]soakNote{}, map[string]string{}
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
		case known && n.life != last.life:
			n.kind, n.text = "wrong", n.unit+" still ran after its replacement had started"
		case n.kind == "gained":
			if old := holders[n.workload]; old != "" && old != n.node {
				n.kind, n.text = "moved", "its address came from "+old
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
	case k.name == "restart" && (k.node == holder || slices.Contains(slices.Collect(maps.Values(hosts)), k.node)):
		return daemonStopped
	case during["lost"] && unanswered.MatchString(n.text):
		return noAddress
	case during["lost"] && (n.workload == "nfs" || n.workload == "s3"):
		return gatewayFenced
	}
	return "error"
}

func (k soakStrike) covers(at time.Time) bool { return !at.Before(k.from) && !at.After(k.recovered) }

// justifies reports whether the strike silenced a unit's node for long enough, and another node took the unit over.
func (k soakStrike) justifies(old, next soakNote) bool {
	w := soakWorkloads[slices.IndexFunc(soakWorkloads, func(w soakWorkload) bool { return w.name == old.workload })]
	return w.replaceAfter != nil && k.reach == silencesNode && k.node == old.node && next.node != old.node && k.covers(next.at) &&
		min(k.to.Sub(k.from), next.at.Sub(k.from))+reconnectSlack >= w.replaceAfter(k.from.Sub(old.at))
}

func TestSoakJudge(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Cluster)
	strikes := []soakStrike{
		{"cut", "n1", silencesNode, time.Unix(100, 0), time.Unix(130, 0), time.Unix(140, 0)},
		{"switch", "all", silencesAll, time.Unix(200, 0), time.Unix(260, 0), time.Unix(270, 0)},
		{"cpu", "n1", slowsDown, time.Unix(300, 0), time.Unix(330, 0), time.Unix(340, 0)},
		{"restart", "n1", silencesNode, time.Unix(400, 0), time.Unix(403, 0), time.Unix(410, 0)},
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
	fmt.Fprint(table, "\nWORKLOAD\tVERIFIED\tWRONG\tERRORS\tNEEDLESS RESTARTS\tTAKEOVERS\tADDRESS MOVES")
	for _, w := range append(slices.Clone(soakWorkloads), soakWorkload{name: "cluster"}) {
		fmt.Fprint(table, "\n", w.name)
		for _, kind := range []string{"progress", "wrong", "error", "needless", "takeover", "moved"} {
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
