package txclient

import (
	"crypto/sha256"
	"fmt"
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

// What has become of a run, besides Conflict and Failed.
const (
	Agreed     = "agreed"
	Differed   = "differed"
	Unfinished = "unfinished"
	Undecided  = "undecided" // it has a result that no majority shares, with which the others are compared
)

// Report describes one run for the user.
type Report struct {
	Node        string   `json:"node"`
	Result      string   `json:"result"`
	Reason      string   `json:"reason,omitempty"`
	From        []string `json:"differs_from,omitempty"`
	Differences []string `json:"differences,omitempty"`
	Omitted     int      `json:"more_differences,omitempty"`
	Lost        uint64   `json:"lost,omitempty"` // on that node
}
