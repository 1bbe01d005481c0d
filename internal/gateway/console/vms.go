package console

import (
	"errors"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

type machine struct {
	view.VMJSON
	Managed    bool `json:"managed"`
	Attachable bool `json:"attachable"`
}

func listVMs(r *request) (any, error) {
	resp, err := r.client.VMs.List(r.ctx, &api.ListVMsRequest{})
	list := []machine{}
	for _, m := range resp.GetMachines() {
		list = append(list, machine{view.ToVMJSON(m), r.manages(m.Uid), r.attaches(m.Uid)})
	}
	return list, err
}

func createVM(r *request) (any, error) {
	var form map[string]string
	if err := r.decode(&form); err != nil {
		return nil, err
	}
	args := []string{"vm", "create"}
	for _, flag := range []string{"disk", "cdrom", "cpus", "mem", "firmware"} {
		if form[flag] != "" {
			args = append(args, "--"+flag+"="+form[flag])
		}
	}
	for port := range strings.FieldsSeq(strings.ReplaceAll(form["ports"], ",", " ")) {
		args = append(args, "--port="+port)
	}
	if strings.TrimSpace(form["keys"]) != "" {
		args = append(args, "--ssh-key=/dev/stdin")
	}
	return r.run("the machine was created", form["keys"], append(args, "--", form["name"])...)
}

// minDisk is the size of the smallest new disk, in bytes. A smaller one probably lacks its unit.
const minDisk = 1 << 20

// createDisk creates a sparse file with the parameter "size". It never changes an existing one.
func createDisk(r *fileRequest) (any, error) {
	var size units.Size
	if err := size.Set(r.query.Get("size")); err != nil || size < minDisk {
		return nil, errs.E(errs.Invalid, "", "", "invalid size %.40q: want at least 1M, such as 20G", r.query.Get("size"))
	}
	dir, name, err := r.parent(r.path)
	if err != nil {
		return nil, err
	}
	f, _, err := r.view.Create(r.ctx, dir.ID, name, privateMode, true)
	if err != nil {
		return nil, err
	}
	if _, err := r.view.SetAttr(r.ctx, f.ID, vfs.SetAttr{Mask: meta.SetSize, Size: uint64(size)}, 0); err != nil {
		return nil, errors.Join(err, r.view.Unlink(r.ctx, dir.ID, name))
	}
	return outcome{Text: "the disk was created"}, r.view.Sync(r.ctx, f.ID)
}

func startVM(r *request) (any, error) {
	_, err := r.client.VMs.Start(r.ctx, &api.StartVMRequest{Name: r.name()})
	return outcome{Text: "the machine has started"}, err
}

func stopVM(r *request) (any, error) {
	force := r.query.Get("force") == "true"
	resp, err := r.client.VMs.Stop(r.ctx, &api.StopVMRequest{Name: r.name(), Force: force})
	return stopOutcome("the machine has stopped", resp.GetForced() && !force), err
}

func removeVM(r *request) (any, error) {
	resp, err := r.client.VMs.Remove(r.ctx, &api.StopVMRequest{Name: r.name()})
	return stopOutcome("the machine was removed", resp.GetForced()), err
}

func stopOutcome(text string, timedOut bool) outcome {
	if timedOut {
		return outcome{text, []string{"the guest did not shut down in time, so its power was cut"}}
	}
	return outcome{Text: text}
}
