package placement

import "math/bits"

// A node's rank in a group is -log(h)/weight, where h, from 0 to 1, is the hash of the two.
// So a greater weight can only make the rank better, and of all nodes the best is this one as
// often as its weight is of all weights (weighted rendezvous hashing). What is worked out is
// the rank's logarithm, which has the same order: there each weight has the same precision,
// and dividing is subtracting.
//
// All of this is part of the format: where blocks lie follows from it.

const (
	indexBits = 16 // indexBits are a rank's low ones, free for the index of a node (maxNodes).
	logOne    = 32 // logOne is how many bits a logarithm has after the point.
	logSteps  = 10 // logSteps is how many bits of a number choose its entry in the table of logarithms.
)

// ranker works out a node's ranks.
type ranker struct {
	key, weight uint64
	split       bool
}

func rankerOf(n Node) ranker { return ranker{mix(uint64(n.ID)), log2(uint64(n.Weight)), n.Split} }

// rank returns the node's rank for its hash in a group: the less, the better. It has 39 bits, and never rises
// with the hash.
func (r ranker) rank(hash uint64) uint64 {
	return 32<<logOne + log2(64<<logOne-log2(hash)) - r.weight
}

// mix is the finalizer of SplitMix64: each bit of x changes half of the result's.
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// log2 returns the logarithm of x, that of 0 as if it were 1. Between the entries of the table it is a
// straight line: it is at most 2^-22 too low, and always less than 64.
func log2(x uint64) uint64 {
	x = max(x, 1)
	whole := bits.Len64(x) - 1
	x <<= 64 - whole // what is after the first 1
	i := x >> (64 - logSteps)
	part := x << logSteps >> 32
	return uint64(whole)<<logOne + logs[i] + (logs[i+1]-logs[i])*part>>32
}

// logs are the logarithms of 1 to 2. Squaring a number doubles its logarithm: if
// it is 2 or more then, the next bit is 1.
var logs = func() (logs [1<<logSteps + 1]uint64) {
	for i := range logs[:1<<logSteps] {
		x := 1<<63 + uint64(i)<<(63-logSteps)
		for range logOne {
			logs[i] <<= 1
			if x, _ = bits.Mul64(x, x); x >= 1<<63 {
				logs[i]++
			} else {
				x <<= 1
			}
		}
	}
	logs[1<<logSteps] = 1 << logOne
	return logs
}()
