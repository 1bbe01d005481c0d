package view

import (
	"cmp"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
)

// VMJSON is a virtual machine as unum vm list --json prints it.
type VMJSON struct {
	Name        string   `json:"name"`
	Owner       string   `json:"owner"`
	State       string   `json:"state"`
	Why         string   `json:"why,omitempty"` // it does not run
	Job         uint64   `json:"job,omitempty"`
	Node        string   `json:"node,omitempty"`
	CPUs        uint32   `json:"cpus"`
	Memory      uint64   `json:"memory"` // bytes
	Accelerator string   `json:"accelerator,omitempty"`
	Disk        string   `json:"disk,omitempty"`
	Format      string   `json:"format"`
	Ports       []string `json:"ports"`
	Address     string   `json:"address,omitempty"`
	Firmware    string   `json:"firmware,omitempty"`
	Boot        string   `json:"boot,omitempty"`
	Disks       []string `json:"disks,omitempty"` // the first is Disk
	CDROMs      []string `json:"cdroms,omitempty"`
	Variables   string   `json:"variables,omitempty"`
}

// ToVMJSON converts a virtual machine.
func ToVMJSON(p *api.VM) VMJSON {
	m := VMJSON{Name: p.Name, Owner: cmp.Or(p.Owner, userName(map[uint32]string{}, p.Uid)), State: p.State, Why: p.Why, Job: p.Job,
		CPUs: p.Cpus, Memory: p.Memory, Accelerator: p.Accelerator, Disk: p.Disk, Format: p.Format, Ports: []string{}, Address: p.Address,
		Firmware: p.Firmware, Boot: p.Boot, Disks: p.Disks, CDROMs: p.Cdroms, Variables: p.Variables}
	if p.Node != 0 {
		m.Node = ids.Node(p.Node).String()
	}
	m.Ports = append(m.Ports, api.PortTexts(p.Ports)...)
	return m
}
