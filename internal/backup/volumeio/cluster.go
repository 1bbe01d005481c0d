package volumeio

import (
	"context"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/control/api"
)

// QueryLimit bounds a backup command's questions about the cluster and its volumes.
const QueryLimit = 2 * time.Minute

// Cluster is a connection to the cluster that is backed up or restored.
type Cluster struct {
	Client *api.Client
	ID     string
	Mount  string // of the shared file system on this node
}

// NewCluster asks the daemon for the cluster's ID and mount point.
func NewCluster(ctx context.Context, client *api.Client) (*Cluster, error) {
	ctx, cancel := context.WithTimeout(ctx, QueryLimit)
	defer cancel()
	status, err := client.Node.Status(ctx, &api.StatusRequest{})
	if err != nil {
		return nil, err
	}
	return &Cluster{client, status.Cluster, status.Mount}, nil
}

// Volumes returns the cluster's volumes by name.
func (c *Cluster) Volumes(ctx context.Context) (map[string]*api.Volume, error) {
	ctx, cancel := context.WithTimeout(ctx, QueryLimit)
	defer cancel()
	list, err := api.AllVolumes(ctx, c.Client.Volumes, true)
	all := map[string]*api.Volume{}
	for _, v := range list {
		all[v.Name] = v
	}
	return all, err
}

// Snapshot is a snapshot with the number of its volume.
type Snapshot struct {
	*api.Snapshot
	Number uint32
}

// Snapshots returns the snapshots of all volumes.
func (c *Cluster) Snapshots(ctx context.Context) (all []Snapshot, err error) {
	volumes, err := c.Volumes(ctx)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, QueryLimit)
	defer cancel()
	list, err := api.AllSnapshots(ctx, c.Client.Volumes, &api.ListSnapshotsRequest{})
	for _, s := range list {
		if v := volumes[s.Volume]; v != nil {
			all = append(all, Snapshot{s, v.Id})
		}
	}
	return all, err
}

// Below returns a clean, absolute path relative to dir, if it is dir or lies in it.
func Below(dir, path string) (string, bool) {
	rest, ok := strings.CutPrefix(path+"/", dir+"/")
	return strings.TrimSuffix(rest, "/"), ok
}
