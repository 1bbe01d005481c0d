package migrate

import (
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/job/shim"
)

// checkMounts refuses a job with mounts whose files exist only on its node. root may be nil.
func checkMounts(root *jobstate.Root) error {
	if root == nil {
		return nil
	}
	return mounts.CheckMovable(root.Mounts)
}

// checkImageTool refuses a CRIU that would load an image's libraries.
func checkImageTool() error {
	tool, err := criu.Find()
	if err == nil && !shim.SelfContained(tool.Argv) {
		return errs.E(errs.NotSupported, "", "", "a job with an image needs Unum's own copy of CRIU, in %s", criu.Private).WithRemedy("sudo unum doctor --fix")
	}
	return err
}

// findLayer locates the writable layer of a job with an image. Such a job shares no writable file with other nodes.
func (w *workspace) findLayer(root *jobstate.Root) (err error) {
	if root.Layered() {
		w.job.Shares = false
		w.job.Layer, err = tmpfiles.LayerOf(w.job.Shim)
	}
	return err
}
