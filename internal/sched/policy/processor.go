package policy

import (
	"cmp"
	"fmt"
)

// Processors have Go's names, which are Debian's too: amd64, arm64.

// Untold is the processor of a node or a job that names none: the first release was for no other.
const Untold = "amd64"

// Runs returns the processor whose programs a node runs.
func (l *Load) Runs() string { return cmp.Or(l.Processor, Untold) }

// OtherProcessor is the reason for which a node that has one does not take a job for another.
func OtherProcessor(has, wanted string) string {
	return fmt.Sprintf("its processor is %s, and the job is for %s", has, wanted)
}

// AnyProcessor is the processor of a job that runs on every architecture.
const AnyProcessor = "any"
