package console

import (
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/gateway/console/history"
)

func getSession(r *request) (any, error) {
	cfg := &r.server.cfg
	return map[string]any{
		"user": r.account.Name, "admin": r.account.Admin, "root": r.account.Root,
		"node": cfg.Hostname(cfg.Self), "cluster": cfg.Cluster, "mount": cfg.Mount, "build": cfg.Build,
	}, nil
}

type health struct {
	Conditions []*api.Condition `json:"conditions"`
	Majority   bool             `json:"majority"` // the cluster state has a leader
}

// getHealth asks no other node, so it answers at once in any state of the cluster.
func getHealth(r *request) (any, error) {
	status, err := r.client.Node.Status(r.ctx, &api.StatusRequest{Local: true})
	if err != nil {
		return nil, err
	}
	leaderless := slices.ContainsFunc(status.Conditions, func(c *api.Condition) bool {
		return c.Code == "no-quorum" && c.Subject == fmt.Sprintf("group %d", ids.RecordGroup)
	})
	return health{append([]*api.Condition{}, status.Conditions...), !leaderless}, nil
}

func getHistory(r *request) (any, error) { return r.server.cfg.History.Plot(r.query.Get("span")) }

// member is a node with its current load. What is not known is omitted.
type member struct {
	view.NodeJSON
	CPUUsed     *float64 `json:"cpu_used,omitempty"`
	MemoryUsed  uint64   `json:"memory_used,omitempty"`
	MemoryTotal uint64   `json:"memory_total,omitempty"`
	Price       *float64 `json:"price,omitempty"`
	Uptime      float64  `json:"uptime_seconds,omitempty"`
}

func getNodes(r *request) (any, error) {
	status, err := r.client.Node.Status(r.ctx, &api.StatusRequest{})
	if err != nil {
		return nil, err
	}
	loads, err := r.client.Node.Loads(r.ctx, &api.LoadsRequest{})
	if err != nil {
		return nil, err
	}
	samples := history.Measure(loads)
	members := []member{}
	for _, m := range status.Members {
		row := member{NodeJSON: view.ToNodeJSON(m), Uptime: m.Self.GetUptime().AsDuration().Seconds()}
		if sample, ok := samples[ids.Node(m.Id)]; ok && m.Alive {
			l := loads.Loads[slices.IndexFunc(loads.Loads, func(l *api.Load) bool { return l.Node == m.Id })]
			row.CPUUsed, row.MemoryUsed, row.MemoryTotal = &l.CpuUsed, l.MemoryUsed, l.MemoryTotal
			if price, ok := sample[history.Price]; ok {
				row.Price = &price
			}
		}
		members = append(members, row)
	}
	return members, nil
}

func drainNode(r *request) (any, error) {
	stream, err := r.client.Node.Drain(r.ctx, &api.DrainRequest{Node: r.http.PathValue("node")})
	if err == nil {
		relay(r, stream.Recv, func(m *api.DrainResponse) any { return outcome{Text: m.Text} })
	}
	return nil, err
}

func undrainNode(r *request) (any, error) {
	resp, err := r.client.Node.Undrain(r.ctx, &api.UndrainRequest{Node: r.http.PathValue("node")})
	return outcome{Text: fmt.Sprintf("%v accepts jobs again", ids.Node(resp.GetNode()))}, err
}
