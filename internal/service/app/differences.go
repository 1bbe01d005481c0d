package app

import (
	"bytes"
	"fmt"
	"path"
	"slices"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// generalDifferences names the differences from Docker that most files have, so it does that once, for a new application.
func (p *Plan) generalDifferences() (remarks []string) {
	var publishes, creates bool
	for _, s := range p.Steps {
		list, _ := mounts.ParseAll(s.Request.Spec.Mounts) // the daemon has accepted them
		publishes = publishes || len(s.Request.Spec.Ports) > 0
		creates = creates || slices.ContainsFunc(list, func(m jobstate.Mount) bool { return m.Create && mounts.Writes(m) })
	}
	if publishes && len(p.was.Services) == 0 {
		remarks = append(remarks, "published ports are open on every node, and unlike Docker's they do not bypass its firewall")
	}
	if creates && len(p.was.Services) == 0 {
		remarks = append(remarks, "a mounted directory that does not exist yet is filled from the image, where Docker would leave it empty")
	}
	return remarks
}

// imageDifferences says where Docker would treat the resolved image of a changed service otherwise. req has its final mounts.
func imageDifferences(s *Step, req *api.PutServiceRequest) (remarks []string) {
	if req.Program == nil || len(s.Change.Differences) == 0 {
		return nil
	}
	say := func(format string, args ...any) {
		remarks = append(remarks, s.Where+": "+printable.String(fmt.Sprintf(format, args...)))
	}
	for _, name := range s.Unset {
		if slices.ContainsFunc(req.Program.Env, func(e []byte) bool { return bytes.HasPrefix(e, []byte(name+"=")) }) {
			say("%s keeps the image's value, where Docker would unset it; write %[1]s= to make it empty", name)
		}
	}
	if !s.Change.Created { // otherwise it may have a volume from before a mount contained that
		return remarks
	}
	given, _ := mounts.ParseAll(req.Spec.Mounts) // the daemon has accepted them
	all := mounts.ForService(req.Name, given, nil, req.Program.Volumes)
	for _, dir := range req.Program.Volumes {
		switch dir = path.Join("/", dir); {
		case innermost(all, dir).Target == dir:
		case innermost(all, dir).Target != "":
			say("the image's volume %s stays in the mount %s, where Docker would give it a separate volume", dir, innermost(all, dir).Target)
		case req.Spec.Container.GetReadOnly():
			say("the image's volume %s is ignored, so it is read-only; list it under tmpfs", dir)
		default:
			say("the image's volume %s is ignored, so its files are lost in an update or a failover", dir)
		}
	}
	return remarks
}
