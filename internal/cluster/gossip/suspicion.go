package gossip

import "github.com/hashicorp/memberlist"

// suspicion says how long a suspect has to refute the suspicion, and how fast the news spreads.
type suspicion struct {
	// least is the time in probe intervals once least-2 other nodes have confirmed the suspicion. memberlist multiplies
	// it by the logarithm of the size, as news takes longer to spread.
	least int
	// unconfirmed is how many times as long the suspect has while only one node suspects it.
	unconfirmed int
	// fanout is to how many nodes a node sends news in each gossipInterval. Pings and answers carry it too.
	fanout int
}

// smallCluster is the largest number of members among which one node's suspicion is enough. Dead members count, or
// false deaths would bring back the rule that causes more of them.
const smallCluster = 16

// suspicionFor returns the rule for a cluster with that many members.
//
// In a small cluster, a suspect has 1.5 s, and a dead node is known after about 2.3 s. In a large one, some probe is
// always late, and every node reacts to a death by opening connections. Under load, those delay more probes, until the
// nodes do nothing else. A large cluster therefore waits for four confirmations. It has time to spread news with fewer
// messages, and must: under load there is always news, and its messages delay further probes.
func suspicionFor(nodes int) suspicion {
	if nodes <= smallCluster {
		return suspicion{least: 3, unconfirmed: 1, fanout: 3}
	}
	return suspicion{least: 6, unconfirmed: 6, fanout: 1}
}

func (s suspicion) apply(c *memberlist.Config) {
	c.SuspicionMult, c.SuspicionMaxTimeoutMult = s.least, s.unconfirmed
	if c.GossipNodes != s.fanout { // memberlist reads it without the lock while it starts
		c.GossipNodes = s.fanout
	}
}
