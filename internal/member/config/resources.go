package config

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

const (
	maxResources    = 32      // named resources of one node
	maxResourceName = 63      // bytes of a resource's name
	maxCount        = 1000000 // CPUs, or units of a named resource
	maxGPUs         = 1024    // GPUs, which are handed out by number
	minMemory       = 1 << 20 // bytes; less is a size whose unit was forgotten
	maxMemory       = 1 << 50 // bytes
)

// misspelt maps likely mistakes to the names that have a meaning. They would silently become resources of their own.
var misspelt = map[string]string{"cpu": "cpus", "cores": "cpus", "memory": "mem", "ram": "mem", "gpus": queuestate.GPU}

// ParseResources reads "cpus=8,mem=32GiB,gpu=2,matlab=3". CPUs and memory that are not given are 0. A named resource
// may have the count 0, which hides one that the node detects.
func ParseResources(text string) (a queuestate.Amount, err error) {
	seen := map[string]bool{}
	for part := range strings.SplitSeq(text, ",") {
		if part = strings.TrimSpace(part); part == "" {
			continue
		}
		name, value, _ := strings.Cut(part, "=")
		name, value = strings.TrimSpace(name), strings.TrimSpace(value)
		plain := name
		if queuestate.IsGPUType(name) {
			plain = name[len(queuestate.GPU)+1:]
		}
		switch {
		case plain == "" || value == "":
			err = fmt.Errorf("%q is not name=amount", part)
		case len(name) > maxResourceName || strings.Trim(plain, "abcdefghijklmnopqrstuvwxyz0123456789-_") != "":
			err = fmt.Errorf("resource %q: a name has at most %d lower-case letters, digits, - and _", name, maxResourceName)
		case misspelt[name] != "":
			err = fmt.Errorf("resource %q: did you mean %s?", name, misspelt[name])
		case seen[name]:
			err = fmt.Errorf("resource %s is given twice", name)
		default:
			err = addResource(&a, name, value)
		}
		if err != nil {
			return queuestate.Amount{}, err
		}
		seen[name] = true
	}
	slices.SortFunc(a.Resources, func(a, b queuestate.Resource) int { return cmp.Compare(a.Name, b.Name) })
	return a, nil
}

// setResources reads what a node offers. A type of GPUs applies to all that it has, and implies their number.
func setResources(s *Settings, text string) error {
	a, err := ParseResources(text)
	var gpus []queuestate.Resource
	for _, r := range a.Resources {
		if r.Name == queuestate.GPU || queuestate.IsGPUType(r.Name) {
			gpus = append(gpus, r)
		}
	}
	if len(gpus) > 2 || len(gpus) == 2 && (gpus[0].Name != queuestate.GPU || gpus[0].Count != gpus[1].Count) {
		return fmt.Errorf("%s and %s: all GPUs of a node must have one type; write only gpu:TYPE=COUNT", gpus[0].Name, gpus[1].Name)
	}
	a.Resources = queuestate.WithGPUs(a.Resources)
	s.Resources = a
	return err
}

func addResource(a *queuestate.Amount, name, value string) error {
	if name == "mem" {
		size, err := units.ParseSize(value)
		if err != nil || size < minMemory || size > maxMemory {
			return fmt.Errorf("mem: %q is not a size from %v to %v, such as 32GiB", value, units.Size(minMemory), units.Size(maxMemory))
		}
		a.Memory = int64(size)
		return nil
	}
	least, most := uint64(0), uint64(maxCount)
	switch {
	case name == "cpus":
		least = 1
	case name == queuestate.GPU || queuestate.IsGPUType(name):
		most = maxGPUs
	}
	n, err := strconv.ParseUint(value, 10, 32)
	switch {
	case err != nil || n < least || n > most:
		return fmt.Errorf("%s: %q is not a whole number from %d to %d", name, value, least, most)
	case name == "cpus":
		a.CPUs = queuestate.CPUs(n) * queuestate.CPU
	case len(a.Resources) == maxResources:
		return fmt.Errorf("a node may have at most %d named resources", maxResources)
	default:
		a.Resources = append(a.Resources, queuestate.Resource{Name: name, Count: uint32(n)})
	}
	return nil
}

// formatResources returns what ParseResources reads.
func formatResources(a queuestate.Amount) string {
	var parts []string
	if a.CPUs > 0 {
		parts = append(parts, fmt.Sprintf("cpus=%d", int64(a.CPUs/queuestate.CPU)))
	}
	if a.Memory > 0 {
		parts = append(parts, "mem="+units.Size(a.Memory).String())
	}
	for _, r := range a.Resources {
		parts = append(parts, fmt.Sprintf("%s=%d", r.Name, r.Count))
	}
	return strings.Join(parts, ",")
}
