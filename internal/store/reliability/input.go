package reliability

import (
	"fmt"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// Layout says that a block has Width pieces, of which any Data restore it. Copies have Data 1.
type Layout struct{ Data, Width int }

// Copies returns the layout of n copies.
func Copies(n int) Layout { return Layout{1, n} }

// Overhead returns the bytes stored for each byte of content.
func (l Layout) Overhead() float64 { return float64(l.Width) / float64(l.Data) }

// String returns, for example, "3 copies" or "4+2".
func (l Layout) String() string {
	if l.Data == 1 {
		return count(l.Width, "copy", "copies")
	}
	return fmt.Sprintf("%d+%d", l.Data, l.Width-l.Data)
}

// Node is a member that holds blocks or votes.
type Node struct {
	ID     ids.Node
	Domain string // empty: its own
	Stores bool
	Down   bool
	Behind bool // it may lack pieces that it should hold
	Lost   bool // it needs a block that no node can supply

	Disks       int    // working data disks; 0: unknown
	Free        uint64 // bytes; 0 if unknown
	LargestDisk uint64 // bytes; 0: unknown
}

// Part is the content of a volume that has one layout.
type Part struct {
	Layout Layout
	Bytes  uint64
}

// Volume describes a volume. It has at least one part.
type Volume struct {
	Name   string
	Parts  []Part
	Voters [][]ids.Node // of each Raft group that it depends on
	// Metadata lists the nodes that have its metadata, unless all do.
	Metadata []ids.Node
}

// Cluster is the input of the model. A holder or voter that is not among Nodes counts as down.
type Cluster struct {
	Nodes   []Node
	Volumes []Volume // all of them, because they share the repair
	// Holders returns the nodes that hold the pieces of each placement group. Groups are equally large.
	Holders func(Layout) [][]ids.Node

	Detection   time.Duration // until a dead node's blocks and vote go to a spare
	ScrubPeriod time.Duration // the shortest time in which a node verifies its blocks
	ScrubSpeed  float64       // the most bytes that it verifies in a second
}

// Rates are the assumptions. Each rate counts events a year, for one disk, node or domain.
type Rates struct {
	DiskLoss, NodeLoss, DomainLoss float64 // destroy data
	BlockDamage                    float64 // a disk damages one piece unnoticed
	NodeOutage, DomainOutage       float64 // destroy nothing, and last OutageTime

	OutageTime  time.Duration
	ReplaceTime time.Duration // until destroyed hardware is replaced
	RepairSpeed float64       // bytes of content a second; positive
}

// DefaultRates returns round figures for ordinary hardware with nobody on call.
func DefaultRates() Rates {
	return Rates{
		DiskLoss: 0.02, NodeLoss: 0.01, DomainLoss: 0.001, BlockDamage: 0.02, NodeOutage: 4, DomainOutage: 1,
		OutageTime: time.Hour, ReplaceTime: 7 * 24 * time.Hour,
		RepairSpeed: 10 << 20, // a tenth of a gigabit link
	}
}
