package home

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/proto"
)

// explainRisks tells, for unum why, why a running job is frozen, or where automatic moves do not take it.
func (h *Home) explainRisks(ctx context.Context, job *proto.JobInfo) string {
	risks, id := job.Risks, job.Record.ID
	switch {
	case job.Frozen != "":
		return fmt.Sprintf("job %d is frozen, and its time limit is stopped: %s.\n", id, job.Frozen)
	case risks == nil:
		return ""
	case len(risks.Always) > 0:
		return fmt.Sprintf("job %d is not moved automatically, because a move may change its result: %s.\n", id, strings.Join(risks.Always, "; "))
	case risks.OnOtherDevice == "":
		return ""
	}
	nodes := slices.Sorted(slices.Values(h.cfg.Members()))
	var differ []string
	for i, device := range migrate.DevicesAt(ctx, h.cfg.RPC, nodes) {
		if device != risks.Device {
			differ = append(differ, nodes[i].String())
		}
	}
	if len(differ) == 0 {
		return ""
	}
	return fmt.Sprintf("job %d is not moved automatically to %s, because that may change its result: %s, and the shared file system has another device number there.\n",
		id, strings.Join(differ, ", "), risks.OnOtherDevice)
}
