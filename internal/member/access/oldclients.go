package access

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/member/members"
)

// The handshake does not show a client node's release. So the gate asks each client for its report, beside its first
// request, and refuses the later requests of one that is too old. To the client that looks like a lost connection, so it
// keeps its unsent changes.

const (
	// askReleaseEvery is how long a supported client's answer counts, and askOldReleaseEvery that of a refused one,
	// which should be admitted soon after its upgrade.
	askReleaseEvery    = time.Minute
	askOldReleaseEvery = 2 * time.Second
)

// clientRelease is what a client has last reported.
type clientRelease struct {
	asked  time.Time
	tooOld bool
}

// clientReleases has an entry for each client that has called this node.
type clientReleases struct {
	mu     sync.Mutex
	byNode map[ids.Node]clientRelease
}

// checkClientRelease refuses a client that is known to be too old. It does not wait.
func (gt *Gate) checkClientRelease(client ids.Node) error {
	rs := &gt.releases
	rs.mu.Lock()
	defer rs.mu.Unlock()
	r := rs.byNode[client]
	if age := time.Since(r.asked); age > askReleaseEvery || r.tooOld && age > askOldReleaseEvery {
		rs.byNode[client] = clientRelease{time.Now(), r.tooOld}
		go gt.askRelease(client)
	}
	if !r.tooOld {
		return nil
	}
	return errs.E(errs.Unavailable, "", "", "the cluster needs release %v or later, and this machine runs an earlier one", clusterversion.Oldest).
		WithRemedy("upgrade Unum on this machine; its unsent changes are kept")
}

func (gt *Gate) askRelease(client ids.Node) {
	ctx, cancel := context.WithTimeout(context.Background(), askReleaseEvery)
	defer cancel()
	var report members.Report
	_, err := gt.cfg.RPC.Call(ctx, client, members.MethodReport, nil, nil, &report)
	rs := &gt.releases
	rs.mu.Lock()
	defer rs.mu.Unlock()
	r := rs.byNode[client]
	if err == nil {
		r.tooOld = report.Newest < clusterversion.Oldest
	} else { // ask again soon
		r.asked = time.Now().Add(askOldReleaseEvery - askReleaseEvery)
	}
	rs.byNode[client] = r
}
