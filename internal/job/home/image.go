package home

import (
	"context"
	"fmt"
	"path/filepath"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

// checkImage refuses an image outside its user's store. The kernel reads the lower layer of an overlay as root.
func checkImage(l *proto.Launch) error {
	if store := fmt.Sprint(jobapi.Tree, imagesName, "/", l.UID); filepath.Dir(l.Root.Dir) != store {
		return errs.E(errs.Permission, "", "", "the job's user must have pulled the image, into %s", store)
	}
	return nil
}

// ImageJobs returns the running jobs that use an image from a registry. It fails if a live node does not answer.
func (h *Home) ImageJobs(ctx context.Context) (jobs []jobstate.Job, failed error) {
	var mu sync.Mutex
	h.askAll(ctx, func(ctx context.Context, n ids.Node) {
		var list proto.ListResp
		_, err := h.cfg.RPC.Call(ctx, n, proto.MethodList, proto.ListReq{}, nil, &list)
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			failed = errs.Wrap(err, "list the jobs of node", n.String())
		}
		for _, j := range list.Jobs {
			if j.Record.Local.Root.Layered() && !j.Record.State.Finished() {
				jobs = append(jobs, j.Record)
			}
		}
	})
	return jobs, failed
}
