package console

import (
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/view"
)

type machine struct {
	view.VMJSON
	Managed bool `json:"managed"`
}

func listVMs(r *request) (any, error) {
	resp, err := r.client.VMs.List(r.ctx, &api.ListVMsRequest{})
	list := []machine{}
	for _, m := range resp.GetMachines() {
		list = append(list, machine{view.ToVMJSON(m), r.manages(m.Uid)})
	}
	return list, err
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
