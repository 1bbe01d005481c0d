package node

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
)

// The file system, the jobs and the features assume a cluster version of at least clusterversion.Oldest. Until the cluster
// has it, a server node runs only the parts and answers only the requests that let it get there.

var (
	membershipParts   = []string{"discovery", "reconciler", "control"}
	membershipMethods = []string{
		api.Node_Status_FullMethodName, api.Node_Healthy_FullMethodName, api.Node_Version_FullMethodName, api.Node_Config_FullMethodName,
		api.Node_Resolve_FullMethodName, api.Node_Meet_FullMethodName, api.Node_Remove_FullMethodName, api.Node_Recover_FullMethodName,
		api.Upgrades_Status_FullMethodName, api.Upgrades_Inspect_FullMethodName,
	}
)

// recheckSupportEvery is how often a waiting request looks whether it should be refused instead.
const recheckSupportEvery = 100 * time.Millisecond

// onceSupported delays a server node's parts, except membershipParts, until the cluster's version is supported.
func (n *Node) onceSupported(parts []part) []part {
	for i, p := range parts {
		if slices.Contains(membershipParts, p.name) {
			continue
		}
		parts[i].run = func(ctx context.Context) error {
			select {
			case <-n.finalizer.Supported():
			case <-ctx.Done():
				if !n.isSupported() {
					return nil
				}
			}
			return p.run(ctx)
		}
	}
	return parts
}

func (n *Node) isSupported() bool {
	select {
	case <-n.finalizer.Supported():
		return true
	default:
		return false
	}
}

// awaitSupported holds a request on the control socket back while a new cluster reaches its version. It refuses the
// request if the version waits for an administrator. A client node keeps answering for its offline volumes.
func (n *Node) awaitSupported(ctx context.Context, method string) error {
	if slices.Contains(membershipMethods, method) {
		return nil
	}
	if n.file.Role == state.RoleClient && !strings.HasPrefix(method, "/"+api.Offline_ServiceDesc.ServiceName+"/") {
		return n.finalizer.CheckSupported()
	}
	for n.file.Role == state.RoleStore && !n.isSupported() {
		if err := n.finalizer.CheckSupported(); err != nil {
			return err
		}
		select {
		case <-n.finalizer.Supported():
		case <-time.After(recheckSupportEvery):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}
