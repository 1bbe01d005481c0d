package txcmd

import (
	"crypto/sha256"
	"fmt"
	"strings"

	"github.com/unum-os/unum/internal/base/printable"
)

// maxDifferences is how many differing paths are named for each node.
const maxDifferences = 20

// vote is the result of one run. Runs agree if their votes are equal.
type vote struct {
	code   int
	output [2][sha256.Size]byte // of stdout and stderr
	files  string               // a digest; empty if the command has failed
}

// differences lists how two votes differ, apart from their files.
func (v vote) differences(from vote) (list []string) {
	if v.code != from.code {
		list = append(list, fmt.Sprintf("exit code (%d, not %d)", v.code, from.code))
	}
	for i, name := range []string{"standard output", "standard error"} {
		if v.output[i] != from.output[i] {
			list = append(list, name)
		}
	}
	return list
}

// largestGroup returns the runs that have cast the most frequent vote. Of equally large groups it returns the first.
func largestGroup(runs []*run) (largest []*run) {
	groups := map[vote][]*run{}
	for _, r := range runs {
		if r.vote != nil {
			groups[*r.vote] = append(groups[*r.vote], r)
		}
	}
	for _, r := range runs {
		if r.vote != nil && len(groups[*r.vote]) > len(largest) {
			largest = groups[*r.vote]
		}
	}
	return largest
}

// majority returns how many of n runs must agree. Those without a result count against it.
func majority(n int) int { return n/2 + 1 }

// What has become of a run, besides conflict and failed.
const (
	agreed     = "agreed"
	differed   = "differed"
	unfinished = "unfinished"
	undecided  = "undecided" // it has a result that no majority shares, with which the others are compared
)

// report describes one run for the user.
type report struct {
	Node        string   `json:"node"`
	Result      string   `json:"result"`
	Reason      string   `json:"reason,omitempty"`
	From        []string `json:"differs_from,omitempty"`
	Differences []string `json:"differences,omitempty"`
	Omitted     int      `json:"more_differences,omitempty"`
	Lost        uint64   `json:"lost,omitempty"` // on that node
}

func (n *report) print() {
	switch n.Result {
	case differed:
		list := n.Differences
		if n.Omitted > 0 {
			list = append(list[:len(list):len(list)], fmt.Sprintf("%d more paths", n.Omitted))
		}
		for i, what := range list {
			if i == 0 {
				say("%s differs from %s in:", n.Node, strings.Join(n.From, ", "))
			}
			say("    %s", printable.String(what))
		}
	case conflict, failed, unfinished:
		say("%s has no result: %s", n.Node, printable.String(n.Reason))
	}
	if n.Lost != 0 {
		say("%s keeps the files that the command wrote there: unum run --on %[1]s unum lost restore %d --to DIR", n.Node, n.Lost)
	}
}
