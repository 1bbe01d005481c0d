package members

import (
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

const (
	// maxServers is to how many storage nodes a client node stays connected. It connects to others when it needs them.
	maxServers = 8
	// scouts is how many more it tries while it reaches none, and scoutFor how long it tries the same ones.
	scouts, scoutFor = 2, 4 * time.Second
	// maxAnnounced bounds the clients that a node announces, so that they fit a broadcast.
	maxAnnounced = 1000
)

// Servers lists the storage nodes to which a client node stays connected.
func (tr *Tracker) Servers() []ids.Node {
	var live []ids.Node
	if heard := tr.heard.Load(); heard != nil {
		live = *heard
	}
	return servers(tr.cfg.Self, tr.cfg.Catalog.StorageNodes(), live, tr.cfg.RPC.Connected, int(tr.Uptime()/scoutFor))
}

// servers chooses the first live nodes from a place that depends on the client. If it reaches none, its list of
// live nodes may be wrong, so it also tries all others in turn. live is in order.
func servers(self ids.Node, all, live []ids.Node, connected func(ids.Node) bool, turn int) []ids.Node {
	if len(all) <= maxServers {
		return all
	}
	first := int(uint64(self) * maxServers % uint64(len(all)))
	var up, down []ids.Node
	for _, p := range slices.Concat(all[first:], all[:first]) {
		if _, is := slices.BinarySearch(live, p); is {
			up = append(up, p)
		} else {
			down = append(down, p)
		}
	}
	order := append(up, down...)
	chosen, rest := slices.Clip(order[:maxServers]), order[maxServers:]
	if !slices.ContainsFunc(chosen, connected) {
		for i := range min(scouts, len(rest)) {
			chosen = append(chosen, rest[(turn*scouts+i)%len(rest)])
		}
	}
	return chosen
}

// clients lists the client nodes that are connected here, if the cluster is so large that other nodes cannot tell.
func (tr *Tracker) clients() (out []ids.Node) {
	stores := 0
	for _, m := range tr.cfg.Catalog.Members() {
		if m.Role == state.RoleStore {
			stores++
		} else if m.Role == state.RoleClient && len(out) < maxAnnounced && tr.cfg.RPC.Connected(m.ID) {
			out = append(out, m.ID)
		}
	}
	if stores <= maxServers {
		return nil
	}
	return out
}

// remoteClients records which client nodes the other nodes have announced as connected.
type remoteClients struct {
	mu sync.Mutex
	of map[ids.Node][]ids.Node // by server
	at map[ids.Node][]ids.Node // by client
}

func (rc *remoteClients) set(server ids.Node, clients []ids.Node) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	if rc.of == nil {
		rc.of, rc.at = map[ids.Node][]ids.Node{}, map[ids.Node][]ids.Node{}
	}
	for _, c := range rc.of[server] {
		if rc.at[c] = slices.DeleteFunc(rc.at[c], func(p ids.Node) bool { return p == server }); len(rc.at[c]) == 0 {
			delete(rc.at, c)
		}
	}
	rc.of[server] = clients
	for _, c := range clients {
		rc.at[c] = append(rc.at[c], server)
	}
}

// connected reports whether a live node has announced the client.
func (rc *remoteClients) connected(client ids.Node, alive func(ids.Node) bool) bool {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	return slices.ContainsFunc(rc.at[client], alive)
}
