package rollout

import (
	"maps"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// Daemons relay the connections of replicas, so a daemon that goes away resets them, and many programs then exit. Such an
// exit is excused: the replica gets a successor under any restart policy, and the exit is no failure of its version.
//
// A killed daemon leaves no list of its connections. The evidence is therefore circumstantial: the replica ran when a
// daemon that could carry them went away, and it failed soon afterwards. A successor starts after that moment, so one
// outage excuses one exit of each replica.

const (
	// resetWindow is how long after a daemon's outage a failure is attributed to that outage. It also bounds how long a
	// successor waits for its peers.
	resetWindow = time.Minute
	// stoppingTime is how long a stopping daemon may still answer after it has reset its connections.
	stoppingTime = 5 * time.Second
	// answerLimit is how long the verdict on an exit waits for a daemon that neither answers nor is known to be down.
	answerLimit = 10 * time.Second
)

// Daemon describes the latest outage of a node's daemon. The zero value means that nothing is known.
type Daemon struct {
	Answers bool
	Down    bool          // the cluster considers it dead
	Gone    time.Duration // how long ago the outage had certainly begun; at least Uptime
	Uptime  time.Duration // if it answers
	Wall    int64         // its time of day, if it answers; only compared with the times of jobs on its node
}

// Excuse describes a replica whose exit is attributed to the cluster.
type Excuse struct {
	Job   ids.Job
	Node  ids.Node // where it ran
	Cause string   // when it failed, as in "after the daemon of n2 went away"
	Why   string   // the rest of a sentence that begins with "a replica"
}

// NeedsDaemons reports whether the next step for a service depends on Inputs.Daemons.
func NeedsDaemons(service *servicestate.Service, in Inputs) bool {
	s := step{service, in}
	return slices.ContainsFunc(s.Replicas, func(r servicestate.Replica) bool { return s.mayExcuse(&r) })
}

// mayExcuse reports whether a replica has failed, and may have had connections through a daemon.
func (s step) mayExcuse(r *servicestate.Replica) bool {
	return s.in.Replicas[r.Job].Crashed && !r.Retiring && r.Version == s.Current.Number && !s.VM &&
		(s.networkVersion().Listens() || len(s.peerReplicas()) > 0)
}

// peers returns the other services in the current version's private networks, and its dependencies.
func (s step) peers() map[string]Peer {
	if s.Current.App.Name == "" && len(s.Current.DependsOn) == 0 {
		return nil
	}
	networks := s.networkVersion().App.Networks
	joined := func(a servicestate.Attachment) bool {
		return slices.ContainsFunc(networks, func(own servicestate.Attachment) bool { return own.Name == a.Name })
	}
	all := map[string]Peer{}
	for name, p := range s.in.Peers {
		if name == s.Name || p.Service.Owner != s.Owner {
			continue
		}
		needed := slices.ContainsFunc(s.Current.DependsOn, func(d servicestate.Dependency) bool { return d.Service == name })
		if needed || slices.ContainsFunc(p.Service.Current.App.Networks, joined) {
			all[name] = p
		}
	}
	return all
}

// peerReplicas returns the replicas of all peers.
func (s step) peerReplicas() (all []Observation) {
	for _, p := range s.peers() {
		all = slices.AppendSeq(all, maps.Values(p.Replicas))
	}
	return all
}

// carriers returns the nodes whose daemons may have carried the connections of a replica on node own, that node first.
func (s step) carriers(own ids.Node) []ids.Node {
	nodes, peers := []ids.Node{own}, s.peerReplicas()
	for _, n := range slices.Sorted(maps.Keys(s.in.Daemons)) {
		hadPeer := func(o Observation) bool { // after a failover, a job's record no longer names the lost node
			return o.Node == n || o.Restarts > 0 && s.in.Daemons[n].Down
		}
		if n != own && (s.networkVersion().Listens() || slices.ContainsFunc(peers, hadPeer)) { // every node opens the public ports
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// findReset returns the node whose daemon's outage excuses a replica's exit, or 0. In the latter case, undecided says that
// such an outage may yet become known. lasted is how long this leader has known of the exit.
func (s step) findReset(r *servicestate.Replica, o Observation, lasted time.Duration) (daemon ids.Node, undecided bool) {
	if !s.mayExcuse(r) {
		return 0, false
	}
	sinceEnd := lasted
	if own := s.in.Daemons[o.Node]; own.Answers {
		sinceEnd = time.Duration(own.Wall - o.End)
	}
	sinceStart := sinceEnd + time.Duration(o.End-o.Start)
	for _, n := range s.carriers(o.Node) {
		d := s.in.Daemons[n]
		sinceOutage := d.Uptime // a program may exit at any time before its daemon is back
		if d.Down {
			sinceOutage = d.Gone
		} else if !d.Answers {
			undecided = lasted < answerLimit
			continue
		}
		if sinceStart > d.Gone && sinceOutage-sinceEnd <= resetWindow {
			return n, false
		}
	}
	// Waiting delays a restart or a rollback, so only a verdict that would keep a working service down does so.
	return 0, undecided || r.Ready && s.finishes(r, o) && lasted < stoppingTime
}

// excuse retires a replica without counting a failure.
func (s step) excuse(r *servicestate.Replica, o Observation, cause string) Excuse {
	e := Excuse{r.Job, o.Node, cause, o.Why + " " + cause + ", which resets connections; it starts again"}
	r.Retiring = true
	s.noteFailedRun(r)
	s.countRestarts(1, "a replica "+e.Why)
	return e
}

// peersRecover reports whether a replica that started now would find a peer still missing.
func (s step) peersRecover() bool {
	return slices.ContainsFunc(s.peerReplicas(), func(o Observation) bool {
		return o.Condition == Unknown || o.Condition == Waiting && o.Restarts > 0
	})
}
