package slurm

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/hostlist"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/slurmopt"
)

const (
	// These follow a column of partitions.
	sinfoFormat  = " %.5a %.10l %.6D %.6t %N"
	sinfoLong    = " %.5a %.10l %.10s %.4r %.8h %.10g %.6D %.11T %N"
	sinfoSummary = " %.5a %.10l %.16F %N"
	// These follow the columns of host names and partitions.
	sinfoNodes     = " %6t"
	sinfoNodesLong = " %.11T %4c %.8z %.6m %.8d %.6w %.8f %20E"

	sinfoReasons     = "%20E %9u %19H %N"
	sinfoReasonsLong = "%20E %12u %19H %6t %N"

	// sinfoTotals are the letters of the fields that add up nodes. Nodes share a row if they agree in all other fields.
	sinfoTotals = "ACDFN"
)

var sinfoOptions = []option{
	{"all", 'a', "", "all partitions, which is the default"},
	{"clusters", 'M', "NAME", "begin with the line CLUSTER: NAME"},
	{"dead", 'd', "", "only nodes that do not respond"},
	{"exact", 'e', "", "group only equal nodes, which is the default"},
	{"format", 'o', "FORMAT", "columns by letter, such as '%n %c %m'"},
	{"Format", 'O', "LIST", "columns by name, such as NodeHost,CPUs,Memory"},
	{"list-reasons", 'R', "", "why nodes take no jobs"},
	{"long", 'l', "", "more detail"},
	{"Node", 'N', "", "one line for each node and partition"},
	{"nodes", 'n', "HOSTS", "only these nodes"},
	{"noheader", 'h', "", "omit the header"},
	{"partition", 'p', "LIST", "only these partitions"},
	{"reservation", 'T', "", "list the reservations"},
	{"responding", 'r', "", "only nodes that respond"},
	{"states", 't', "LIST", "only nodes in these states"},
	{"summarize", 's', "", "count the nodes by state"},
}

// group is a row of sinfo. It has at least one node.
type group struct {
	partition *api.Partition
	nodes     []*api.QueueNode
	reserved  bool      // the first node is in a reservation now
	load      *api.Load // of the first node; nil: unknown
}

func (g group) first() *api.QueueNode { return g.nodes[0] }

func constant(text string) func(group) string { return func(group) string { return text } }

var sinfoFields = fields[group]{
	{letter: 'P', names: "Partition", header: "PARTITION", text: group.markedPartition},
	{letter: 'R', names: "PartitionName", header: "PARTITION", text: func(g group) string { return g.partition.Name }},
	{letter: 'a', names: "Available", header: "AVAIL", text: func(g group) string { return strings.TrimSuffix(strings.ToLower(partitionState(g.partition)), "ive") }},
	{letter: 'l', names: "Time", header: "TIMELIMIT", text: func(g group) string { return limitText(g.partition.MaxTime, shortDuration, "infinite") }},
	{letter: 'L', names: "DefaultTime", header: "DEFAULTTIME", text: func(g group) string { return limitText(g.partition.DefaultTime, shortDuration, "n/a") }},
	{letter: 's', names: "Size", header: "JOB_SIZE", text: func(g group) string { return "1-" + countText(g.partition.MaxNodes, "infinite") }},
	{letter: 'g', names: "Groups", header: "GROUPS", text: func(g group) string { return listText(g.partition.Groups, "all") }, free: true},
	{letter: 'D', names: "Nodes", header: "NODES", text: func(g group) string { return number(len(g.nodes)) }},
	{letter: 't', names: "StateCompact", header: "STATE", text: func(g group) string { return g.state().code }},
	{letter: 'T', names: "StateLong", header: "STATE", text: func(g group) string { return g.state().name }},
	{letter: 'N', names: "NodeList", header: "NODELIST", text: func(g group) string { return hostlist.Format(hostsOf(g.nodes)) }},
	{letter: 'n', names: "NodeHost", header: "HOSTNAMES", text: func(g group) string { return g.first().Host }},
	{letter: 'c', names: "CPUs", header: "CPUS", text: func(g group) string { return number(wholeCPUs(g.first().Capacity)) }},
	{letter: 'C', names: "CPUsState", header: "CPUS(A/I/O/T)", text: func(g group) string { return g.cpus().String() }},
	{letter: 'F', names: "NodeAIOT", header: "NODES(A/I/O/T)", text: func(g group) string { return g.count().String() }},
	{letter: 'A', names: "NodeAI", header: "NODES(A/I)", text: func(g group) string { return number(g.count().allocated) + "/" + number(g.count().idle) }},
	{letter: 'm', names: "Memory", header: "MEMORY", text: func(g group) string { return number(g.first().Capacity.GetMemoryBytes() >> 20) }},
	{names: "AllocMem", header: "ALLOCMEM", text: func(g group) string { return number(g.first().Allocated.GetMemoryBytes() >> 20) }},
	{letter: 'e', names: "FreeMem", header: "FREE_MEM", text: group.freeMemory},
	{letter: 'O', names: "CPUsLoad", header: "CPU_LOAD", text: group.cpuLoad},
	{letter: 'G', names: "Gres", header: "GRES", text: func(g group) string { return resourcesText(g.first().Capacity, "(null)") }, free: true},
	{names: "GresUsed", header: "GRES_USED", text: func(g group) string { return resourcesText(g.first().Allocated, "(null)") }, free: true},
	{letter: 'f', names: "Features", header: "AVAIL_FEATURES", text: func(g group) string { return features(g.first()) }, free: true},
	{letter: 'b', names: "Features_Act", header: "ACTIVE_FEATURES", text: func(g group) string { return features(g.first()) }, free: true},
	{letter: 'E', names: "Reason", header: "REASON", text: func(g group) string { return cmp.Or(nodeReason(g.first()), "none") }, free: true},
	// These have Slurm's defaults, in which each CPU is a socket.
	{letter: 'X', names: "Sockets", header: "SOCKETS", text: func(g group) string { return number(wholeCPUs(g.first().Capacity)) }},
	{letter: 'Y', names: "Cores", header: "CORES", text: constant("1")},
	{letter: 'Z', names: "Threads", header: "THREADS", text: constant("1")},
	{letter: 'z', names: "SocketCoreThread", header: "S:C:T", text: func(g group) string { return number(wholeCPUs(g.first().Capacity)) + ":1:1" }},
	{letter: 'd', names: "Disk", header: "TMP_DISK", text: constant("0")},
	{letter: 'w', names: "Weight", header: "WEIGHT", text: constant("1")},
	{letter: 'h', names: "OverSubscribe", header: "OVERSUBSCRIBE", text: constant("NO")},
	{letter: 'r', names: "Root", header: "ROOT", text: constant("no")},
	// The cluster does not record these about a reason.
	{letter: 'u', names: "User", header: "USER", text: constant("Unknown")},
	{letter: 'H', names: "TimeStamp", header: "TIMESTAMP", text: constant("Unknown")},
}

func (g group) markedPartition() string {
	if g.partition.Default {
		return g.partition.Name + "*"
	}
	return g.partition.Name
}

func (g group) freeMemory() string {
	if g.load.GetMemoryTotal() == 0 {
		return "N/A"
	}
	return number((g.load.MemoryTotal - min(g.load.MemoryUsed, g.load.MemoryTotal)) >> 20)
}

func (g group) cpuLoad() string {
	if g.load == nil {
		return "N/A"
	}
	return fmt.Sprintf("%.2f", g.load.Runnable)
}

func (g group) state() stateName {
	n := g.first()
	switch used := n.Allocated.GetMilliCpus(); {
	case n.Status == "down":
		return stateName{"down", "down"}
	case n.Status != "up" && used > 0:
		return stateName{"drng", "draining"}
	case n.Status != "up":
		return stateName{"drain", "drained"}
	case used == 0 && g.reserved:
		return stateName{"resv", "reserved"}
	case used == 0:
		return stateName{"idle", "idle"}
	case used < n.Capacity.GetMilliCpus():
		return stateName{"mix", "mixed"}
	}
	return stateName{"alloc", "allocated"}
}

// stateOrder is the order of a partition's rows.
var stateOrder = []string{"down", "drng", "drain", "resv", "mix", "alloc", "idle"}

// nodeReason says why a node takes no jobs, or none of some users.
func nodeReason(n *api.QueueNode) string {
	return cmp.Or(n.Reason, map[string]string{"down": "Not responding", "drained": "drained", "reserved": "in use by its owner"}[n.Status])
}

func isReserved(site *api.SiteResponse, n *api.QueueNode) bool {
	return slices.ContainsFunc(site.Reservations, func(r *api.Reservation) bool {
		return reservationState(r) == "ACTIVE" && slices.Contains(r.Nodes, n.Host)
	})
}

func features(n *api.QueueNode) string {
	var items []string
	for _, key := range slices.Sorted(maps.Keys(n.Labels)) {
		items = append(items, strings.TrimSuffix(key+"="+n.Labels[key], "="))
	}
	return listText(items, "(null)")
}

func hostsOf(nodes []*api.QueueNode) []string {
	hosts := make([]string, len(nodes))
	for i, n := range nodes {
		hosts[i] = n.Host
	}
	return hosts
}

// nodesNamed returns the nodes that have one of the host names.
func nodesNamed(nodes []*api.QueueNode, hosts []string) []*api.QueueNode {
	return slices.DeleteFunc(slices.Clone(nodes), func(n *api.QueueNode) bool { return !slices.Contains(hosts, n.Host) })
}

// tally counts CPUs or nodes by their use.
type tally struct{ allocated, idle, other int64 }

func (t tally) total() int64 { return t.allocated + t.idle + t.other }

func (t tally) String() string {
	return fmt.Sprintf("%d/%d/%d/%d", t.allocated, t.idle, t.other, t.total())
}

func (g group) tally(size func(*api.Amount) int64) (t tally) {
	for _, n := range g.nodes {
		all := size(n.Capacity)
		used := min(size(n.Allocated), all)
		if t.allocated += used; n.Status == "up" {
			t.idle += all - used
		} else {
			t.other += all - used
		}
	}
	return t
}

func (g group) cpus() tally { return g.tally(wholeCPUs) }

func (g group) count() tally {
	t := g.tally(func(a *api.Amount) int64 { return min(wholeCPUs(a), 1) })
	t.other += int64(len(g.nodes)) - t.total() // nodes that offer no CPU
	return t
}

// nodes returns the nodes with the given names, or all.
func (c *call) nodes(ctx context.Context, names string) ([]*api.QueueNode, error) {
	if err := c.dial(ctx); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	resp, err := c.client.Queue.Nodes(ctx, &api.QueueNodesRequest{})
	if err != nil || names == "" {
		return resp.GetNodes(), err
	}
	hosts, err := slurmopt.ParseHosts(names)
	if err != nil {
		return nil, err
	}
	var g []*api.QueueNode
	for _, host := range hosts {
		i := slices.IndexFunc(resp.Nodes, func(n *api.QueueNode) bool { return n.Host == host })
		if i < 0 {
			return nil, fmt.Errorf("node %s not found", host)
		}
		g = append(g, resp.Nodes[i])
	}
	return g, nil
}

// loads returns the nodes' latest loads. It is empty where the daemon has none, as on a client.
func (c *call) loads(ctx context.Context) map[uint64]*api.Load {
	loads := map[uint64]*api.Load{}
	c.ask(ctx, func(ctx context.Context) error {
		resp, err := c.client.Node.Loads(ctx, &api.LoadsRequest{})
		for _, l := range resp.GetLoads() {
			loads[l.Node] = l
		}
		return err
	})
	return loads
}

func sinfo(ctx context.Context, c *call) error {
	states := commaList(strings.ToLower(c.value("states")))
	for _, s := range states {
		if !slices.Contains(strings.Fields("alloc allocated down drain drained draining drng idle mix mixed reserved resv"), s) {
			return fmt.Errorf("unsupported node state %q", s)
		}
	}
	site, err := c.site(ctx)
	if err != nil {
		return err
	}
	if c.has("reservation") {
		return c.listReservations(site.Reservations)
	}
	nodes, err := c.nodes(ctx, c.value("nodes"))
	if err != nil {
		return err
	}
	shown := c.chosenPartitions(partitions(site, nodes), nodes)
	l, err := sinfoLayout(c, shown, nodes)
	if err != nil {
		return err
	}
	var loads map[uint64]*api.Load
	if l.has("FreeMem", "CPUsLoad") {
		loads = c.loads(ctx)
	}
	var rows []group
	for _, p := range shown {
		first := len(rows)
		for _, n := range nodesNamed(nodes, p.Nodes) {
			g := group{p, []*api.QueueNode{n}, isReserved(site, n), loads[n.Node]}
			s, dead := g.state(), n.Status == "down"
			if (len(states) == 0 || overlap(states, []string{s.code, s.name, strings.Replace(s.code, "drng", "drain", 1)})) &&
				!(c.has("list-reasons") && nodeReason(n) == "") && !(c.has("dead") && !dead) && !(c.has("responding") && dead) {
				rows = append(rows, g)
			}
		}
		if l.has("StateCompact", "StateLong") {
			slices.SortStableFunc(rows[first:], func(a, b group) int {
				return slices.Index(stateOrder, a.state().code) - slices.Index(stateOrder, b.state().code)
			})
		}
	}
	if c.has("Node") {
		slices.SortStableFunc(rows, func(a, b group) int { return slices.Index(nodes, a.first()) - slices.Index(nodes, b.first()) })
	} else {
		rows = merge(rows, l.columns)
	}
	c.nameCluster()
	if c.has("long") && !c.has("noheader") {
		fmt.Fprintln(c.out, time.Now().Format(time.ANSIC))
	}
	return l.write(c.out, !c.has("noheader"), rows)
}

// chosenPartitions applies --partition. Reasons are listed for nodes outside all partitions too.
func (c *call) chosenPartitions(all []*api.Partition, nodes []*api.QueueNode) []*api.Partition {
	if !c.has("partition") && c.has("list-reasons") && !c.has("format") && !c.has("Format") {
		return []*api.Partition{{Nodes: hostsOf(nodes)}}
	}
	names := commaList(c.value("partition"))
	for _, name := range names {
		if _, err := find("partition", name, all); err != nil {
			c.warn(err.Error())
		}
	}
	return slices.DeleteFunc(all, func(p *api.Partition) bool { return c.has("partition") && !slices.Contains(names, p.Name) })
}

// merge joins the rows that differ only in columns of totals.
func merge(single []group, columns []column[group]) (rows []group) {
	at := map[string]int{}
	for _, g := range single {
		key := ""
		for _, col := range columns {
			if !strings.ContainsRune(sinfoTotals, col.letter) {
				key += col.text(g) + "\x00"
			}
		}
		if i, ok := at[key]; !ok {
			at[key], rows = len(rows), append(rows, g)
		} else if !slices.Contains(rows[i].nodes, g.first()) { // a node can be in several partitions
			rows[i].nodes = append(rows[i].nodes, g.first())
		}
	}
	return rows
}

func sinfoLayout(c *call, shown []*api.Partition, nodes []*api.QueueNode) (layout[group], error) {
	hostWidth, nameWidth := len("NODELIST "), len("PARTITION")
	for _, n := range nodes {
		hostWidth = max(hostWidth, len(n.Host))
	}
	for _, p := range shown {
		nameWidth = max(nameWidth, len(group{partition: p}.markedPartition()))
	}
	byPartition, byNode := "%"+number(nameWidth)+"P", "%"+number(hostWidth)+"N %.6D %."+number(nameWidth)+"P"
	letters := cmp.Or(os.Getenv("SINFO_FORMAT"), byPartition+sinfoFormat)
	switch {
	case c.has("format") || c.has("Format"):
		letters = c.value("format")
	case c.has("summarize"):
		letters = byPartition + sinfoSummary
	case c.has("list-reasons") && c.has("long"):
		letters = sinfoReasonsLong
	case c.has("list-reasons"):
		letters = sinfoReasons
	case c.has("Node") && c.has("long"):
		letters = byNode + sinfoNodesLong
	case c.has("Node"):
		letters = byNode + sinfoNodes
	case c.has("long"):
		letters = byPartition + sinfoLong
	}
	return sinfoFields.parse(letters, c.value("Format"))
}
